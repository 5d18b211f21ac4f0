"""A job is one process of the gate. This module runs it and reads its test results."""

import contextlib
import enum
import math
import os
import re
import select
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

LIBTEST_SUMMARY = re.compile(r"test result: .* (\d+) passed; (\d+) failed")
LIBTEST_CASE = re.compile(r"test (\S+) (?:- should panic )?\.\.\. (ok|FAILED)(?: <([\d.]+)s>)?")
LIBTEST_IGNORED = re.compile(r"test (\S+) (?:- should panic )?\.\.\. ignored(?:, (.*))?")
UNITTEST_CASE = re.compile(r"test\w* \(\w+\.(\S+)\)")
# A test may print figures between its name and its outcome.
UNITTEST_OUTCOME = re.compile(r"(?:.* \.\.\. )?(ok|FAIL|ERROR)")
UNITTEST_SKIPPED = re.compile(r"(?:.* \.\.\. )?skipped (['\"])(.*)\1")
# The heading of a traceback, also that of a subtest or a fixture.
UNITTEST_FAILURE = re.compile(r"(?:FAIL|ERROR): (\w+) \(\w+(?:\.(\w+))?")
UNITTEST_TOO_SLOW = "commands.TooSlow: "
UNITTEST_SUMMARY = re.compile(r"Ran \d+ tests? in ")
# A script that lacks a tool says so in such a line, and exits with 0.
SCRIPT_SKIPPED = re.compile(r"SKIPPED (.*)")

# As a subreaper, tini inherits the agents, engines and containers that a job detaches, so their CPU time counts as the job's.
SUBREAPER = ("tini", "-s", "-g", "--")
# A kernel with autogroups shares the CPU equally among sessions, whatever the policy of their processes: see sched(7).
IDLE_PRIORITY = ("sh", "-c", '[ ! -w /proc/self/autogroup ] || echo 19 >/proc/self/autogroup; exec chrt --idle 0 "$@"', "idle")

# The time that a job gets to clean up after SIGTERM.
GRACE_SECONDS = 30

# While this is set, every job is stopped.
stopping = threading.Event()


class Format(enum.Enum):
    """The way in which a job reports its results."""

    EXIT_CODE = enum.auto()
    LIBTEST = enum.auto()
    UNITTEST = enum.auto()


class Lane(enum.Enum):
    """The way in which a job shares the machine."""

    # It only computes, on the CPU time that other jobs leave.
    COMPUTE = enum.auto()
    # It waits on real clocks and sockets, beside a few others.
    REAL_TIME = enum.auto()
    # It measures time or emulates a machine, so it runs after all others.
    ALONE = enum.auto()


# The time after which a job counts as hung. Builds are among the others, and get only the CPU time that is left.
MAX_SECONDS = dict.fromkeys(Lane, 4 * 3600.0) | {Lane.REAL_TIME: 30 * 60.0}


@dataclass(frozen=True)
class Job:
    name: str
    command: tuple[str, ...]
    format: Format = Format.EXIT_CODE
    lane: Lane = Lane.COMPUTE
    env: dict[str, str] = field(default_factory=dict)
    # The Rust test target whose binary goes before `command`.
    target: str = ""
    # The commands that build what the job needs besides. Each runs once, before any test.
    builds: tuple[str, ...] = ()
    group: str = ""
    cwd: Path = ROOT
    # Patterns for all files that decide its result. If there are none, inputs.py finds them.
    reads: tuple[str, ...] = ()
    # The value of SKEIN_LONG_SEED from which its seeds are derived, if they are new in each run.
    seed: int | None = None

    def __str__(self) -> str:
        return f"{self.group}:{self.name}"


@dataclass
class Result:
    job: Job
    passed: int = 0
    failed: int = 0
    # The reason for each test that did not run.
    skipped: list[str] = field(default_factory=list)
    # The tests that passed in an earlier run on the same inputs, and did not run now.
    remembered: int = 0
    # Why the job has no verdict, such as that the run had no time left for it.
    left_out: str = ""
    # Whether the test runner reached its end.
    has_summary: bool = False
    failed_tests: list[str] = field(default_factory=list)
    # The numbers of the failures that were missed time bounds.
    slow_failures: set[int] = field(default_factory=set)
    # The tests that failed at first and were run again.
    retried_tests: list[str] = field(default_factory=list)
    test_seconds: dict[str, float] = field(default_factory=dict)
    # The output, without the lines of Rust tests that passed.
    output: list[str] = field(default_factory=list)
    seconds: float = 0.0
    cpu_seconds: float = 0.0


def run(job: Job, stop_at: float = math.inf) -> Result:
    """Runs a job, at most until the monotonic time `stop_at`.

    One that exits with an error, stops early or runs no test counts as one failure at least.
    """
    result = Result(job)
    started = test_started = time.monotonic()
    test, deadline = job.name, started + MAX_SECONDS[job.lane]
    with subprocess.Popen(
        SUBREAPER + IDLE_PRIORITY * (job.lane is Lane.COMPUTE) + job.command, cwd=job.cwd, env=os.environ | job.env,
        bufsize=0, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True,
    ) as process:
        for line in lines(process, min(deadline, stop_at)):
            if job.format is Format.LIBTEST and not read_libtest(line, result):
                continue
            result.output.append(line)
            if job.format is Format.UNITTEST:
                if case := UNITTEST_CASE.match(line):
                    test = case[1]
                if read_unittest(line, result):
                    result.test_seconds[test] = time.monotonic() - test_started
                    test_started = time.monotonic()
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    ended = time.monotonic()
    if job.format is Format.EXIT_CODE:
        result.has_summary = True
        result.skipped = [skip[1] for line in result.output if (skip := SCRIPT_SKIPPED.fullmatch(line))]
        result.passed = int(process.returncode == 0 and not result.skipped)
    has_skipped_script = job.format is Format.EXIT_CODE and bool(result.skipped)
    has_finished = process.returncode == 0 and result.has_summary and (result.passed > 0 or has_skipped_script)
    if ended > deadline:
        result.output.append("The job was stopped, since it did not end in time.")
        result.failed += 1
    elif ended > stop_at or stopping.is_set():
        # A process that is told to stop can fail for that reason, or exit with 0 before its end.
        result = Result(job, left_out="it was stopped when the time was up", output=result.output)
    elif result.failed == 0 and not has_finished:
        result.failed = 1
    result.seconds, result.cpu_seconds = ended - started, usage.ru_utime + usage.ru_stime
    return result


def lines(process: subprocess.Popen, deadline: float) -> Iterator[str]:
    """Yields the output until the process exits, even if a daemon that it left keeps the pipe open. Stops it at the deadline."""
    rest, stopped_at = b"", None
    while True:
        has_exited = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if select.select([process.stdout], [], [], 0 if has_exited else 0.5)[0]:
            # One read empties the pipe.
            *whole, rest = (rest + process.stdout.read(1 << 20)).split(b"\n")
            yield from (line.decode(errors="replace").rstrip() for line in whole)
        if stopped_at and (has_exited or time.monotonic() > stopped_at + GRACE_SECONDS):
            kill_session(process.pid)
        if has_exited:
            break
        if stopped_at is None and (stopping.is_set() or time.monotonic() > deadline):
            stopped_at = time.monotonic()
            os.kill(process.pid, signal.SIGTERM)
    if rest:
        yield rest.decode(errors="replace")


def kill_session(leader: int) -> None:
    for pid in subprocess.run(("pgrep", "--session", str(leader)), capture_output=True).stdout.split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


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
    elif ignored := LIBTEST_IGNORED.fullmatch(line):
        result.skipped.append(ignored[2] or "no reason is given")
        return False
    return bool(line) and "has been running for over" not in line


def read_unittest(line: str, result: Result) -> bool:
    """Adds a line of `unittest -v` to `result`. Returns whether it ends a test."""
    if failure := UNITTEST_FAILURE.match(line):
        result.failed += 1
        result.failed_tests.append(f"{failure[2]}.{failure[1]}" if failure[2] else failure[1])
    elif line.startswith(UNITTEST_TOO_SLOW) and result.failed:
        result.slow_failures.add(result.failed)
    elif UNITTEST_SUMMARY.match(line):
        result.has_summary = True
    elif skip := UNITTEST_SKIPPED.fullmatch(line):
        result.skipped.append(skip[2])
    elif outcome := UNITTEST_OUTCOME.fullmatch(line):
        result.passed += outcome[1] == "ok"
        return True
    return False
