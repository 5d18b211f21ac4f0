"""A job is one process of the gate. This module runs it and reads its test results."""

import enum
import os
import re
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

LIBTEST_SUMMARY = re.compile(r"test result: .* (\d+) passed; (\d+) failed")
LIBTEST_CASE = re.compile(r"test (\S+) (?:- should panic )?\.\.\. (ok|FAILED)(?: <([\d.]+)s>)?")
UNITTEST_CASE = re.compile(r"test\w* \(\w+\.(\S+)\)")
# A test may print figures between its name and its outcome.
UNITTEST_OUTCOME = re.compile(r"(?:.* \.\.\. )?(ok|FAIL|ERROR)")


class Format(enum.Enum):
    """The way in which a job reports its results."""

    EXIT_CODE = enum.auto()
    LIBTEST = enum.auto()
    UNITTEST = enum.auto()


@dataclass(frozen=True)
class Job:
    group: str
    name: str
    command: tuple[str, ...]
    format: Format = Format.EXIT_CODE
    # The job waits on real clocks and sockets, so a loaded machine can make it miss a deadline.
    real_time: bool = False
    cwd: Path = ROOT
    env: dict[str, str] = field(default_factory=dict)


@dataclass
class Result:
    job: Job
    passed: int = 0
    failed: int = 0
    # Whether a Rust test binary ran to its end.
    has_summary: bool = False
    failed_tests: list[str] = field(default_factory=list)
    test_seconds: dict[str, float] = field(default_factory=dict)
    # The output, without the lines of Rust tests that passed.
    output: list[str] = field(default_factory=list)
    seconds: float = 0.0


def run(job: Job, prefix: tuple[str, ...] = ()) -> Result:
    """Runs a job. One that exits with an error or runs no test counts as one failure at least."""
    result = Result(job)
    started = test_started = time.monotonic()
    test = job.name
    with subprocess.Popen(
        prefix + job.command, cwd=job.cwd, env=os.environ | job.env, text=True, errors="replace",
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    ) as process:
        for line in map(str.rstrip, process.stdout):
            if job.format is Format.LIBTEST and not read_libtest(line, result):
                continue
            result.output.append(line)
            if job.format is Format.UNITTEST:
                if case := UNITTEST_CASE.match(line):
                    test = case[1]
                if outcome := UNITTEST_OUTCOME.fullmatch(line):
                    result.passed += outcome[1] == "ok"
                    result.failed += outcome[1] != "ok"
                    result.test_seconds[test] = time.monotonic() - test_started
                    test_started = time.monotonic()
    if job.format is Format.EXIT_CODE and process.returncode == 0:
        result.passed = 1
    if result.failed == 0 and (process.returncode != 0 or result.passed == 0):
        result.failed = 1
    result.seconds = time.monotonic() - started
    return result


def read_libtest(line: str, result: Result) -> bool:
    """Adds a line of a Rust test binary to `result`. Returns whether the line is worth printing."""
    if summary := LIBTEST_SUMMARY.match(line):
        result.has_summary = True
        result.passed += int(summary[1])
        result.failed += int(summary[2])
    elif case := LIBTEST_CASE.fullmatch(line):
        result.test_seconds[case[1]] = float(case[3] or 0)
        if case[2] == "ok":
            return False
        result.failed_tests.append(case[1])
    return bool(line) and " ... ignored" not in line and "has been running for over" not in line
