//! Pod helpers shared by controllers, and the Events for pods that could not be created or deleted.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::cause::kubelet::Rejection;
use skein_object::time::KubeTime;
use skein_object::{Key, Note, NoteType};
use skein_state::store::{Change, Entry};

use super::{edit, note, owner};

/// Event reason for a pod that could not be created. The message starts with [`ERROR_CREATING`].
pub const FAILED_CREATE: &str = "FailedCreate";
pub const ERROR_CREATING: &str = "Error creating: ";

/// Returns whether the pod counts as a replica: neither finished nor terminating.
pub fn active(entry: &Entry) -> bool {
    !entry.terminating && !entry.is_finished()
}

/// Returns the time at which the kubelet rejected the pod, if it failed that way without starting a container.
pub fn rejected_at(pod: &Pod) -> Option<Wall> {
    let status = pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Failed"))?;
    let refused = status.reason.as_deref().and_then(Rejection::decode).is_some();
    status.start_time.as_ref().filter(|_| refused).map(Wall::of)
}

/// Returns the time at which the pod became ready, or the Unix epoch if the condition has no timestamp.
pub fn ready_since(pod: &Pod) -> Option<Wall> {
    let condition = condition(pod, "Ready").filter(|c| c.status == "True")?;
    Some(condition.last_transition_time.as_ref().map_or(Wall(0), Wall::of))
}

/// Returns the time until the pod has been ready for `min_ready`: zero if it is available, `None` if it is not ready.
pub fn until_available(pod: &Pod, min_ready: Duration, now: Wall) -> Option<Duration> {
    let at = ready_since(pod)? + min_ready;
    let micros = u64::try_from(at.0.saturating_sub(now.0)).unwrap_or(0);
    Some(if min_ready.is_zero() { Duration::ZERO } else { Duration::from_micros(micros) })
}

/// Builds the base metadata for a pod of `owner` at `key` from a template.
pub fn metadata(template: &Value, owner: &Entry, key: &Key) -> Value {
    let mut metadata = json!({
        "name": key.name,
        "namespace": key.namespace,
        "labels": edit::map(&template["metadata"]["labels"]),
        "annotations": edit::map(&template["metadata"]["annotations"]),
        "ownerReferences": [owner::reference(owner)],
    });
    if let Some(finalizers) = template["metadata"].get("finalizers") {
        metadata["finalizers"] = finalizers.clone();
    }
    metadata
}

/// Builds the Event on `owner` for a pod that could not be created or deleted.
pub fn refused(owner: &Entry, component: &'static str, change: &Change, why: &str) -> Option<Note> {
    let (reason, message) = match change {
        Change::Create { .. } => (FAILED_CREATE, format!("{ERROR_CREATING}{why}")),
        Change::Delete { .. } => ("FailedDelete", format!("Error deleting: {why}")),
        _ => return None,
    };
    Some(note(owner, NoteType::Warning, component, reason, message))
}

fn condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(ready: &str, since: &str) -> Pod {
        serde_json::from_value(json!({"status": {"conditions": [
            {"type": "PodScheduled", "status": "True"},
            {"type": "Ready", "status": ready, "lastTransitionTime": since}]}}))
        .unwrap()
    }

    #[test]
    fn pod_is_available_after_min_ready() {
        let s = Duration::from_secs;
        let pod = pod("True", "1970-01-01T00:01:40Z");
        let at = |secs| until_available(&pod, s(10), Wall::from_secs(secs));
        assert_eq!(at(100), Some(s(10)));
        assert_eq!(at(109), Some(s(1)));
        assert_eq!(at(110), Some(s(0)));
        assert_eq!(until_available(&pod, s(0), Wall::from_secs(0)), Some(s(0)));
    }

    #[test]
    fn unready_pod_is_not_available() {
        assert_eq!(until_available(&pod("False", "1970-01-01T00:01:40Z"), Duration::ZERO, Wall::from_secs(200)), None);
        assert_eq!(until_available(&Pod::default(), Duration::ZERO, Wall::from_secs(200)), None);
    }
}
