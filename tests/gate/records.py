"""What this machine remembers of earlier runs. A record that cannot be read counts as missing, so its job runs."""

import dataclasses
import hashlib
import json
import os
import tempfile
import time
import urllib.parse
from dataclasses import dataclass, field
from pathlib import Path

import settings
from job import Job, Result

DIRECTORY = settings.CACHE / "tests"
MAX_UNUSED_SECONDS = 30 * 24 * 3600
MAX_TREES = 50


@dataclass
class Pass:
    """A job's result on one set of inputs."""

    passed: int
    skipped: list[str]


@dataclass
class History:
    """The last verdict on a job, whatever its inputs were."""

    judged_at: float = 0.0
    seconds: float | None = None
    # Whether the gate wanted it for a change, and had no time for it.
    is_owed: bool = False
    # The fields below are set from a failure until the next pass.
    has_failed: bool = False
    # Whether the failure counts: it has happened twice, or in the gate.
    is_failing: bool = False
    joins_gate: bool = False
    # Whether the failed run judged bounds on real time. If so, only such a run can end the failure.
    had_bounds: bool = False
    failed_tests: list[str] = field(default_factory=list)
    seed: int | None = None


def find_pass(key: str) -> Pass | None:
    path = DIRECTORY / "passed" / key
    found = _read(path, Pass)
    if found:
        path.touch()
    return found


def save_pass(key: str, result: Result) -> None:
    _write(DIRECTORY / "passed" / key, dataclasses.asdict(Pass(result.passed, result.skipped)))


def forget_pass(key: str) -> None:
    (DIRECTORY / "passed" / key).unlink(missing_ok=True)


def history(job: Job) -> History:
    return _read(DIRECTORY / "history" / _file_name(job), History) or History()


def update_history(job: Job, **changes: object) -> None:
    _write(DIRECTORY / "history" / _file_name(job), dataclasses.asdict(history(job)) | changes)


def reset_history(job: Job, seconds: float) -> None:
    """Notes a pass, which ends any failure."""
    update_history(job, **dataclasses.asdict(History(judged_at=time.time(), seconds=seconds)))


def log(job: Job) -> Path:
    """Returns the file that has the output of a job's last failure."""
    return DIRECTORY / "logs" / f"{_file_name(job)}.log"


def save_log(job: Job, lines: list[str]) -> None:
    log(job).parent.mkdir(parents=True, exist_ok=True)
    log(job).write_text("".join(f"{line}\n" for line in lines))


def passed_trees() -> list[dict[str, str]]:
    """Returns the hash of each file, for each tree that has passed the gate."""
    found = (_read(path, dict) for path in DIRECTORY.glob("trees/*"))
    return [it for it in found if it]


def save_tree(digests: dict[str, str]) -> None:
    _write(DIRECTORY / "trees" / hashlib.sha256(json.dumps(digests, sort_keys=True).encode()).hexdigest(), digests)


def prune() -> None:
    """Removes the passes that no run has used for long, and all but the newest trees."""
    try:
        unused = [path for path in DIRECTORY.glob("passed/*") if path.stat().st_mtime < time.time() - MAX_UNUSED_SECONDS]
        trees = sorted(DIRECTORY.glob("trees/*"), key=os.path.getmtime)
    except FileNotFoundError:
        # Another run is pruning.
        return
    for path in unused + trees[:-MAX_TREES]:
        path.unlink(missing_ok=True)


def _file_name(job: Job) -> str:
    return urllib.parse.quote(str(job), safe=":")


def _read(path: Path, kind: type):
    try:
        return kind(**json.loads(path.read_text()))
    except (OSError, ValueError, TypeError):
        return None


def _write(path: Path, value: dict) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", dir=DIRECTORY, delete=False) as file:
        json.dump(value, file)
    os.replace(file.name, path)
