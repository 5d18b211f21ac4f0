//! Keeps as many pods as a ReplicaSet, or a ReplicationController, asks for: claims those that are its own, makes what is
//! missing, deletes what is too much, and counts.
//!
//! Finished, terminating and lost pods do not count, in the status neither, and are replaced at once. Every pod holds a
//! *slot*, an index that no other replica holds, so that pods that were made for one another can be told: a substitute
//! takes the slot of a pod that is lost, and when that comes back one of the two is too many (`surplus`).
//!
//! A lost pod is not deleted, unless the ReplicaSet asks for no pods at all: then it will not be wanted when it comes
//! back either. It is marked, and its node ends it.

mod backoff;
mod create;
mod status;
mod surplus;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize as _;
use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, Note, Selector, hold, kinds};
use skein_state::store::{Change, Entry, Snapshot};

use super::node::{Nodes, Standing};
use super::{BURST, Plan, open, owner, pod};

/// How soon it is looked again whether what is too much may go.
const PATIENCE: Duration = Duration::from_secs(1);

/// A pod that counts as a replica.
#[derive(Debug)]
struct Replica {
    entry: Arc<Entry>,
    pod: Pod,
}

/// Brings the pods of the ReplicaSet at `key` closer to what it asks for.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// As [`reconcile`], on a side that hears no leader: of what is too much, what a caretaker made goes first, and only where this
/// side sees the node. What must never run twice is not made.
pub fn look_after(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let mut nodes = Nodes::new(view, now.wall);
    let plan = reconcile_with(view, key, now, true);
    plan.only(|change| may_delete(view, &mut nodes, change) && !makes_what_holds(change))
}

/// Whether a change deletes nothing, or a pod that no other side can have.
fn may_delete(view: &Snapshot, nodes: &mut Nodes<'_>, change: &Change) -> bool {
    let Change::Delete { key, .. } = change else { return true };
    let Some(pod) = view.get(key).filter(|_| *key.kind == kinds::POD) else { return true };
    !nodes.is_lost(pod) && nodes.standing(pod) == Standing::Settled
}

/// Whether a change makes a pod that must never run twice: another side may have it.
fn makes_what_holds(change: &Change) -> bool {
    matches!(change, Change::Create { object, .. } if hold::holds(object))
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let Some(set) = read(entry) else { return Plan::default() };
    let Some(spec) = &set.spec else { return Plan::default() };
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };

    let claimed = owner::claim(view, entry, &selector, &kinds::POD, pod::active);
    let mut plan = Plan { changes: claimed.changes, ..Plan::default() };
    let mut nodes = Nodes::new(view, now.wall);
    let (replicas, lost) = tell_lost(&mut plan, &mut nodes, claimed.objects);
    let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
    // Of two that hold one slot only one may run, so the other is none that anybody can count on.
    let holder = create::holder(entry, &set);
    let counted = if holder.is_some() { create::slots(&replicas) } else { replicas.len() };
    if entry.terminating {
        // Its dependants are the garbage collector's now.
    } else if counted < wanted && open(view, &key.namespace) {
        match backoff::left(view, entry, spec, now) {
            Duration::ZERO => {
                create::missing(&mut plan, view, entry, holder, &replicas, &lost, (wanted - counted).min(BURST));
            }
            left => plan.look_again(left),
        }
    } else if replicas.len() + lost.len() <= wanted {
        // Nothing is too much.
    } else if !surplus::may_go(&mut nodes, &replicas, wanted) {
        plan.look_again(PATIENCE);
    } else {
        let doomed = surplus::choose(view, entry, &replicas, &lost, wanted, leaderless);
        surplus::delete(&mut plan, entry, doomed.into_iter().take(BURST));
    }
    status::count(&mut plan, view, entry, &set, &replicas, counted < wanted, now);
    plan
}

/// Reads which pods a ReplicaSet adopts.
pub fn selector(set: &Entry) -> Option<Selector> {
    owner::selector(&read(set)?.spec?.selector)
}

/// Reads a ReplicaSet. A ReplicationController is one whose selector is a plain map of labels.
fn read(entry: &Entry) -> Option<ReplicaSet> {
    if *entry.key.kind == kinds::REPLICA_SET {
        return entry.typed();
    }
    let mut object = entry.value();
    let labels = object["spec"]["selector"].take();
    object["spec"]["selector"] = json!({ "matchLabels": labels });
    object["apiVersion"] = kinds::REPLICA_SET.api_version().into();
    object["kind"] = kinds::REPLICA_SET.kind.into();
    ReplicaSet::deserialize(&object).ok()
}

/// Who says what there is to say of a set.
fn component(set: &Entry) -> &'static str {
    if *set.key.kind == kinds::REPLICA_SET { "replicaset-controller" } else { "replication-controller" }
}

/// Words why a pod could not be made or deleted.
pub fn refused(set: &Entry, change: &Change, why: &str) -> Option<Note> {
    pod::refused(set, component(set), change, why)
}

/// Tells the pods that count from those that are lost, and plans another look for when the next one will be.
fn tell_lost(plan: &mut Plan, nodes: &mut Nodes<'_>, pods: Vec<Arc<Entry>>) -> (Vec<Replica>, Vec<Replica>) {
    let (mut live, mut lost) = (Vec::new(), Vec::new());
    for entry in pods {
        let left = nodes.until_lost(&entry);
        let replica = Replica { pod: entry.typed().unwrap_or_default(), entry };
        match left {
            Some(Duration::ZERO) => lost.push(replica),
            Some(left) => {
                plan.look_again(left);
                live.push(replica);
            }
            None => live.push(replica),
        }
    }
    (live, lost)
}
