"""Turns a job's result into records: what is remembered as passed, and when a failure starts and ends."""

import time

import groups
import inputs
import plan
import records
from job import Job, Result, stopping

# A job that was stopped is taken to need this much more than it had.
STOPPED_JOB_FACTOR = 1.5


def record(key: str, result: Result) -> None:
    job = result.job
    if result.left_out:
        if not stopping.is_set():
            records.update_history(job, seconds=max(plan.seconds(job), result.seconds * STOPPED_JOB_FACTOR))
    elif result.failed:
        records.forget_pass(key)
    # A binary outside the run's copy, such as SKEIN_AGENT, may have been replaced meanwhile.
    elif result.passed and inputs.key(job) == key:
        records.save_pass(key, result)
        if is_verdict(job, records.history(job)):
            records.reset_history(job, result.seconds)
        else:
            records.update_history(job, seconds=result.seconds)


def is_verdict(job: Job, history: records.History) -> bool:
    """Returns whether a pass of this job has judged all that its last failure did, or else all that `full` does."""
    if not history.has_failed:
        return groups.has_bounds(job)
    return job.seed == history.seed and (groups.has_bounds(job) or not history.had_bounds)


def record_failure(result: Result, is_failing: bool, joins_gate: bool = False) -> None:
    job = result.job
    before = records.history(job)
    records.save_log(job, result.output)
    # A job that fails early may need far longer to pass.
    records.update_history(job, seconds=max(plan.seconds(job), result.seconds))
    records.update_history(
        job, judged_at=time.time(), is_owed=False, has_failed=True, is_failing=is_failing,
        joins_gate=is_failing and (joins_gate or before.joins_gate or plan.may_join_gate(job)),
        had_bounds=before.had_bounds or groups.has_bounds(job), seed=job.seed, failed_tests=list(dict.fromkeys(result.failed_tests)),
    )
