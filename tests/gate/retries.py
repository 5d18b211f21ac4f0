"""Decides which failures get a second try: missed time bounds of the tests in second-try.toml, and no others."""

import tomllib
from dataclasses import replace
from pathlib import Path

from job import Format, Job, Lane, Result

# The reason for each test, by job.
LISTED: dict[str, dict[str, str]] = tomllib.loads(Path(__file__).with_name("second-try.toml").read_text())


def may_be_listed(job: Job) -> bool:
    return job.lane is Lane.REAL_TIME and job.format is Format.UNITTEST


def gets_second_try(first: Result, listed: dict[str, dict[str, str]]) -> bool:
    # After a crash, some tests have not run.
    was_only_slow = first.has_summary and 0 < first.failed == len(first.slow_failures)
    return was_only_slow and may_be_listed(first.job) and all(listed.get(str(first.job), {}).get(it) for it in first.failed_tests)


def combine(first: Result, second: Result) -> Result:
    return replace(
        second, retried_tests=list(dict.fromkeys(first.failed_tests or ["as a whole"])),
        seconds=first.seconds + second.seconds, cpu_seconds=first.cpu_seconds + second.cpu_seconds,
    )
