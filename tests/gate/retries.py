"""Decides which failures get a second try: those of the real-time tests in second-try.toml, and no others."""

import tomllib
from dataclasses import replace
from pathlib import Path

from groups import CRATES
from job import Format, Job, Lane, Result

# The reason for each test, by job.
LISTED: dict[str, dict[str, str]] = tomllib.loads(Path(__file__).with_name("second-try.toml").read_text())


def may_be_listed(job: Job) -> bool:
    return job.lane is Lane.REAL_TIME and job.target not in CRATES


def second_try(first: Result, listed: dict[str, dict[str, str]]) -> Job | None:
    """Returns the job that repeats what failed, if every failure is that of a listed test."""
    job = first.job
    # After a crash, some tests have not run.
    is_complete = first.has_summary and len(first.failed_tests) == first.failed
    if not (first.failed and is_complete and may_be_listed(job) and all(listed.get(str(job), {}).get(it) for it in first.failed_tests)):
        return None
    if job.format is Format.LIBTEST:
        return replace(job, command=(*job.command, "--test-threads=1", "--exact", *first.failed_tests))
    # The tests of a module build on each other.
    return job


def combine(first: Result, second: Result) -> Result:
    return replace(
        second, retried_tests=list(dict.fromkeys(first.failed_tests)), test_seconds=first.test_seconds | second.test_seconds,
        passed=second.passed + (first.passed if first.job.format is Format.LIBTEST else 0),
        seconds=first.seconds + second.seconds, cpu_seconds=first.cpu_seconds + second.cpu_seconds,
    )
