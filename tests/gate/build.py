"""The jobs that build the agent, the test binaries and other programs."""

import json
import os
from pathlib import Path

import settings
from groups import CRATES, PACKAGES
from job import ROOT, Job, Lane

TESTS = ROOT / "target/tests"
# Cargo calls this in place of each test binary, while it holds the lock. Later, another checkout's build may replace the binary.
KEEP_BINARY = 'name=${1##*/}; kept=$0/${name%-*}; mkdir -p "$0" && rm -f "$kept" && { ln "$1" "$kept" 2>/dev/null || cp "$1" "$kept"; }'


def program(command: str) -> Job:
    if command in PACKAGES.values():
        # A package names its commit, and stays in the checkout's dist.
        return Job(command, ("sh", "-c", command), lane=Lane.ALONE, group="build", cwd=settings.CHECKOUT)
    return Job(command, ("sh", "-c", command), lane=Lane.ALONE, group="build")


def tests(jobs: list[Job]) -> Job:
    """Builds all targets in one call, which uses all cores."""
    targets = sorted({"--lib" if job.target in CRATES else f"--test={job.target}" for job in jobs})
    runner = f"target.'cfg(all())'.runner={json.dumps(['sh', '-c', KEEP_BINARY, str(TESTS)])}"
    return Job("tests", ("testnet/cargo", "test", "--quiet", "--locked", "--config", runner, *targets), group="build")


def test_binary(target: str) -> Path:
    return TESTS / target


def agent() -> Path:
    """Returns the binary that testnets run, as testnet/lib.sh does."""
    profile = (os.environ.get("SKEIN_PROFILE") or "dev").replace("dev", "debug")
    return Path(os.environ.get("SKEIN_AGENT") or ROOT / "target" / profile / "agent")
