"""Schedules the jobs of a run. `tests/run` is the entry point."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import build
import groups
import retries
import settings
from job import ROOT, Job, Lane, Result, run, stopping
from report import has_drawn_seed, show, summarize

# A real-time job uses up to a core, and the compute jobs take what it leaves. More of them would miss deadlines and end no sooner.
REAL_TIME_JOBS = settings.number("SKEIN_JOBS", min(len(os.sched_getaffinity(0)), 4))
COMPUTE_JOBS = 2


def main(arguments: list[str]) -> int:
    if arguments == ["parts"]:
        print(*groups.LONG, sep="\n")
        return 0
    try:
        jobs = groups.select([it for it in arguments if it != "--list"] or list(groups.GATE))
    except ValueError as error:
        print(error, file=sys.stderr)
        return settings.USAGE_ERROR
    if "--list" in arguments:
        print(*jobs, sep="\n")
        return 0
    started = time.monotonic()
    print(f"Building and running {len(jobs)} jobs. Each prints its output when it ends.", flush=True)
    if any(map(has_drawn_seed, jobs)):
        print(f"New seeds: SKEIN_LONG_SEED={groups.DRAWN_SEED}", flush=True)
    if groups.SAMPLE > 1 and any("SKEIN_SAMPLE" in job.env for job in jobs):
        print(f"The longest Rust tests run one in {groups.SAMPLE} of their seeds or days. SKEIN_SAMPLE=1 runs all.", flush=True)
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)
    try:
        results = run_all(jobs, only_changed=arguments == ["quick"])
    except KeyboardInterrupt:
        return 130
    finally:
        remove_testnets(jobs)
    summarize(results, time.monotonic() - started)
    return int(any(result.failed for result in results))


def run_all(jobs: list[Job], only_changed: bool = False) -> list[Result]:
    # Only these threads run jobs, so that the main thread can stop them when it is interrupted.
    sizes = {Lane.REAL_TIME: REAL_TIME_JOBS, Lane.COMPUTE: COMPUTE_JOBS, Lane.ALONE: 1}
    lanes = {lane: ThreadPoolExecutor(size) for lane, size in sizes.items()}

    def start(job: Job) -> Future:
        # The scenarios are files that their binary reads when it runs.
        may_skip = only_changed and job.target not in ("", "scenarios")
        return lanes[job.lane].submit(run_if_changed if may_skip else run_and_show, job)

    def alone(work, *arguments):
        return lanes[Lane.ALONE].submit(work, *arguments).result()

    try:
        results = [show(alone(build.program, command)) for command in dict.fromkeys(it for job in jobs for it in job.builds)]
        if any(result.failed for result in results):
            return results
        # End-to-end tests need only the agent, so the other tests are built while they wait.
        early = [job for job in jobs if job.lane is Lane.REAL_TIME and not job.target]
        started = [start(job) for job in early]
        ready = {str(job): job for job in jobs if not job.target and job not in early}
        if unbuilt := [job for job in jobs if job.target]:
            result, built = alone(build.tests, unbuilt)
            results.append(show(result))
            if result.failed:
                return results + [future.result() for future in started if future.done()]
            ready |= {str(job): job for job in built}
        rest = [ready[str(job)] for job in jobs if job not in early]
        started += [start(job) for job in rest if job.lane is not Lane.ALONE]
        results += [future.result() for future in started]
        results += [start(job).result() for job in rest if job.lane is Lane.ALONE]
        return [alone(retry, result) for result in results]
    finally:
        for lane in lanes.values():
            lane.shutdown(wait=False, cancel_futures=True)
        stopping.set()
        for lane in lanes.values():
            lane.shutdown()
        stopping.clear()


def run_and_show(job: Job) -> Result:
    return show(run(job))


def run_if_changed(job: Job) -> Result:
    """Skips a test binary that has passed since it was last linked."""
    binary = Path(job.command[0])
    stamp, linked = binary.with_suffix(".passed"), str(binary.stat().st_mtime_ns)
    if stamp.exists() and stamp.read_text() == linked:
        return show(Result(job), "unchanged, not run: ")
    result = run_and_show(job)
    if not result.failed:
        stamp.write_text(linked)
    return result


def retry(first: Result) -> Result:
    if not retries.gets_second_try(first, retries.LISTED):
        return first
    # The whole job runs again, since the tests of a module build on each other.
    return retries.combine(first, show(run(first.job), "second try: "))


def remove_testnets(jobs: list[Job]) -> None:
    """Takes down the testnets of jobs that were interrupted or crashed."""
    for job in jobs:
        if (ROOT / f"testnet/.run-{job.env['SKEIN_TESTNET']}").exists():
            subprocess.run([ROOT / "testnet/down"], env=os.environ | job.env)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
