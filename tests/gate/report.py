"""Prints the output of each job, and the summary of a run."""

import textwrap
from collections import Counter

import records
from job import Job, Result

SLOWEST_TESTS = 10
# A CI system may keep only the end of a log, so the summary repeats this much of each failure.
FAILURE_LINES = 25
LINE_WIDTH = 140


def show(result: Result, prefix: str = "") -> Result:
    outcome = " FAILED" if result.failed else " stopped" if result.left_out else ""
    heading = f"== {prefix}{result.job}{outcome} ({result.seconds:.0f} s, {result.cpu_seconds:.0f} s of CPU)"
    # One write, since several threads print.
    print("\n".join([heading, *result.output, ""]), end="", flush=True)
    return result


def summarize(results: list[Result], seconds: float, failing: list[Job]) -> None:
    """Prints the summary. `failing` has the jobs with a confirmed failure in this run or an earlier one."""
    print_times([result for result in results if result.seconds], seconds)
    print_skipped(results)
    for result in results:
        if result.failed:
            print(f"\nThe end of {result.job}:", *(line[:400] for line in result.output[-FAILURE_LINES:]), sep="\n  | ")
    print()
    print_failures(results, failing)
    tests = [result for result in results if result.job.group != "build"]
    remembered = sum(it.remembered for it in tests)
    skipped = sum(len(it.skipped) for it in tests)
    left_out = sum(bool(it.left_out) for it in tests)
    if remembered:
        print("With --again, remembered tests run too.")
    print(f"Not run: {remembered} tests remembered as passed on the same inputs, {skipped} tests skipped, {left_out} jobs left out")
    print(f"{sum(it.passed for it in tests)} passed, {sum(it.failed for it in results)} failed")


def print_times(results: list[Result], seconds: float) -> None:
    by_group = Counter()
    by_test = Counter()
    for result in results:
        by_group[result.job.group] += result.cpu_seconds
        by_test.update({f"{result.job} {test}": took for test, took in result.test_seconds.items()})
    print("\n   CPU s  wall s")
    for group, cpu_seconds in by_group.most_common():
        print(f"{cpu_seconds:8.0f}          {group}")
        for result in sorted((it for it in results if it.job.group == group), key=lambda it: -it.cpu_seconds):
            print(f"{result.cpu_seconds:8.0f}{result.seconds:8.0f}    {result.job}")
    print(f"{by_group.total():8.0f}{seconds:8.0f}  the whole run")
    if by_test:
        print("\nSlowest tests, by wall time:")
    for test, took in by_test.most_common(SLOWEST_TESTS):
        print(f"{took:6.0f} s  {test}")


def print_skipped(results: list[Result]) -> None:
    skipped: dict[str, Counter] = {}
    left_out: dict[str, list[str]] = {}
    for result in results:
        for reason in result.skipped:
            skipped.setdefault(reason, Counter())[str(result.job)] += 1
        if result.left_out:
            left_out.setdefault(result.left_out, []).append(str(result.job))
    if skipped:
        print("\nSkipped tests, by reason:")
    for reason, jobs in sorted(skipped.items()):
        print(f"{jobs.total():6}  {reason} ({' '.join(jobs)})")
    for reason, names in left_out.items():
        print(f"\nLeft out, since {reason}:")
        print(textwrap.fill(" ".join(names), LINE_WIDTH, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False))


def print_failures(results: list[Result], failing: list[Job]) -> None:
    for result in results:
        for test in result.retried_tests:
            print(f"NEEDED A SECOND TRY: {result.job} {test}")
    for result in results:
        if result.failed:
            print(f"FAILED: {result.job}", *dict.fromkeys(result.failed_tests))
            if result.job.group != "build":
                seed = "" if result.job.seed is None else f"SKEIN_LONG_SEED={result.job.seed} "
                print(f"  to repeat it: {seed}./tests/run {result.job}")
    for job in failing:
        history = records.history(job)
        print(f"FAILING UNTIL IT PASSES: {job}", *history.failed_tests)
        print(f"  {'it is part of the gate' if history.joins_gate else f'to run it: ./tests/run {job}'}; its log: {records.log(job)}")
