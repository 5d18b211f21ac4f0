//! Taint eviction controller: evicts pods that do not tolerate a `NoExecute` taint that a user put on their node.
//!
//! Projected taints (`store::view`) evict nothing. Pods on an unreachable node only become lost, and their own
//! controller replaces them.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Taint};
use serde_json::Value;

use skein_base::time::{Now, Wall};
use skein_object::disruption::Disruption;
use skein_object::time::KubeTime;
use skein_object::{Key, NoteType, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::node::{self, NO_EXECUTE};
use super::{MAX_DEPENDENTS_PER_PLAN, Plan, edit, note};

/// Source component of this controller's Events.
const COMPONENT: &str = "taint-eviction-controller";
/// Timestamps are rounded down to this, so the event that one records may have happened this much later.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(1);

/// Reconciles the pods of the node at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let taints: Vec<Taint> = node::taints(entry).into_iter().filter(evicts_pods).collect();
    let mut plan = Plan::default();
    if taints.is_empty() {
        return plan;
    }
    if taints.iter().any(|t| t.time_added.is_none()) {
        plan.changes.push(edit::update(entry, with_time_added(entry.value(), now.wall)));
    }
    for pod in view.on_node(&key.name).filter(|e| !e.terminating) {
        match time_left(&pod.typed().unwrap_or_default(), &taints, now.wall) {
            Some(left) if !left.is_zero() => plan.requeue_after(left),
            Some(_) if plan.changes.len() < MAX_DEPENDENTS_PER_PLAN => evict(&mut plan, pod, now.wall),
            _ => {}
        }
    }
    plan
}

/// Returns the node of a changed pod, which may have a taint that the pod does not tolerate.
pub fn node_of_pod(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    let node = event.new.as_ref().and_then(|pod| pod.node.clone());
    node.map(|node| Key::cluster(&kinds::NODE, node)).into_iter().collect()
}

fn evicts_pods(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE && !node::is_projected(taint)
}

/// Sets `timeAdded` on evicting taints, so that `tolerationSeconds` counts from the same time under any leader.
fn with_time_added(mut node: Value, now: Wall) -> Value {
    for taint in node["spec"]["taints"].as_array_mut().into_iter().flatten() {
        let evicts = serde_json::from_value(taint.clone()).is_ok_and(|t| evicts_pods(&t));
        if evicts && taint["timeAdded"].is_null() {
            taint["timeAdded"] = now.to_string().into();
        }
    }
    node
}

/// Returns how long the pod still tolerates all `taints`, or `None` if forever. The time counts from when both the taint
/// and the pod were on the node.
fn time_left(pod: &Pod, taints: &[Taint], now: Wall) -> Option<Duration> {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let scheduled = conditions.filter(|c| c.type_ == "PodScheduled").find_map(|c| c.last_transition_time.as_ref());
    let arrived = scheduled.or(pod.metadata.creation_timestamp.as_ref()).map(Wall::of).unwrap_or_default();
    let left = |taint: &Taint| {
        let tolerated = node::time_left(pod.spec.as_ref()?, &Taint { time_added: None, ..taint.clone() }, now)?;
        let start = taint.time_added.as_ref().map_or(now, Wall::of).max(arrived);
        let end = if tolerated.is_zero() { now } else { start + TIMESTAMP_RESOLUTION + tolerated };
        Some(Duration::from_micros(u64::try_from(end.0.saturating_sub(now.0)).unwrap_or(0)))
    };
    taints.iter().filter_map(left).min()
}

fn evict(plan: &mut Plan, pod: &Entry, now: Wall) {
    plan.changes.extend(edit::disrupted(pod, Disruption::Taint, now));
    let options = DeleteOptions { when: Precondition::same(pod), ..DeleteOptions::default() };
    plan.changes.push(Change::Delete { key: pod.key.clone(), options });
    let message = format!("Marking for deletion Pod {}/{}", pod.key.namespace, pod.key.name);
    plan.notes.push(note(pod, NoteType::Normal, COMPONENT, "TaintManagerEviction", message));
}
