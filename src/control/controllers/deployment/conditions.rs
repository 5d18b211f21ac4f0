//! The conditions of a Deployment's status.

use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus};

use skein_base::time::Now;
use skein_object::time::KubeTime;

/// Condition type: the minimum number of pods is available.
pub const AVAILABLE: &str = "Available";
/// Condition type: the rollout is progressing, complete or timed out.
pub const PROGRESSING: &str = "Progressing";
/// Condition type: a ReplicaSet cannot create its pods.
pub const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Returns the condition of type `name`.
pub fn condition<'a>(status: &'a DeploymentStatus, name: &str) -> Option<&'a DeploymentCondition> {
    status.conditions.iter().flatten().find(|c| c.type_.as_deref() == Some(name))
}

/// Returns whether the condition of type `name` exists and has this `reason`.
pub fn has_reason(status: &DeploymentStatus, name: &str, reason: &str) -> bool {
    condition(status, name).is_some_and(|c| c.reason.as_deref() == Some(reason))
}

/// Sets a condition, unless one with the same status and reason exists. The transition time is kept if the status is
/// unchanged.
pub fn set_condition(
    status: &mut DeploymentStatus,
    name: &str,
    value: &str,
    reason: &str,
    message: impl Into<String>,
    now: Now,
) {
    let new = new(name, value, reason, message.into(), now);
    if condition(status, name).is_none_or(|c| c.status.as_deref() != Some(value) || c.reason.as_deref() != Some(reason))
    {
        put(status, new);
    }
}

/// Sets a condition even if its status and reason are unchanged, so that `lastUpdateTime` records the progress.
pub fn renew_condition(
    status: &mut DeploymentStatus,
    name: &str,
    value: &str,
    reason: &str,
    message: impl Into<String>,
    now: Now,
) {
    put(status, new(name, value, reason, message.into(), now));
}

/// Adds or replaces a condition. The transition time is kept if the status is unchanged.
pub fn put(status: &mut DeploymentStatus, mut new: DeploymentCondition) {
    let name = new.type_.clone().unwrap_or_default();
    if let Some(old) = condition(status, &name).filter(|c| c.status == new.status) {
        new.last_transition_time.clone_from(&old.last_transition_time);
    }
    remove(status, &name);
    status.conditions.get_or_insert_default().push(new);
}

/// Removes the condition of type `name`.
pub fn remove(status: &mut DeploymentStatus, name: &str) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|c| c.type_.as_deref() != Some(name));
    }
    status.conditions.take_if(|c| c.is_empty());
}

fn new(name: &str, value: &str, reason: &str, message: String, now: Now) -> DeploymentCondition {
    DeploymentCondition {
        last_transition_time: Some(now.wall.time()),
        last_update_time: Some(now.wall.time()),
        message: Some(message),
        reason: Some(reason.to_owned()),
        status: Some(value.to_owned()),
        type_: Some(name.to_owned()),
    }
}
