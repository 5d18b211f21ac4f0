"""Builds the agent and the test binaries that jobs need."""

import json
from dataclasses import replace
from pathlib import Path

from groups import CRATES
from job import ROOT, Job, Lane, Result, run


def program(command: str) -> Result:
    return run(Job(command, ("sh", "-c", command), lane=Lane.ALONE, group="build"))


def tests(jobs: list[Job]) -> tuple[Result, list[Job]]:
    """Builds all targets in one call, which uses all cores. Returns the jobs with their binaries, or none if the build fails."""
    targets = sorted({"--lib" if job.target in CRATES else f"--test={job.target}" for job in jobs})
    command = ("testnet/cargo", "test", "--quiet", "--locked", "--no-run", "--message-format=json-render-diagnostics")
    result = run(Job("tests", (*command, *targets), group="build"))
    messages = [json.loads(line) for line in result.output if is_message(line)]
    result.output = [line for line in result.output if not is_message(line)]
    built = {it["target"]["name"]: it for it in messages if it.get("executable") and it["profile"]["test"]}
    return result, [
        replace(job, command=(built[job.target]["executable"], *job.command), cwd=ROOT / (f"src/{job.target[6:]}" if job.target in CRATES else ""))
        for job in jobs if not result.failed
    ]


def is_message(line: str) -> bool:
    return line.startswith('{"reason":')
