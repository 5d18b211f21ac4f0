//! ReplicaSet controller, also used for ReplicationControllers: claims pods, creates missing ones, deletes surplus ones
//! and writes the status.
//!
//! Finished, terminating and lost pods do not count, even in the status, and are replaced immediately. Every pod has a
//! *slot*, an index that no other replica has, which pairs a pod with its replacement: the replacement takes the slot
//! of the lost pod, and if that pod returns, one of the two is deleted (`surplus`).
//!
//! A lost pod is deleted only if the ReplicaSet is scaled to zero, since then it will not be needed when it returns
//! either. It is marked for deletion, and its node stops it.

mod backoff;
mod create;
mod status;
mod surplus;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, Note, Selector, hold, kinds};
use skein_state::store::{Change, Entry, Snapshot};

use super::node::{NodeCertainty, Nodes};
use super::{MAX_DEPENDENTS_PER_PLAN, Plan, is_namespace_active, owner, pod};

/// Retry interval while the deletion of surplus pods is on hold.
const DELETE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A pod that counts as a replica.
#[derive(Debug)]
struct Replica {
    entry: Arc<Entry>,
    pod: Pod,
}

/// Reconciles the pods of the ReplicaSet at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// Like [`reconcile`], but without a leader. Surplus pods created by a caretaker are deleted first, and only pods on
/// reachable nodes are deleted. Pods that must never run twice are not created.
pub fn reconcile_as_caretaker(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let mut nodes = Nodes::new(view, now.wall);
    let plan = reconcile_with(view, key, now, true);
    plan.restrict(|change| may_delete(view, &mut nodes, change) && !creates_exclusive_pod(change))
}

/// Returns `false` if `change` deletes a pod that may be running on the other side of a partition.
fn may_delete(view: &Snapshot, nodes: &mut Nodes<'_>, change: &Change) -> bool {
    let Change::Delete { key, .. } = change else { return true };
    let Some(pod) = view.get(key).filter(|_| *key.kind == kinds::POD) else { return true };
    !nodes.is_lost(pod) && nodes.certainty(pod) == NodeCertainty::Settled
}

/// Returns whether `change` creates a pod that must never run twice, which the other side of a partition may be
/// running.
fn creates_exclusive_pod(change: &Change) -> bool {
    matches!(change, Change::Create { object, .. } if hold::holds(object))
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(set) = read(entry) else { return Plan::default() };
    let spec = &set.spec;
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };

    let claimed = owner::claim(view, entry, &selector, &kinds::POD, pod::active);
    let mut plan = Plan { changes: claimed.changes, ..Plan::default() };
    let mut nodes = Nodes::new(view, now.wall);
    let (replicas, lost) = split_lost(&mut plan, &mut nodes, claimed.objects);
    let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
    // Only one pod per exclusive slot may run, so count slots rather than pods.
    let holder = create::holder(entry, &set);
    let counted = if holder.is_some() { create::slots(&replicas) } else { replicas.len() };
    let named_node = spec.template.as_ref().and_then(|it| it.spec.as_ref()?.node_name.as_ref());
    if entry.terminating {
        // The garbage collector handles the dependents.
    } else if counted < wanted && lost.iter().any(|it| it.entry.node.as_ref() == named_node) {
        // A replacement would be lost at once too, and so on without end.
    } else if counted < wanted && is_namespace_active(view, &key.namespace) {
        match backoff::remaining(view, entry, spec, now) {
            Duration::ZERO => {
                create::missing(
                    &mut plan,
                    view,
                    entry,
                    holder,
                    &replicas,
                    &lost,
                    (wanted - counted).min(MAX_DEPENDENTS_PER_PLAN),
                );
            }
            left => plan.requeue_after(left),
        }
    } else if replicas.len() + lost.len() <= wanted {
        // No surplus.
    } else if !surplus::may_delete(&mut nodes, &replicas, wanted) {
        plan.requeue_after(DELETE_RETRY_INTERVAL);
    } else {
        let to_delete = surplus::choose(view, entry, &replicas, &lost, wanted, leaderless);
        surplus::delete(&mut plan, entry, to_delete.into_iter().take(MAX_DEPENDENTS_PER_PLAN));
    }
    status::update_status(&mut plan, view, entry, &set, &replicas, counted < wanted, now);
    plan
}

/// Returns the selector by which a ReplicaSet adopts pods.
pub fn selector(set: &Entry) -> Option<Selector> {
    owner::selector(&read(set)?.spec.selector)
}

/// Parses a ReplicaSet, or converts a ReplicationController, whose selector is a plain label map.
fn read(entry: &Entry) -> Option<ReplicaSet> {
    if *entry.key.kind == kinds::REPLICA_SET {
        return entry.typed();
    }
    let mut object = entry.value();
    let labels = object["spec"]["selector"].take();
    object["spec"]["selector"] = json!({ "matchLabels": labels });
    object["apiVersion"] = kinds::REPLICA_SET.api_version().into();
    object["kind"] = kinds::REPLICA_SET.kind.into();
    skein_object::json::typed(&object)
}

/// Returns the source component for Events about `set`.
fn component(set: &Entry) -> &'static str {
    if *set.key.kind == kinds::REPLICA_SET { "replicaset-controller" } else { "replication-controller" }
}

/// Builds the Event for a pod that could not be created or deleted.
pub fn refused(set: &Entry, change: &Change, why: &str) -> Option<Note> {
    pod::refused(set, component(set), change, why)
}

/// Splits `pods` into live and lost, and requeues for when the next pod will be lost.
fn split_lost(plan: &mut Plan, nodes: &mut Nodes<'_>, pods: Vec<Arc<Entry>>) -> (Vec<Replica>, Vec<Replica>) {
    let (mut live, mut lost) = (Vec::new(), Vec::new());
    for entry in pods {
        let left = nodes.until_lost(&entry);
        let replica = Replica { pod: entry.typed().unwrap_or_default(), entry };
        match left {
            Some(Duration::ZERO) => lost.push(replica),
            Some(left) => {
                plan.requeue_after(left);
                live.push(replica);
            }
            None => live.push(replica),
        }
    }
    (live, lost)
}
