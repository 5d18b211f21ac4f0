//! Empties a namespace that is being deleted, and lets go of it when nothing is left.

use std::sync::Arc;

use serde_json::json;

use skein_base::time::Now;
use skein_object::Key;
use skein_object::kinds::{EVENT, NAMESPACE};
use skein_object::write::FINALIZED;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::{BURST, Plan, computed, edit};

/// Brings a terminating namespace closer to its end: what is in it is deleted as a user would (pods with their
/// grace, finalizers respected), and once it is empty, and nobody holds it by a finalizer, it is removed.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let mut plan = Plan::default();
    show_phase(&mut plan, entry);
    if !entry.terminating {
        return plan;
    }
    // Who has said so does not wait for finalizers that nobody takes away; what is left goes with its namespace.
    let waits = entry.value()["metadata"]["annotations"][FINALIZED].is_null();
    let mut empty = true;
    for object in contents(view, &key.name) {
        empty &= object.terminating && !waits;
        if plan.changes.len() >= BURST {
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

/// Tells whether a caretaker may make a change: what is in a namespace may still be on other sides, so it does not end one.
pub fn may_without_leader(_: &Snapshot, change: &Change) -> bool {
    !matches!(change, Change::Remove { .. })
}

/// `status.phase` is what kubectl shows as the namespace's status.
fn show_phase(plan: &mut Plan, entry: &Entry) {
    let phase = if entry.terminating { "Terminating" } else { "Active" };
    if entry.phase.as_deref() != Some(phase) {
        let mut status = json!(edit::map(&entry.value()["status"]));
        status["phase"] = phase.into();
        plan.changes.push(Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) });
    }
}

/// Names the namespace of what has changed, if it is being deleted: it has to end what is there, and goes with the last of it.
pub fn home_of(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let home = Key::cluster(&NAMESPACE, &event.key().namespace);
    let is_ending = view.get(&home).is_some_and(|namespace| namespace.terminating);
    let has_to_act = || match &event.new {
        Some(object) => !object.terminating,
        None => is_empty(view, &home.name),
    };
    if is_ending && has_to_act() { vec![home] } else { Vec::new() }
}

/// Tells whether nothing keeps a namespace from going.
fn is_empty(view: &Snapshot, namespace: &str) -> bool {
    contents(view, namespace).next().is_none()
}

/// Lists what keeps a namespace from going. Events do not, or a worker could keep it for ever.
fn contents<'a>(view: &'a Snapshot, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Entry>> {
    let namespaced = view.kinds().filter(|k| k.namespaced && **k != EVENT);
    namespaced.flat_map(move |kind| view.list(kind, Some(namespace))).filter(|e| !computed(e))
}
