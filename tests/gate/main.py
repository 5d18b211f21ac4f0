"""The command line of a run. `tests/run` is the entry point, and describes it."""

import argparse
import math
import os
import signal
import sys
import time

import groups
import inputs
import plan
import records
import settings
from job import Job, Result
from report import summarize
from runner import Runner

BUDGET_MINUTES = settings.number("SKEIN_BUDGET", 15, minimum=0)


def main(arguments: list[str]) -> int:
    if arguments == ["parts"]:
        print(*groups.LONG, sep="\n")
        return 0
    options = parse(arguments)
    try:
        required, optional = choose(options)
    except ValueError as error:
        print(error, file=sys.stderr)
        return settings.USAGE_ERROR
    if options.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        optional = [job for job in optional if not options.next or plan.seconds_with_builds(job) < 60 * options.next]
        print(*required, *(job if options.next else f"{job} (while the budget lasts)" for job in optional), sep="\n")
        return 0
    announce(required + optional)
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, interrupt)
    started = time.monotonic() - seconds_since_start()
    runner = Runner(options.again)
    try:
        results = runner.run_all(required)
        if has_failed(runner.builds() + results):
            results += [Result(job, left_out="other jobs have failed") for job in optional]
        else:
            deadline = started + 60 * (options.next or BUDGET_MINUTES)
            results += runner.run_until(optional, deadline, confirms_failures=bool(options.next))
    except KeyboardInterrupt:
        print("Interrupted, and cleaning up. The next run skips the jobs that have passed.", file=sys.stderr)
        return 130
    results = runner.builds() + results
    is_gate = not options.names and not options.next
    if is_gate and not has_failed(results):
        records.save_tree(inputs.digests())
        for result in results:
            if result.left_out:
                records.update_history(result.job, is_owed=True)
    records.prune()
    summarize(results, time.monotonic() - started, plan.failing())
    return int(has_failed(results))


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser("./tests/run", add_help=False, allow_abbrev=False)
    parser.add_argument("names", nargs="*", metavar="GROUP")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--again", action="store_true")
    parser.add_argument("--next", type=minutes, metavar="MINUTES")
    options = parser.parse_intermixed_args(arguments)
    if options.names == ["gate"]:
        options.names = []
    if options.next and options.names:
        parser.error(f"--next chooses its jobs itself, so leave out {' '.join(options.names)}")
    return options


def minutes(value: str) -> float:
    try:
        if 0 < float(value) < math.inf:
            return float(value)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"{value!r}: expected a number of minutes above 0")


def choose(options: argparse.Namespace) -> tuple[list[Job], list[Job]]:
    """Returns the jobs that must run, and those that run while there is time."""
    if options.next:
        return [], plan.longest_ago()
    return (plan.named(options.names), []) if options.names else plan.gate()


def announce(jobs: list[Job]) -> None:
    print(f"Jobs: {len(jobs)}. Builds and jobs print their output when they end, and may first wait for another run.", flush=True)
    if untracked := plan.untracked_files():
        print("These files are tested, but not added to git:", *untracked, flush=True)
    if any(job.seed == groups.DRAWN_SEED for job in jobs):
        print(f"New seeds: SKEIN_LONG_SEED={groups.DRAWN_SEED}", flush=True)
    if groups.SAMPLE > 1 and any("SKEIN_SAMPLE" in job.env for job in jobs):
        print(f"The longest Rust tests run one in {groups.SAMPLE} of their seeds or days. SKEIN_SAMPLE=1 runs all.", flush=True)


def seconds_since_start() -> float:
    """Returns the time that tests/run has spent before this process."""
    return max(time.time() - float(os.environ.pop("TESTS_STARTED_AT", time.time())), 0)


def interrupt(*_: object) -> None:
    # A second signal, such as the copy that snapshot.py passes on, must not break off the cleanup.
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: None)
    raise KeyboardInterrupt


def has_failed(results: list[Result]) -> bool:
    return any(result.failed for result in results)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
