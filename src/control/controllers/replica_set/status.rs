//! ReplicaSet status: pod counts and the `ReplicaFailure` condition.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Event;

use skein_base::time::{Now, Wall};
use skein_object::time::KubeTime;
use skein_state::store::{Change, Entry, Precondition, Snapshot};

use super::{Plan, Replica, pod};

/// Condition type: missing pods could not be created.
const FAILURE: &str = "ReplicaFailure";
/// Maximum age of a `FailedCreate` Event that still counts. A rejected create is retried sooner than this.
const MAX_FAILURE_AGE: Duration = Duration::from_secs(60);

/// Plans a status update if it changed, and a requeue for when the next pod passes `minReadySeconds`. `short` is
/// whether pods are missing.
pub fn update_status(
    plan: &mut Plan,
    view: &Snapshot,
    entry: &Entry,
    set: &ReplicaSet,
    replicas: &[Replica],
    short: bool,
    now: Now,
) {
    let min_ready = set.spec.min_ready_seconds.and_then(|s| u64::try_from(s).ok()).unwrap_or(0);
    let waits: Vec<Duration> = replicas
        .iter()
        .filter_map(|r| pod::until_available(&r.pod, Duration::from_secs(min_ready), now.wall))
        .collect();
    if let Some(next) = waits.iter().copied().filter(|w| !w.is_zero()).min() {
        plan.requeue_after(next);
    }

    let labels = set.spec.template.as_ref().and_then(|template| template.metadata.as_ref()?.labels.as_ref());
    let labelled = |r: &&Replica| labels.into_iter().flatten().all(|(k, v)| r.entry.labels.get(k) == Some(v));
    let status = ReplicaSetStatus {
        replicas: number(replicas.len()),
        fully_labeled_replicas: non_zero(replicas.iter().filter(labelled).count()),
        ready_replicas: non_zero(waits.len()),
        available_replicas: non_zero(waits.iter().filter(|w| w.is_zero()).count()),
        observed_generation: set.metadata.generation,
        conditions: conditions(view, entry, set, short, now),
        terminating_replicas: None,
    };
    if set.status.as_ref() != Some(&status) {
        let status = serde_json::to_value(status).expect("a status serialises");
        plan.changes.push(Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) });
    }
}

/// Sets `ReplicaFailure` if pods are missing and a create was rejected. As upstream, the first message stays until no
/// pods are missing.
fn conditions(
    view: &Snapshot,
    entry: &Entry,
    set: &ReplicaSet,
    short: bool,
    now: Now,
) -> Option<Vec<ReplicaSetCondition>> {
    let mut conditions = set.status.as_ref().and_then(|s| s.conditions.clone()).unwrap_or_default();
    if !short {
        conditions.retain(|condition| condition.type_.as_deref() != Some(FAILURE));
    } else if conditions.iter().all(|condition| condition.type_.as_deref() != Some(FAILURE))
        && let Some(why) = recent_failure(view, entry, now)
    {
        conditions.push(ReplicaSetCondition {
            type_: Some(FAILURE.to_owned()),
            status: Some("True".to_owned()),
            reason: Some(pod::FAILED_CREATE.to_owned()),
            message: Some(why),
            last_transition_time: Some(now.wall.time()),
        });
    }
    Some(conditions).filter(|all| !all.is_empty())
}

/// Returns the error of a recently rejected pod create. It is read from the set's Events, because a reconcile does not
/// learn the outcome of its plan.
fn recent_failure(view: &Snapshot, set: &Entry, now: Now) -> Option<String> {
    let events = view.events_about(set.uid).filter_map(|event| event.typed::<Event>());
    let recent = events.filter(|event| event.reason.as_deref() == Some(pod::FAILED_CREATE)).filter_map(|event| {
        let at = Wall::of(event.last_timestamp.as_ref()?);
        let why = event.message?.strip_prefix(pod::ERROR_CREATING)?.to_owned();
        (at + MAX_FAILURE_AGE > now.wall).then_some((at, why))
    });
    recent.max().map(|(_, why)| why)
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Maps 0 to `None`, as Kubernetes omits zero counts.
fn non_zero(count: usize) -> Option<i32> {
    Some(number(count)).filter(|n| *n != 0)
}
