//! Claims and volumes: what a view says of them, for controllers, scheduler and kubelet alike, and what a node has to do on its disk.
//!
//! ```text
//! claim + pod on a node -> deed (a majority decides) -> that node makes folder and volume -> bound -> mounted
//! ```
//!
//! Invariants:
//! * *One claim a volume, one home at a time*: both stand in its [`Deed`], which two leaders cannot write differently.
//! * *The disk is the lock*: a node that the deed names as home needs nobody's leave to run the volume's pods.
//! * *Who has the data writes the deed*: the leader only asks for a move. The home gives the volume away after its last round; in a
//!   promotion a node takes it, and only if its copy is whole.
//! * *Nothing is concluded from an absence*: data is deleted on a tombstone, never because an object has not come here.

pub mod chores;
pub mod class;
pub mod copies;
pub mod damage;
pub mod disk;
pub mod drivers;
pub mod snapshots;

mod claim;
mod deed;
mod volume;

use std::sync::Arc;

use serde_json::{Value, json};

use skein_object::{Key, Kind, Quantity, Selector, kinds};

use crate::store::{Change, DeleteOptions, Entry, Precondition, Snapshot, WatchEvent};

pub use claim::{CLAIM_PROTECTION, Claim, PROMOTE, Source};
pub use deed::{Deed, HOME, Sort};
pub use volume::{VOLUME_PROTECTION, Volume};

/// Gives a claim or a volume its protection, and a claim that names no class the default one.
pub fn admit(view: &Snapshot, kind: &Kind, object: &mut Value) {
    if *kind == kinds::PERSISTENT_VOLUME {
        protect(object, VOLUME_PROTECTION);
    } else if *kind == kinds::PERSISTENT_VOLUME_CLAIM {
        protect(object, CLAIM_PROTECTION);
        // One that names its volume is of that volume's class, which for most that are written by hand is none.
        if class::named_by(object).is_none()
            && text(&object["spec"]["volumeName"]).is_empty()
            && let Some(default) = class::default(view)
        {
            object["spec"]["storageClassName"] = default.into();
        }
    }
}

/// Gives an object a finalizer.
pub fn protect(object: &mut Value, finalizer: &str) {
    match &mut object["metadata"]["finalizers"] {
        Value::Array(all) if all.iter().any(|known| known == finalizer) => {}
        Value::Array(all) => all.push(finalizer.into()),
        none => *none = json!([finalizer]),
    }
}

/// Tells whether a change may alter where a volume is, or whether it can be mounted.
pub fn concerns(event: &WatchEvent) -> bool {
    let kind = event.key().kind;
    *kind == kinds::PERSISTENT_VOLUME
        || *kind == kinds::PERSISTENT_VOLUME_CLAIM && !copies::is_routine(event)
        || [kinds::STORAGE_CLASS.group, snapshots::GROUP].contains(&kind.group)
        || Deed::is_at(event.key())
}

/// Returns the change that makes `entry` look like `object`, unless somebody changes it first.
pub fn update(entry: &Entry, object: Value) -> Change {
    Change::Update { key: entry.key.clone(), object, when: Precondition::unchanged(entry) }
}

/// The same for its status, of which others write parts.
pub fn report(entry: &Entry, status: Value) -> Change {
    Change::Status { key: entry.key.clone(), status, when: Precondition::unchanged(entry) }
}

/// The same for its deletion.
pub fn delete(entry: &Entry) -> Change {
    let options = DeleteOptions { when: Precondition::unchanged(entry), ..DeleteOptions::default() };
    Change::Delete { key: entry.key.clone(), options }
}

/// Returns the change that makes an object.
pub fn create(key: Key, mut object: Value) -> Change {
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"]["name"] = key.name.clone().into();
    if key.kind.namespaced {
        object["metadata"]["namespace"] = key.namespace.clone().into();
    }
    Change::Create { key, object }
}

/// Reads a text; empty if there is none.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Reads a list; empty if there is none.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Reads a quantity of bytes; 0 if there is none.
pub fn bytes(value: &Value) -> i64 {
    Quantity::of(value).map_or(0, Quantity::value)
}

fn labelled<'a>(view: &'a Snapshot, kind: &'static Kind, label: &str, value: &str) -> Vec<&'a Arc<Entry>> {
    view.selected(kind, None, &Selector::of_labels([(label, value)]))
}

/// Tells whether the object of a uid is known to have been deleted by somebody.
fn is_deleted(view: &Snapshot, uid: &Value) -> bool {
    text(uid).parse().is_ok_and(|uid| view.is_gone(uid) && !view.is_displaced(uid))
}
