"""Schedules the jobs of the gate and reports their results. `tests/run` is the entry point."""

import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import replace

import groups
from job import Format, Job, Result, run

# Real-time jobs mostly wait, so several run side by side.
REAL_TIME_JOBS = int(os.environ.get("SKEIN_JOBS", "3"))
# The other jobs only compute. They get the CPU time that the real-time jobs leave.
COMPUTE_JOBS = 2
IDLE_PRIORITY = ("chrt", "--idle", "0")
SLOWEST_TESTS = 10


def main(arguments: list[str]) -> int:
    selected = [group for name in arguments for group in (groups.QUICK if name == "quick" else [name])] or groups.GATE
    if unknown := [group for group in selected if group not in groups.KNOWN]:
        print(f"no such group: {unknown[0]} (known: quick {' '.join(groups.KNOWN)})", file=sys.stderr)
        return 2
    started = time.monotonic()
    print("== build", flush=True)
    binaries = groups.build(selected)
    if binaries is None:
        print("FAILED: build\n0 passed, 1 failed")
        return 1
    build_seconds = time.monotonic() - started
    jobs = [job for group in dict.fromkeys(selected) for job in groups.jobs(group, binaries)]
    if any(group in groups.LONG for group in selected):
        # Several of these measure time, so they need a quiet machine.
        results = [show(run(job)) for job in jobs]
    else:
        results = [retry(result) for result in run_side_by_side(jobs)]
    summarize(results, build_seconds, time.monotonic() - started)
    return int(any(result.failed for result in results))


def run_side_by_side(jobs: list[Job]) -> list[Result]:
    with ThreadPoolExecutor(REAL_TIME_JOBS) as real_time, ThreadPoolExecutor(COMPUTE_JOBS) as compute:
        running = [real_time.submit(run, job) if job.real_time else compute.submit(run, job, IDLE_PRIORITY) for job in jobs]
        try:
            return [show(future.result()) for future in as_completed(running)]
        finally:
            # After Ctrl-C, start no further job.
            for future in running:
                future.cancel()


def retry(first: Result) -> Result:
    """Runs what failed once more, alone on the machine, and counts that outcome.

    Only end-to-end modules, real-time tests and unit tests (some bound their own running time) get a second try.
    """
    job = first.job
    if not first.failed or not (job.real_time or job.group == "unit"):
        return first
    passed_already = 0
    if job.format is Format.LIBTEST:
        if not first.has_summary or len(first.failed_tests) != first.failed:
            # The binary crashed, so some tests did not run.
            return first
        job = replace(job, command=(*job.command, "--test-threads=1", "--exact", *first.failed_tests))
        passed_already = first.passed
    second = show(run(job), "second try: ")
    if not second.failed:
        print(f"PASSED AT THE SECOND TRY: {job.name}", *first.failed_tests, flush=True)
    second.passed += passed_already
    second.seconds += first.seconds
    second.test_seconds = first.test_seconds | second.test_seconds
    return second


def show(result: Result, prefix: str = "") -> Result:
    print(f"== {prefix}{result.job.group}: {result.job.name} ({result.seconds:.0f} s)", *result.output, sep="\n", flush=True)
    return result


def summarize(results: list[Result], build_seconds: float, seconds: float) -> None:
    by_group, by_test = Counter(build=build_seconds), Counter()
    for result in results:
        by_group[result.job.group] += result.seconds
        by_test.update({f"{result.job.name}: {test}": took for test, took in result.test_seconds.items()})
    print(f"\nTime of each group. They overlap; the whole run took {seconds:.0f} s.")
    for group, took in by_group.most_common():
        print(f"{took:6.0f} s  {group}")
    print("\nSlowest tests:")
    for test, took in by_test.most_common(SLOWEST_TESTS):
        print(f"{took:6.0f} s  {test}")
    print()
    for result in results:
        if result.failed:
            print(f"FAILED: {result.job.group}: {result.job.name}", *result.failed_tests)
    print(f"{sum(result.passed for result in results)} passed, {sum(result.failed for result in results)} failed")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
