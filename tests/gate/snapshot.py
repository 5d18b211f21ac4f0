"""Runs main.py in a temporary copy of the checkout, so that an edit during the run changes neither its jobs nor what is remembered."""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import settings

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "testnet"))
import tree

# Docker's sockets are far below the copy, so its path must be short. /tmp may be in memory, and too small for Docker's images.
PARENT = Path("/var/tmp")
PREFIX = "skein-t"
# The run holds a lock on this file, by which a later run tells a copy that was left behind.
LOCK = ".git/run.lock"
# These would direct git to the checkout's own repository, as in a hook.
GIT_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR", "GIT_OBJECT_DIRECTORY")
RECORDING_VARIABLES = {"UPDATE": "testnet/cargo test", "SKEIN_RECORD": "python3 tests/differential/test_live.py"}


def main(arguments: list[str]) -> int:
    for variable, command in RECORDING_VARIABLES.items():
        if os.environ.get(variable):
            print(f"{variable} is set, but a run works in a temporary copy, where a recording is lost. Use {command}", file=sys.stderr)
            return settings.USAGE_ERROR
    for variable in GIT_VARIABLES:
        os.environ.pop(variable, None)
    remove_leftovers()
    copy = Path(tempfile.mkdtemp(prefix=PREFIX, dir=PARENT))
    try:
        # Some tests run programs as other users.
        copy.chmod(0o755)
        tree.synchronize(ROOT, copy)
        commit(copy)
        with open(copy / f"{LOCK}.new", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            (copy / f"{LOCK}.new").rename(copy / LOCK)
            with subprocess.Popen([sys.executable, "-B", "tests/gate/main.py", *arguments], cwd=copy, env=environment()) as process:
                for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                    signal.signal(stop, lambda number, _: process.send_signal(number))
    finally:
        remove(copy)
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


def commit(copy: Path) -> None:
    """Makes the copy a repository that also has the checkout's history, from which tests build earlier releases."""
    env = os.environ | {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    git = ("git", "-c", "user.name=tests", "-c", "user.email=tests@example.invalid", "-c", "gc.auto=0")
    subprocess.run((*git, "init", "--quiet"), cwd=copy, env=env, check=True)
    if (ROOT / ".git").exists():
        objects = subprocess.run(("git", "rev-parse", "--git-path", "objects"), cwd=ROOT, capture_output=True, text=True)
        if objects.returncode == 0:
            (copy / ".git/objects/info/alternates").write_text(f"{ROOT / objects.stdout.strip()}\n")
    subprocess.run((*git, "add", "--all", "--force"), cwd=copy, env=env, check=True)
    subprocess.run((*git, "commit", "--quiet", "--message=The files under test"), cwd=copy, env=env, check=True)


def environment() -> dict[str, str]:
    """Returns the variables of the run. It builds where the checkout does, but has binaries of its own."""
    env = dict(os.environ)
    target = env.pop("CARGO_TARGET_DIR", "")
    env["SKEIN_BUILD_DIR"] = env.get("SKEIN_BUILD_DIR") or str(Path(target or settings.CACHE, "build"))
    if env.get("SKEIN_NO_BUILD") and not env.get("SKEIN_AGENT"):
        profile = (env.get("SKEIN_PROFILE") or "dev").replace("dev", "debug")
        env["SKEIN_AGENT"] = str(Path(target or "target", profile, "agent"))
    for variable in ("SKEIN_BUILD_DIR", "SKEIN_AGENT", "SKEIN_DIST", "XDG_CACHE_HOME"):
        if env.get(variable):
            env[variable] = str(ROOT / env[variable])
    return env | {"SKEIN_TESTED_CHECKOUT": str(ROOT)}


def remove_leftovers() -> None:
    """Removes the copies of this user's runs that were killed."""
    for path in PARENT.glob(f"{PREFIX}*/{LOCK}"):
        copy = path.parents[1]
        try:
            if copy.lstat().st_uid != os.getuid():
                continue
            with open(path) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                remove(copy)
        except (BlockingIOError, FileNotFoundError):
            continue


def remove(copy: Path) -> None:
    for run in copy.glob("testnet/.run-*"):
        subprocess.run([copy / "testnet/down"], env=os.environ | {"SKEIN_TESTNET": run.name.removeprefix(".run-")})
    # A bind mount would lead the removal to files elsewhere.
    if f" {copy.resolve()}/" in Path("/proc/mounts").read_text():
        print(f"{copy} stays, since something is mounted in it", file=sys.stderr)
        return
    shutil.rmtree(copy, ignore_errors=True)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
