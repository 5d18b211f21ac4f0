//! Garbage collector: Kubernetes' cascading deletion by owner references.
//!
//! - *Background*: the owner is deleted first, then every dependent that has no other owner.
//! - *Foreground*: the owner stays terminating, with the finalizer `foregroundDeletion`, until all dependents with
//!   `blockOwnerDeletion` are gone.
//! - *Orphan*: the owner stays terminating, with the finalizer `orphan`, until no dependent references it.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::Key;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Propagation, Snapshot, WatchEvent};

use super::{MAX_DEPENDENTS_PER_PLAN, Plan, edit, is_projection};

/// Finalizer of an owner that is deleted after its dependents.
const FOREGROUND: &str = "foregroundDeletion";
/// Finalizer of an owner that orphans its dependents.
const ORPHAN: &str = "orphan";

/// Reconciles the object at `key`: as an owner if it is terminating, otherwise as a dependent.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    if is_projection(entry) {
        return Plan::default();
    }
    let object = entry.value();
    let changes = match () {
        () if !entry.terminating => as_dependent(view, entry, object),
        () if edit::has_finalizer(&object, ORPHAN) => orphan_dependents(view, entry, object),
        () if edit::has_finalizer(&object, FOREGROUND) => wait_for_dependents(view, entry, object),
        () => Vec::new(),
    };
    Plan { changes, ..Plan::default() }
}

/// Returns whether a caretaker may make `change`. It may only delete objects whose owners are all known to be deleted,
/// and it removes no finalizers.
pub fn may_without_leader(view: &Snapshot, change: &Change) -> bool {
    let Change::Delete { key, .. } = change else { return false };
    let Some(entry) = view.get(key) else { return false };
    let object = entry.value();
    let owners = object["metadata"]["ownerReferences"].as_array();
    let is_gone =
        |owner: &Value| owner["uid"].as_str().and_then(|uid| uid.parse().ok()).is_some_and(|uid| view.is_gone(uid));
    owners.is_some_and(|owners| owners.iter().all(is_gone))
}

/// Returns whether the garbage collector may have work for `entry`: it has owners or is terminating.
pub fn concerns(entry: &Entry) -> bool {
    !entry.owners.is_empty() || entry.terminating
}

/// Returns the keys that a change affects: the object itself, its dependents, and owners that wait for it.
pub fn relatives(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let (old, new) = (event.old.as_deref(), event.new.as_deref());
    let before = old.map_or(&[][..], |e| &e.owners);
    let after = new.map_or(&[][..], |e| &e.owners);
    let solid = |uid: &Uid| view.by_uid(*uid).is_some_and(|o| !o.terminating);
    let mut keys = Vec::new();
    if let Some(entry) = new
        && (entry.terminating || before != after || !after.iter().all(solid))
    {
        keys.push(entry.key.clone());
    }
    let owners = before.iter().chain(after).filter_map(|uid| view.by_uid(*uid));
    keys.extend(owners.filter(|owner| owner.terminating).map(|owner| owner.key.clone()));
    // Dependents are deleted once the owner is gone, or as soon as it starts foreground deletion.
    let waits = |e: Option<&Entry>| e.is_some_and(is_deleting_dependents);
    if let Some(entry) = new.or(old)
        && (new.is_none() || waits(old) != waits(new))
    {
        keys.extend(view.owned_by(entry.uid).map(|dependant| dependant.key.clone()));
    }
    keys
}

/// Returns whether the object is in foreground deletion.
fn is_deleting_dependents(entry: &Entry) -> bool {
    entry.terminating && edit::has_finalizer(&entry.value(), FOREGROUND)
}

/// Returns whether the owner in `reference` is permanently gone, for a dependent in `namespace`.
///
/// This is the only place that infers deletion from absence. An owner is gone if its tombstone is known, or if no
/// object has its name and the snapshot is complete. A snapshot is complete on a single-node cluster that has lost no
/// records, and on a leader that has led for an hour and knows what a majority holds. Otherwise the owner may have been
/// lost or may not have replicated yet.
///
/// If another object has the name, only the tombstone counts: that object may be an older one from the other side of a
/// partition, or the owner may still be on its way. An owner of an unknown kind, such as a custom kind that this node
/// has not seen, is also gone only once its tombstone is known. A namespaced owner of a cluster-scoped dependent cannot
/// be looked up and is never gone.
fn gone(view: &Snapshot, namespace: &str, reference: &Value) -> bool {
    let text = |field: &str| reference[field].as_str().unwrap_or_default();
    let uid: Option<Uid> = text("uid").parse().ok();
    let Some(kind) = view.kind_of(text("apiVersion"), text("kind")) else {
        return uid.is_some_and(|uid| view.is_gone(uid));
    };
    if kind.namespaced && namespace.is_empty() {
        return false;
    }
    let key = Key::new(kind.stored(), if kind.namespaced { namespace } else { "" }, text("name"));
    match view.get(&key) {
        Some(owner) => uid.is_none_or(|uid| owner.uid != uid && view.is_gone(uid)),
        None => view.is_complete() || uid.is_some_and(|uid| view.is_gone(uid)),
    }
}

/// Returns whether the owner in `reference` was displaced by an older object of the same name.
fn displaced(view: &Snapshot, reference: &Value) -> bool {
    reference["uid"].as_str().and_then(|uid| uid.parse().ok()).is_some_and(|uid| view.is_displaced(uid))
}

/// The state of the owner that a reference points to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnerState {
    Gone,
    /// In foreground deletion, and blocked by this dependent.
    WaitingForDependents,
    /// Displaced by an older object of the same name. Its dependents are kept and can be adopted.
    Displaced,
    Solid,
}

fn owner(view: &Snapshot, namespace: &str, reference: &Value) -> OwnerState {
    if displaced(view, reference) {
        return OwnerState::Displaced;
    }
    if gone(view, namespace, reference) {
        return OwnerState::Gone;
    }
    let owner = reference["uid"].as_str().and_then(|u| u.parse().ok()).and_then(|uid| view.by_uid(uid));
    let blocks = reference["blockOwnerDeletion"] == true;
    if blocks && owner.is_some_and(|o| is_deleting_dependents(o)) {
        OwnerState::WaitingForDependents
    } else {
        OwnerState::Solid
    }
}

/// Deletes an object that has no live owner. If it has one, removes its references to the other owners instead, which
/// would otherwise wait for it forever.
fn as_dependent(view: &Snapshot, entry: &Arc<Entry>, mut object: Value) -> Vec<Change> {
    let references = object["metadata"]["ownerReferences"].as_array();
    let owners: Vec<OwnerState> =
        references.into_iter().flatten().map(|r| owner(view, &entry.key.namespace, r)).collect();
    if owners.iter().all(|o| *o == OwnerState::Solid) {
        return Vec::new();
    }
    if owners.contains(&OwnerState::Displaced) {
        edit::retain_owners(&mut object, |r| {
            matches!(owner(view, &entry.key.namespace, r), OwnerState::Solid | OwnerState::WaitingForDependents)
        });
        return vec![edit::update(entry, object)];
    }
    if owners.contains(&OwnerState::Solid) {
        edit::retain_owners(&mut object, |r| owner(view, &entry.key.namespace, r) == OwnerState::Solid);
        return vec![edit::update(entry, object)];
    }
    let mut dependants = view.owned_by(entry.uid).filter(|d| !is_projection(d)).peekable();
    if owners.contains(&OwnerState::WaitingForDependents) && dependants.peek().is_some() {
        let cycle = dependants.any(|d| is_deleting_dependents(d));
        return foreground(entry, object, cycle);
    }
    let propagation = match () {
        () if edit::has_finalizer(&object, ORPHAN) => Propagation::Orphan,
        () if edit::has_finalizer(&object, FOREGROUND) => Propagation::Foreground,
        () => Propagation::Background,
    };
    vec![delete(entry, propagation)]
}

/// Deletes an object in the foreground. In an ownership cycle it also clears `blockOwnerDeletion`, to avoid a deadlock.
fn foreground(entry: &Entry, mut object: Value, cycle: bool) -> Vec<Change> {
    let mut changes = Vec::new();
    if cycle {
        let references = object["metadata"]["ownerReferences"].as_array_mut();
        for reference in references.into_iter().flatten() {
            reference["blockOwnerDeletion"] = false.into();
        }
        changes.push(edit::update(entry, object));
    }
    changes.push(delete(entry, Propagation::Foreground));
    changes
}

fn delete(entry: &Entry, propagation: Propagation) -> Change {
    let when = Precondition::same(entry);
    let options = DeleteOptions { when, grace_seconds: None, propagation: Some(propagation) };
    Change::Delete { key: entry.key.clone(), options }
}

/// Removes the finalizer once no dependent blocks the deletion. The dependents are deleted by their own reconciles.
fn wait_for_dependents(view: &Snapshot, entry: &Entry, mut object: Value) -> Vec<Change> {
    let uid = entry.uid.to_string();
    let blocks = |dependant: &Value| {
        let references = dependant["metadata"]["ownerReferences"].as_array();
        references.into_iter().flatten().any(|r| r["uid"] == uid.as_str() && r["blockOwnerDeletion"] == true)
    };
    if view.owned_by(entry.uid).any(|d| !is_projection(d) && blocks(&d.value())) {
        return Vec::new();
    }
    edit::remove_finalizer(&mut object, FOREGROUND);
    vec![edit::update(entry, object)]
}

/// Removes the owner's reference from its dependents, then the finalizer once the snapshot shows none left.
fn orphan_dependents(view: &Snapshot, entry: &Entry, mut object: Value) -> Vec<Change> {
    let uid = entry.uid.to_string();
    let dependants = view.owned_by(entry.uid).filter(|d| !is_projection(d)).take(MAX_DEPENDENTS_PER_PLAN);
    let changes: Vec<Change> = dependants
        .map(|dependant| {
            let mut object = dependant.value();
            edit::retain_owners(&mut object, |r| r["uid"] != uid.as_str());
            edit::update(dependant, object)
        })
        .collect();
    if !changes.is_empty() {
        return changes;
    }
    edit::remove_finalizer(&mut object, ORPHAN);
    vec![edit::update(entry, object)]
}
