//! Namespace controller: deletes the contents of a terminating namespace, then removes it.

use std::sync::Arc;

use serde_json::json;

use skein_base::time::Now;
use skein_object::Key;
use skein_object::kinds::{EVENT, NAMESPACE};
use skein_object::write::FINALIZED;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::{MAX_DEPENDENTS_PER_PLAN, Plan, edit, is_projection};

/// Reconciles the namespace at `key`. If it is terminating, its contents are deleted as by a user, respecting grace
/// periods and finalizers. It is removed once it is empty and has no finalizers.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let mut plan = Plan::default();
    update_phase(&mut plan, entry);
    if !entry.terminating {
        return plan;
    }
    // A namespace that the user has finalized does not wait for stuck finalizers. Remaining objects are removed with
    // it.
    let waits = entry.value()["metadata"]["annotations"][FINALIZED].is_null();
    let mut empty = true;
    for object in contents(view, &key.name) {
        empty &= object.terminating && !waits;
        if plan.changes.len() >= MAX_DEPENDENTS_PER_PLAN {
            break;
        }
        if !object.terminating {
            let options = DeleteOptions { when: Precondition::same(object), ..DeleteOptions::default() };
            plan.changes.push(Change::Delete { key: object.key.clone(), options });
        }
    }
    if empty && edit::finalizers(&entry.value()).is_empty() {
        let when = Precondition::same(entry);
        plan.changes = vec![Change::Remove { key: key.clone(), when }];
        let delete = |event: &Arc<Entry>| Change::Delete { key: event.key.clone(), options: DeleteOptions::default() };
        plan.changes.extend(view.list(&EVENT, Some(&key.name)).map(delete));
    }
    plan
}

/// Returns whether a caretaker may make `change`. It may not remove a namespace, which may still have objects on the
/// other side of a partition.
pub fn may_without_leader(_: &Snapshot, change: &Change) -> bool {
    !matches!(change, Change::Remove { .. })
}

/// Updates `status.phase`, which kubectl shows as the namespace's status.
fn update_phase(plan: &mut Plan, entry: &Entry) {
    let phase = if entry.terminating { "Terminating" } else { "Active" };
    if entry.phase.as_deref() != Some(phase) {
        let mut status = json!(edit::map(&entry.value()["status"]));
        status["phase"] = phase.into();
        plan.changes.push(Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) });
    }
}

/// Returns the changed object's namespace if it is terminating and must now delete that object, or has become empty.
pub fn terminating_namespace(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let namespace_key = Key::cluster(&NAMESPACE, &event.key().namespace);
    let is_terminating = view.get(&namespace_key).is_some_and(|namespace| namespace.terminating);
    let has_to_act = || match &event.new {
        Some(object) => !object.terminating,
        None => is_empty(view, &namespace_key.name),
    };
    if is_terminating && has_to_act() { vec![namespace_key] } else { Vec::new() }
}

/// Returns whether nothing blocks the removal of `namespace`.
fn is_empty(view: &Snapshot, namespace: &str) -> bool {
    contents(view, namespace).next().is_none()
}

/// Lists the objects that block the removal of `namespace`. Events are excluded, or a worker could block it forever.
fn contents<'a>(view: &'a Snapshot, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Entry>> {
    let namespaced = view.kinds().filter(|k| k.namespaced && **k != EVENT);
    namespaced.flat_map(move |kind| view.list(kind, Some(namespace))).filter(|e| !is_projection(e))
}
