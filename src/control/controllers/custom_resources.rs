//! CustomResourceDefinition controller: reports name conflicts, and deletes custom resources before their CRD.

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::custom::{self, Approval, CLEANUP, Catalog, Definition};
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::{MAX_DEPENDENTS_PER_PLAN, Plan, edit};

/// Updates the status of the CRD at `key`, or finalizes it if it is terminating.
///
/// Every node derives the accepted names from the set of all CRDs, and the status only reports the result. A CRD is
/// therefore served immediately, with or without a leader.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let changes = if entry.terminating { clean_up(view, entry, now) } else { update_status(view, entry, now) };
    Plan { changes, ..Plan::default() }
}

/// Returns whether a caretaker may make `change`. It may not remove the finalizer, which requires knowing that the
/// custom resources are gone on all nodes.
pub fn may_without_leader(_: &Snapshot, change: &Change) -> bool {
    !matches!(change, Change::Update { .. })
}

/// Returns the CRDs that may have acquired names that another CRD has released.
pub fn name_conflicts(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let names = |entry: &Entry| {
        let definition = Definition::names_only(&entry.json.get())?;
        Some((
            definition.resource_names().map(str::to_owned).collect::<Vec<_>>(),
            definition.kind,
            definition.list_kind,
        ))
    };
    let same_names = |before: &Entry| event.new.as_ref().is_some_and(|after| names(before) == names(after));
    match &event.old {
        Some(before) if !same_names(before) => {
            crds_in_group(view, &before.key).map(|entry| entry.key.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the CRD of a changed custom resource, if that CRD is terminating and waits for its resources to be deleted.
pub fn terminating_crd(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let definition = Some(event.key().kind).filter(|kind| kind.is_custom()).map(definition_of);
    definition.filter(|key| view.get(key).is_some_and(|d| d.terminating)).into_iter().collect()
}

/// Returns the key of the CRD that defines `kind`.
fn definition_of(kind: &Kind) -> Key {
    Key::cluster(&kinds::CUSTOM_RESOURCE_DEFINITION, format!("{}.{}", kind.plural, kind.group))
}

/// Lists the CRDs in the same API group as `key`, including `key` itself.
fn crds_in_group<'a>(view: &'a Snapshot, key: &Key) -> impl Iterator<Item = &'a std::sync::Arc<Entry>> {
    let group = key.name.split_once('.').map_or("", |(_, group)| group).to_owned();
    let all = view.list(&kinds::CUSTOM_RESOURCE_DEFINITION, None);
    all.filter(move |entry| entry.key.name.split_once('.').is_some_and(|(_, g)| g == group))
}

fn update_status(view: &Snapshot, entry: &Entry, now: Now) -> Vec<Change> {
    let definitions = crds_in_group(view, &entry.key).filter_map(|other| {
        let names = Definition::names_only(&other.json.get())?;
        Some(std::sync::Arc::new(Definition { created_micros: other.created_micros, ..names }))
    });
    let catalog = Catalog::of(definitions);
    let Some(own) = Definition::names_only(&entry.json.get()) else { return Vec::new() };
    let object = entry.value();
    let wanted = custom::status(&object["spec"], &catalog.name_conflicts(&own), &now.wall.to_string());
    let mut status = json!(edit::map(&object["status"]));
    let mut differs = status["acceptedNames"] != wanted["acceptedNames"];
    status["acceptedNames"] = wanted["acceptedNames"].clone();
    let approval = Approval::of(&object).map(|approval| approval.condition(&now.wall.to_string()));
    for condition in wanted["conditions"].as_array().into_iter().flatten().chain(&approval) {
        differs |= set_condition(&mut status, condition);
    }
    if !differs {
        return Vec::new();
    }
    vec![Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) }]
}

/// Sets a condition in `status`. Returns whether it is new or its status or reason changed.
fn set_condition(status: &mut Value, condition: &Value) -> bool {
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    let Some(all) = status["conditions"].as_array_mut() else { return false };
    match all.iter_mut().find(|c| c["type"] == condition["type"]) {
        Some(c) if (&c["status"], &c["reason"]) == (&condition["status"], &condition["reason"]) => false,
        Some(c) => {
            *c = condition.clone();
            true
        }
        None => {
            all.push(condition.clone());
            true
        }
    }
}

/// Deletes the custom resources of a terminating CRD, and removes its finalizer once none are left.
fn clean_up(view: &Snapshot, entry: &Entry, now: Now) -> Vec<Change> {
    let mut object = entry.value();
    if !edit::has_finalizer(&object, CLEANUP) {
        return Vec::new();
    }
    let belongs_to_crd = |kind: &&'static Kind| kind.is_custom() && definition_of(kind) == entry.key;
    let mut left = view.kinds().find(belongs_to_crd).into_iter().flat_map(|kind| view.list(kind, None)).peekable();
    if left.peek().is_none() {
        edit::remove_finalizer(&mut object, CLEANUP);
        return vec![edit::update(entry, object)];
    }
    let mut changes = Vec::new();
    let mut status = json!(edit::map(&object["status"]));
    let terminating = json!({"type": "Terminating", "status": "True", "reason": "InstanceDeletionInProgress",
        "message": "CustomResource deletion is in progress", "lastTransitionTime": now.wall.to_string()});
    if set_condition(&mut status, &terminating) {
        changes.push(Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) });
    }
    for object in left.filter(|object| !object.terminating).take(MAX_DEPENDENTS_PER_PLAN) {
        let options = DeleteOptions { when: Precondition::same(object), ..DeleteOptions::default() };
        changes.push(Change::Delete { key: object.key.clone(), options });
    }
    changes
}
