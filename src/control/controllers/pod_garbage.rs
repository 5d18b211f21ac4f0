//! Pods that no kubelet will ever end: unbound ones that are being deleted, those of a node that is no more or whose
//! machine is down, and finished ones beyond what anybody will read.

use std::sync::Arc;
use std::time::Duration;

use skein_base::time::{Now, Wall};
use skein_object::disruption::Disruption;
use skein_object::{Key, kinds};
use skein_state::storage::disk::Disk;
use skein_state::storage::items;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::{BURST, Plan, edit, job, node, pod};

/// How many finished pods are kept (upstream's `--terminated-pod-gc-threshold`).
pub const FINISHED_KEPT: usize = 12_500;
/// How long a node may be missing before its pods are deleted: it may be about to register again (upstream's
/// quarantine).
pub const QUARANTINE: Duration = Duration::from_secs(40);
/// Since when the node of a pod is missing. Kept on the pod, so that neither a restart nor a new leader forgets it.
const MISSING_SINCE: &str = "skein.dev/node-missing-since";

/// Looks after the pod at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    if job::is_forgotten(view, entry) {
        return Plan { changes: vec![job::released(entry)], ..Plan::default() };
    }
    let node = entry.node.as_ref().map(|node| view.get(&Key::cluster(&kinds::NODE, node.clone())));
    match node {
        None if entry.terminating => Plan { changes: end(entry), ..Plan::default() },
        Some(None) => lost_node(entry, now),
        Some(Some(node)) if entry.terminating && node::is_down(node) => Plan { changes: end(entry), ..Plan::default() },
        Some(Some(node)) if entry.terminating && cannot_write(node) && has_stopped(entry) => {
            Plan { changes: end(entry), ..Plan::default() }
        }
        _ if pod::finished(entry) && !entry.terminating => {
            let changes = trim(view);
            if changes.is_empty() { found_node(entry) } else { Plan { changes, ..Plan::default() } }
        }
        _ => found_node(entry),
    }
}

/// Names the pods of a node that has come or gone, or whose machine is down or up again.
pub fn pods_of_node(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&event.old, &event.new)
        && node::is_down(old) == node::is_down(new)
        && cannot_write(old) == cannot_write(new)
    {
        return Vec::new();
    }
    view.on_node(&event.key().name).map(|pod| pod.key.clone()).collect()
}

/// Returns whether a node cannot write its log. Its kubelet still reports the status of pods, but cannot delete them.
fn cannot_write(node: &Arc<Entry>) -> bool {
    Disk::read(node).is_some_and(|disk| disk.log_failure().is_some())
}

/// Returns whether the status of a pod shows that it has ended, or has not begun.
fn has_stopped(pod: &Entry) -> bool {
    let status = pod.value()["status"].take();
    let mut containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    pod.phase.as_deref() != Some("Running") && containers.all(|container| container["state"]["running"].is_null())
}

/// Deletes without grace, since nobody is there to grant it. Empty if that was done and only finalizers are left.
fn end(entry: &Entry) -> Vec<Change> {
    if entry.terminating && entry.value()["metadata"]["deletionGracePeriodSeconds"] == 0 {
        return Vec::new();
    }
    let options = DeleteOptions { when: Precondition::same(entry), grace_seconds: Some(0), ..DeleteOptions::default() };
    vec![Change::Delete { key: entry.key.clone(), options }]
}

/// Writes down when the node was first missed; deletes the pod once that is long enough ago.
fn lost_node(entry: &Arc<Entry>, now: Now) -> Plan {
    let mut plan = Plan::default();
    let mut object = entry.value();
    let since = edit::annotation(&object, MISSING_SINCE).and_then(|t| t.parse::<i64>().ok());
    // What lies ahead was written by a clock that was wrong, and may lie ahead for days.
    let Some(since) = since.map(Wall::from_secs).filter(|since| *since <= now.wall) else {
        edit::annotate(&mut object, MISSING_SINCE, &now.wall.0.div_euclid(1_000_000).to_string());
        plan.changes.push(edit::update(entry, object));
        plan.look_again(QUARANTINE);
        return plan;
    };
    let left = (since + QUARANTINE).0.saturating_sub(now.wall.0);
    match u64::try_from(left) {
        Ok(left) if left > 0 => plan.look_again(Duration::from_micros(left)),
        _ => {
            let end = end(entry);
            let told = edit::disrupted(entry, Disruption::Orphaned, now.wall).filter(|_| !end.is_empty());
            plan.changes.extend(told.into_iter().chain(end));
        }
    }
    plan
}

/// Forgets that the node was missing.
fn found_node(entry: &Entry) -> Plan {
    let mut plan = Plan::default();
    let mut object = entry.value();
    if edit::unannotate(&mut object, MISSING_SINCE) {
        plan.changes.push(edit::update(entry, object));
    }
    plan
}

/// Deletes the finished pods that changed longest ago, if there are too many.
fn trim(view: &Snapshot) -> Vec<Change> {
    let surplus = view.finished_pods().saturating_sub(FINISHED_KEPT);
    view.longest_finished().take(surplus.min(BURST)).flat_map(|e| end(e)).collect()
}
