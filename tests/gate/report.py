"""Prints the output of each job, and the summary of a run."""

from collections import Counter

from groups import DRAWN_SEED, FIXED_SEED
from job import Job, Result

SLOWEST_TESTS = 10
# A CI system may keep only the end of a log, so the summary repeats this much of each failure.
FAILURE_LINES = 25


def show(result: Result, prefix: str = "") -> Result:
    heading = f"== {prefix}{result.job}{' FAILED' * bool(result.failed)} ({result.seconds:.0f} s, {result.cpu_seconds:.0f} s of CPU)"
    # One write, since several threads print.
    print("\n".join([heading, *result.output, ""]), end="", flush=True)
    return result


def has_drawn_seed(job: Job) -> bool:
    return "SKEIN_FIRST_SEED" in job.env or int(job.env.get("PROPTEST_RNG_SEED", FIXED_SEED)) != FIXED_SEED


def summarize(results: list[Result], seconds: float) -> None:
    by_group, by_test = Counter(), Counter()
    for result in results:
        by_group[result.job.group] += result.cpu_seconds
        by_test.update({f"{result.job} {test}": took for test, took in result.test_seconds.items()})
    print("\n   CPU s  wall s")
    for group, cpu_seconds in by_group.most_common():
        print(f"{cpu_seconds:8.0f}          {group}")
        for result in sorted((it for it in results if it.job.group == group), key=lambda it: -it.cpu_seconds):
            print(f"{result.cpu_seconds:8.0f}{result.seconds:8.0f}    {result.job}")
    print(f"{by_group.total():8.0f}{seconds:8.0f}  the whole run")
    print("\nSlowest tests, by wall time:")
    for test, took in by_test.most_common(SLOWEST_TESTS):
        print(f"{took:6.0f} s  {test}")
    for result in results:
        if result.failed:
            print(f"\nThe end of {result.job}:", *(line[:400] for line in result.output[-FAILURE_LINES:]), sep="\n  | ")
    print()
    for result in results:
        for test in result.retried_tests:
            print(f"NEEDED A SECOND TRY: {result.job} {test}")
    for result in results:
        if result.failed:
            print(f"FAILED: {result.job}", *dict.fromkeys(result.failed_tests))
            if result.job.group != "build":
                print(f"  to repeat it: {f'SKEIN_LONG_SEED={DRAWN_SEED} ' * has_drawn_seed(result.job)}./tests/run {result.job}")
    print(f"{sum(it.passed for it in results if it.job.group != 'build')} passed, {sum(it.failed for it in results)} failed")
