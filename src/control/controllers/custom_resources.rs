//! Looks after CustomResourceDefinitions: whose names are taken, and that their objects go before them.

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::custom::{self, CLEANUP, Catalog, Definition};
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

use super::{BURST, Plan, edit};

/// Brings a definition's status up to what holds, or one that is being deleted closer to its end.
///
/// Whose names a definition has follows from all definitions, on each node alike; this only tells it. So a definition is
/// served at once, whether anybody leads or not.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key) else { return Plan::default() };
    let changes = if entry.terminating { clean_up(view, entry, now) } else { tell_status(view, entry, now) };
    Plan { changes, ..Plan::default() }
}

/// Tells whether a caretaker may make a change: a definition is let go of once everybody's objects are known to be gone.
pub fn may_without_leader(_: &Snapshot, change: &Change) -> bool {
    !matches!(change, Change::Update { .. })
}

/// Names the definitions that may have got names which another one has given up.
pub fn rivals(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let names = |entry: &Entry| {
        let heading = Definition::heading(&entry.json)?;
        Some((heading.resource_names().map(str::to_owned).collect::<Vec<_>>(), heading.kind, heading.list_kind))
    };
    let kept = |before: &Entry| event.new.as_ref().is_some_and(|after| names(before) == names(after));
    match &event.old {
        Some(before) if !kept(before) => neighbours(view, &before.key).map(|entry| entry.key.clone()).collect(),
        _ => Vec::new(),
    }
}

/// Names the definition of an object that has changed, if it is being deleted and waits for its objects to go.
pub fn definition_above(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let definition = Some(event.key().kind).filter(|kind| kind.is_custom()).map(definition_of);
    definition.filter(|key| view.get(key).is_some_and(|d| d.terminating)).into_iter().collect()
}

/// Returns the definition of a user's kind.
fn definition_of(kind: &Kind) -> Key {
    Key::cluster(&kinds::CUSTOM_RESOURCE_DEFINITION, format!("{}.{}", kind.plural, kind.group))
}

/// Lists the definitions of a group, that of `key` among them.
fn neighbours<'a>(view: &'a Snapshot, key: &Key) -> impl Iterator<Item = &'a std::sync::Arc<Entry>> {
    let group = key.name.split_once('.').map_or("", |(_, group)| group).to_owned();
    let all = view.list(&kinds::CUSTOM_RESOURCE_DEFINITION, None);
    all.filter(move |entry| entry.key.name.split_once('.').is_some_and(|(_, g)| g == group))
}

fn tell_status(view: &Snapshot, entry: &Entry, now: Now) -> Vec<Change> {
    let headings = neighbours(view, &entry.key).filter_map(|e| Definition::heading(&e.json)).map(std::sync::Arc::new);
    let catalog = Catalog::of(headings);
    let Some(own) = Definition::heading(&entry.json) else { return Vec::new() };
    let object = entry.value();
    let wanted = custom::status(&object["spec"], &catalog.taken(&own), &now.wall.to_string());
    let mut status = json!(edit::map(&object["status"]));
    let mut differs = status["acceptedNames"] != wanted["acceptedNames"];
    status["acceptedNames"] = wanted["acceptedNames"].clone();
    for condition in wanted["conditions"].as_array().into_iter().flatten() {
        differs |= set_condition(&mut status, condition);
    }
    if !differs {
        return Vec::new();
    }
    vec![Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) }]
}

/// Puts a condition in a status, and tells whether it says something new.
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

/// Deletes the objects of a definition that is being deleted, and lets go of it once there are none.
fn clean_up(view: &Snapshot, entry: &Entry, now: Now) -> Vec<Change> {
    let mut object = entry.value();
    if !edit::has_finalizer(&object, CLEANUP) {
        return Vec::new();
    }
    let is_its = |kind: &&'static Kind| kind.is_custom() && definition_of(kind) == entry.key;
    let mut left = view.kinds().find(is_its).into_iter().flat_map(|kind| view.list(kind, None)).peekable();
    if left.peek().is_none() {
        edit::unfinalize(&mut object, CLEANUP);
        return vec![edit::update(entry, object)];
    }
    let mut changes = Vec::new();
    let mut status = json!(edit::map(&object["status"]));
    let terminating = json!({"type": "Terminating", "status": "True", "reason": "InstanceDeletionInProgress",
        "message": "CustomResource deletion is in progress", "lastTransitionTime": now.wall.to_string()});
    if set_condition(&mut status, &terminating) {
        changes.push(Change::Status { key: entry.key.clone(), status, when: Precondition::same(entry) });
    }
    for object in left.filter(|object| !object.terminating).take(BURST) {
        let options = DeleteOptions { when: Precondition::same(object), ..DeleteOptions::default() };
        changes.push(Change::Delete { key: object.key.clone(), options });
    }
    changes
}
