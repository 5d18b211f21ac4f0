//! Decides a Job's outcome and maintains its conditions.
//!
//! A decided Job first gets `SuccessCriteriaMet` or `FailureTarget`. Its remaining pods are then stopped and counted,
//! after which it becomes `Complete` or `Failed`.

use std::time::Duration;

use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};

use skein_base::time::{Now, Wall};
use skein_object::NoteType;
use skein_object::time::KubeTime;

use super::attempts::{Attempt, State};
use super::{Sync, left, number, policy, success};

/// Condition type: the Job is suspended.
pub const SUSPENDED: &str = "Suspended";
const SUCCESS: &str = "SuccessCriteriaMet";
const FAILURE: &str = "FailureTarget";
const COMPLETE: &str = "Complete";
const FAILED: &str = "Failed";

/// The outcome of a Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Not decided yet.
    Undecided,
    Succeeded {
        reason: String,
        message: String,
    },
    Failed {
        reason: String,
        message: String,
    },
}

/// Returns a successful verdict.
pub fn succeeded(reason: &str, message: &str) -> Verdict {
    Verdict::Succeeded { reason: reason.into(), message: message.into() }
}

fn failed(reason: &str, message: &str) -> Verdict {
    Verdict::Failed { reason: reason.into(), message: message.into() }
}

/// Decides the outcome of a Job with `failures` failed attempts. An earlier decision is final.
pub fn of(sync: &mut Sync<'_>, failures: i32) -> Verdict {
    if let Some(decided) = decided(&sync.status) {
        return decided;
    }
    let spec = sync.spec;
    if let Some(why) = sync.attempts.iter().find_map(|a| policy::fails_job(spec, a)) {
        return failed("PodFailurePolicy", &why);
    }
    let limit = spec.backoff_limit.unwrap_or(6);
    if failures > limit || too_many_restarts(sync, limit) {
        return failed("BackoffLimitExceeded", "Job has reached the specified backoff limit");
    }
    if past_active_deadline(sync) {
        return failed("DeadlineExceeded", "Job was active longer than specified deadline");
    }
    if let Some(why) = too_many_indexes(sync) {
        return why;
    }
    if let Some(rule) = success::rule_met(sync) {
        return succeeded("SuccessPolicy", &format!("Matched rules at index {rule}"));
    }
    let active = sync.attempts.iter().any(|a| a.state == State::Active);
    let enough = match spec.completions {
        Some(wanted) => sync.succeeded() >= wanted,
        None => sync.succeeded() > 0,
    };
    if enough && !active {
        return succeeded("CompletionsReached", "Reached expected number of succeeded pods");
    }
    Verdict::Undecided
}

/// Returns the outcome already recorded in the conditions.
fn decided(status: &JobStatus) -> Option<Verdict> {
    let holds = |name| find(status, name).filter(|c| c.status == "True");
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let success = holds(SUCCESS).map(|c| succeeded(&text(&c.reason), &text(&c.message)));
    success.or_else(|| holds(FAILURE).map(|c| failed(&text(&c.reason), &text(&c.message))))
}

/// Returns whether the outcome is decided, even if the Job has not finished yet.
pub fn is_decided(status: &JobStatus) -> bool {
    decided(status).is_some()
}

/// Fails the Job if it exceeded `maxFailedIndexes`, or if all indexes are finished and some have failed.
fn too_many_indexes(sync: &Sync<'_>) -> Option<Verdict> {
    let (failed_count, completed) = (number(sync.failed_indexes.len()), number(sync.completed.len()));
    if sync.spec.max_failed_indexes.is_some_and(|max_failed| failed_count > max_failed) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(failed("MaxFailedIndexesExceeded", message));
    }
    let all = failed_count > 0 && failed_count + completed >= sync.spec.completions?;
    all.then(|| failed("FailedIndexes", "Job has failed indexes"))
}

/// Returns whether container restarts under `restartPolicy: OnFailure` have reached the backoff limit.
fn too_many_restarts(sync: &Sync<'_>, limit: i32) -> bool {
    let template = sync.spec.template.spec.as_ref();
    if template.and_then(|pod| pod.restart_policy.as_deref()) != Some("OnFailure") {
        return false;
    }
    let active = sync.attempts.iter().filter(|a| a.state == State::Active);
    let restarts: i32 = active.flat_map(Attempt::containers).map(|c| c.restart_count).sum();
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}

fn past_active_deadline(sync: &mut Sync<'_>) -> bool {
    let seconds = sync.spec.active_deadline_seconds.and_then(|s| u64::try_from(s).ok());
    let start = sync.status.start_time.as_ref().map(Wall::of);
    let (Some(seconds), Some(start), false) = (seconds, start, sync.is_suspended()) else { return false };
    match left(start + Duration::from_secs(seconds), sync.now.wall) {
        Some(left) => {
            sync.plan.requeue_after(left);
            false
        }
        None => true,
    }
}

/// Records the verdict, and the final condition once all pods have stopped and are counted.
pub fn conclude(sync: &mut Sync<'_>, verdict: &Verdict) {
    let now = sync.now;
    let (target, end, reason, message) = match verdict {
        Verdict::Undecided => return,
        Verdict::Succeeded { reason, message } => (SUCCESS, COMPLETE, reason, message),
        Verdict::Failed { reason, message } => (FAILURE, FAILED, reason, message),
    };
    set(&mut sync.status, target, "True", reason, message, now);
    if sync.attempts.iter().any(|a| a.is_running() || a.is_terminating()) || !sync.is_all_counted() {
        return;
    }
    set(&mut sync.status, end, "True", reason, message, now);
    if end == COMPLETE {
        sync.status.completion_time = Some(now.wall.time());
        sync.record_event(NoteType::Normal, "Completed", "Job completed".into());
    } else {
        let known = ["DeadlineExceeded", "PodFailurePolicy", "MaxFailedIndexesExceeded", "FailedIndexes"];
        let reason = known.into_iter().find(|known| known == reason).unwrap_or("BackoffLimitExceeded");
        sync.record_event(NoteType::Warning, reason, message.clone());
    }
}

/// Returns whether the Job is `Complete` or `Failed`.
pub fn is_finished(status: &JobStatus) -> bool {
    is_true(status, COMPLETE) || is_true(status, FAILED)
}

/// Returns the time at which the Job finished.
pub fn finish_time(status: &JobStatus) -> Option<Wall> {
    let end = [COMPLETE, FAILED].into_iter().find_map(|name| find(status, name).filter(|c| c.status == "True"))?;
    end.last_transition_time.as_ref().map(Wall::of)
}

/// Returns whether the condition `name` is `True`.
pub fn is_true(status: &JobStatus, name: &str) -> bool {
    find(status, name).is_some_and(|c| c.status == "True")
}

fn find<'a>(status: &'a JobStatus, name: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|c| c.type_ == name)
}

/// Sets a condition, unless one with the same status and reason exists.
pub fn set(status: &mut JobStatus, name: &str, value: &str, reason: &str, message: &str, now: Now) {
    if find(status, name).is_some_and(|c| c.status == value && c.reason.as_deref() == Some(reason)) {
        return;
    }
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != name);
    conditions.push(JobCondition {
        type_: name.into(),
        status: value.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_probe_time: Some(now.wall.time()),
        last_transition_time: Some(now.wall.time()),
    });
}
