"""Chooses the jobs of the gate and of `--next`."""

import hashlib
import os
import subprocess
import tomllib
from collections.abc import Container
from dataclasses import replace
from pathlib import Path

import areas
import build
import groups
import inputs
import records
import settings
from job import Job, Lane

# The longest job that joins the gate after a failure.
MAX_JOINING_SECONDS = 180
DURATIONS: dict[str, dict[str, int]] = tomllib.loads(Path(__file__).with_name("durations.toml").read_text())


def named(names: list[str]) -> list[Job]:
    """Selects jobs. One that is failing gets the seed on which it failed, since a pass on another would prove nothing."""
    jobs = groups.select(names)
    if os.environ.get("SKEIN_LONG_SEED"):
        return jobs
    seeds = [records.history(job).seed for job in jobs]
    return [job if seed is None else groups.select([str(job)], seed)[0] for job, seed in zip(jobs, seeds, strict=True)]


def outside_gate() -> list[Job]:
    in_gate = {str(job) for job in groups.select(groups.GATE)}
    return [job for job in named(["full", "long"]) if str(job) not in in_gate]


def failing() -> list[Job]:
    return [job for job in outside_gate() if records.history(job).is_failing]


def gate() -> tuple[list[Job], list[Job]]:
    """Returns the jobs that the gate must run, and in order those that it runs while its budget lasts."""
    required = groups.select(groups.GATE) + [as_it_failed(job) for job in failing() if records.history(job).joins_gate]
    names = set(map(str, required))
    return required, [groups.without_bounds(job) for job in areas.jobs(changed_files()) if str(job) not in names]


def as_it_failed(job: Job) -> Job:
    """A job that failed with its bounds on real time keeps them. It then runs alone, since the gate's builds would break them."""
    if not records.history(job).had_bounds:
        return groups.without_bounds(job)
    return replace(job, lane=Lane.ALONE) if job.lane is Lane.REAL_TIME else job


def changed_files() -> list[str]:
    """Compares with the most similar tree that has passed the gate here. If none has, the last commit and all that is not pushed count."""
    present = inputs.digests().items()
    differences = [sorted({path for path, _ in present ^ passed.items()}) for passed in records.passed_trees()]
    if differences:
        return min(differences, key=len)
    base = git("merge-base", "HEAD~", "@{upstream}").strip() or "HEAD~"
    return git("diff", "--name-only", "--no-renames", base).splitlines() + untracked_files()


def untracked_files() -> list[str]:
    return git("ls-files", "--others", "--exclude-standard").splitlines()


def longest_ago() -> list[Job]:
    """Orders the jobs outside the gate by their last verdict, and `full` before `long` where they have none.

    Before all of them come those that await a second try, and those that the gate had no time for.
    """
    # Machines that start with an empty cache then take other jobs for each commit.
    commit = git("rev-parse", "HEAD")

    def order(job: Job) -> tuple:
        history = records.history(job)
        is_urgent = history.is_owed or (history.has_failed and not history.is_failing)
        return not is_urgent, history.judged_at, job.group in groups.LONG, hashlib.sha256(f"{commit}{job}".encode()).digest()

    return sorted(outside_gate(), key=order)


def seconds(job: Job) -> float:
    """Estimates a job's time: from its last run here, or else from durations.toml."""
    measured = records.history(job).seconds
    listed = DURATIONS.get(job.group, {})
    return listed.get(job.name, listed.get("default", DURATIONS["default"]["default"])) if measured is None else measured


def seconds_with_builds(job: Job, built: Container[tuple[str, ...]] = ()) -> float:
    """Adds the builds that a job needs, except those whose commands are in `built`."""
    return seconds(job) + sum(build_seconds(it) for it in map(build.program, job.builds) if it.command not in built)


def build_seconds(program: Job) -> float:
    """Estimates a build's time. All but the packages are kept, so only their first build counts."""
    if program.name in groups.PACKAGES.values():
        return 0 if os.environ.get("SKEIN_DIST") else DURATIONS["build"]["package"]
    if program.name == groups.AGENT or records.history(program).judged_at:
        return 0
    return DURATIONS["build"]["default"]


def may_join_gate(job: Job) -> bool:
    return groups.has_gate_tools(job) and seconds(job) <= MAX_JOINING_SECONDS


def git(*arguments: str) -> str:
    """Returns git's output in the checkout, or nothing if that is no repository."""
    if not (settings.CHECKOUT / ".git").exists():
        return ""
    return subprocess.run(("git", "--no-optional-locks", *arguments), cwd=settings.CHECKOUT, capture_output=True, text=True).stdout
