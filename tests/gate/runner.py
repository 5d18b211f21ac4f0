"""Runs jobs side by side, skips those that have passed on the same inputs, and records the results."""

import contextlib
import itertools
import math
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace

import build
import groups
import inputs
import packages
import plan
import records
import retries
import settings
import slots
import verdicts
from job import ROOT, Job, Lane, Result, run, stopping
from report import show

COMPUTE_JOBS = 2
# A job that is stopped needs up to this long to exit and to have its testnet taken down.
CLEANUP_SECONDS = 45
# The job of `long` that writes most writes 20 GiB.
MIN_FREE_BYTES = 25 << 30


class Runner:
    def __init__(self, again: bool = False):
        self.again = again
        self.built: dict[tuple[str, ...], Result] = {}
        self.building = threading.Lock()
        self.testnet_numbers = itertools.count()

    def builds(self) -> list[Result]:
        return list(self.built.values())

    def run_all(self, jobs: list[Job]) -> list[Result]:
        """Runs every job, or as few as possible if a build fails."""
        packages.install(jobs)
        with pools(slots.COUNT, COMPUTE_JOBS, 1) as (real_time, compute, alone):

            def start(job: Job) -> Future:
                lanes = {Lane.REAL_TIME: real_time, Lane.COMPUTE: compute, Lane.ALONE: alone}
                return lanes[job.lane].submit(self.run_one, job)

            commands = dict.fromkeys(command for job in jobs for command in job.builds)
            if not all(alone.submit(self.build, build.program(command)).result() for command in commands):
                return []
            # End-to-end tests need only the agent, so the other tests are built while they wait.
            early = [job for job in jobs if job.lane is Lane.REAL_TIME and not job.target]
            started = [start(job) for job in early]
            targets = [job.target for job in jobs if job.target]
            if targets and not alone.submit(self.build, build.tests(targets)).result():
                return [future.result() for future in started if future.done()]
            started += [start(job) for job in jobs if job not in early and job.lane is not Lane.ALONE]
            results = [future.result() for future in started]
            results += [start(job).result() for job in jobs if job.lane is Lane.ALONE]
            return [alone.submit(self.retry_if_slow, result).result() for result in results]

    def run_until(self, jobs: list[Job], deadline: float, confirms_failures: bool) -> list[Result]:
        """Runs in order each job that can end before the monotonic time `deadline`."""
        stop_at = deadline - min(CLEANUP_SECONDS, max(deadline - time.monotonic(), 0) / 4)
        with pools(slots.COUNT) as (pool,):
            started = [pool.submit(self.run_if_it_fits, job, stop_at, confirms_failures) for job in jobs]
            return [future.result() for future in started]

    def run_if_it_fits(self, job: Job, stop_at: float, confirms_failures: bool) -> Result:
        if time.monotonic() + plan.seconds_with_builds(job, self.built) > stop_at:
            return out_of_time(job)
        if obstacle := find_obstacle(job):
            return Result(job, left_out=obstacle)
        if not self.prepare(job, stop_at):
            return out_of_time(job) if time.monotonic() >= stop_at else Result(job, left_out="its build failed")
        has_failed_before = records.history(job).has_failed
        first = self.run_one(job, stop_at)
        if not first.failed:
            return first
        if not confirms_failures:
            # Otherwise a later gate could pass by having no time for it.
            verdicts.record_failure(first, is_failing=True, joins_gate=True)
            return first
        verdicts.record_failure(first, is_failing=has_failed_before)
        if has_failed_before:
            return first
        second = self.run_one(replace(job, lane=Lane.ALONE), stop_at, "second try: ")
        if second.left_out:
            return first
        if second.failed:
            verdicts.record_failure(replace(second, output=[*first.output, "== second try", *second.output]), is_failing=True)
        return retries.combine(first, second)

    def prepare(self, job: Job, stop_at: float) -> bool:
        """Installs and builds what one job needs, while others run. Returns whether that succeeded."""
        with self.building:
            packages.install([job])
            for each in build.needed_by(job):
                # A long build would fail the bounds of the jobs beside it.
                needs_place = each.command not in self.built and each.name != groups.AGENT
                with self.place(each, stop_at) if needs_place else contextlib.nullcontext(True) as has_place:
                    if not has_place or not self.build(each, stop_at):
                        return False
            return True

    def build(self, job: Job, stop_at: float = math.inf) -> bool:
        """Runs a build unless this run has done so. Returns whether it succeeded."""
        if job.command not in self.built:
            self.built[job.command] = show(run(job, stop_at))
            if self.built[job.command].passed:
                records.update_history(job, judged_at=time.time())
        return bool(self.built[job.command].passed)

    def run_one(self, job: Job, stop_at: float = math.inf, prefix: str = "") -> Result:
        key = inputs.key(job)
        if remembered := self.recall(job, key):
            return remembered
        with self.place(job, stop_at) as has_place:
            if not has_place or time.monotonic() + plan.seconds(job) > stop_at:
                return out_of_time(job)
            # Another run may have had this job while this one waited.
            result = self.recall(job, key) or show(self.execute(job, stop_at), prefix)
        if not result.remembered:
            verdicts.record(key, result)
        return result

    def recall(self, job: Job, key: str) -> Result | None:
        if self.again or str(job) == groups.ALWAYS_RUN or records.history(job).has_failed:
            return None
        found = records.find_pass(key)
        return found and Result(job, remembered=found.passed, skipped=found.skipped)

    def place(self, job: Job, stop_at: float) -> contextlib.AbstractContextManager[bool]:
        # In `run_all` these have a pool of their own, which is empty before a job runs alone.
        if job.lane is Lane.COMPUTE and stop_at == math.inf:
            return contextlib.nullcontext(True)
        return slots.taken(slots.COUNT if job.lane is Lane.ALONE else 1, stop_at)

    def execute(self, job: Job, stop_at: float) -> Result:
        # Link names keep only the first 11 characters of a testnet's name.
        testnet = f"e{next(self.testnet_numbers)}-{os.getpid()}"
        env = job.env | {"SKEIN_TESTNET": testnet}
        if set(job.builds) & set(groups.PACKAGES.values()):
            env["SKEIN_DIST"] = str(settings.DIST)
        binary = (str(build.test_binary(job.target)),) if job.target else ()
        try:
            return replace(run(replace(job, command=binary + job.command, env=env), stop_at), job=job)
        finally:
            # A job that was stopped or crashed leaves its testnet running.
            if (ROOT / f"testnet/.run-{testnet}").exists():
                subprocess.run([ROOT / "testnet/down"], env=os.environ | env, start_new_session=True)

    def retry_if_slow(self, first: Result) -> Result:
        if not retries.gets_second_try(first, retries.LISTED):
            return first
        # The whole job runs again, since the tests of a module build on each other.
        return retries.combine(first, self.run_one(replace(first.job, lane=Lane.ALONE), prefix="second try: "))


def out_of_time(job: Job) -> Result:
    return Result(job, left_out="it cannot finish in the time that was left")


def find_obstacle(job: Job) -> str:
    """Returns why this machine should not start a job that nobody named, or nothing."""
    if not groups.has_gate_tools(job) and not shutil.which("micromamba"):
        return "it may need micromamba, which is not installed"
    if job.group in groups.LONG and shutil.disk_usage(ROOT).free < MIN_FREE_BYTES:
        return f"less than {MIN_FREE_BYTES >> 30} GiB of the disk are free"
    return ""


@contextlib.contextmanager
def pools(*sizes: int) -> Iterator[list[ThreadPoolExecutor]]:
    """Only these threads run jobs, so that the main thread can stop them when it is interrupted."""
    created = [ThreadPoolExecutor(size) for size in sizes]
    try:
        yield created
    finally:
        for pool in created:
            pool.shutdown(wait=False, cancel_futures=True)
        stopping.set()
        for pool in created:
            pool.shutdown()
        stopping.clear()
