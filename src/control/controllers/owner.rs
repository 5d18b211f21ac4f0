//! Owner references, adoption and release (upstream's `ControllerRefManager`).

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use skein_object::{Kind, Selector};
use skein_state::store::{Change, Entry, Snapshot};

use super::{MAX_DEPENDENTS_PER_PLAN, edit};

/// Parses a controller's selector. Returns `None` if it is invalid or selects everything: validation rejects both, and
/// a controller that deletes surplus objects must not act on such a mistake.
pub fn selector(selector: &LabelSelector) -> Option<Selector> {
    Selector::of_typed(selector).ok().filter(|s| !s.is_everything())
}

/// Builds a controller owner reference to `owner`.
pub fn reference(owner: &Entry) -> Value {
    json!({
        "apiVersion": owner.key.kind.api_version(),
        "kind": owner.key.kind.kind,
        "name": owner.key.name,
        "uid": owner.uid,
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

/// The objects of one kind that an owner controls, and the changes needed to claim them.
#[derive(Debug, Default)]
pub struct Claimed {
    /// The controlled objects, including those being adopted.
    pub objects: Vec<Arc<Entry>>,
    /// Adoptions and releases, at most [`MAX_DEPENDENTS_PER_PLAN`]. An object whose adoption is deferred is already in `objects`.
    pub changes: Vec<Change>,
}

impl Claimed {
    fn change(&mut self, change: Change) {
        if self.changes.len() < MAX_DEPENDENTS_PER_PLAN {
            self.changes.push(change);
        }
    }
}

/// Claims the objects of `kind` in the owner's namespace. Controlled objects that no longer match `selector` are
/// released, and matching orphans are adopted. A terminating owner adopts and releases nothing, and a terminating
/// orphan is not adopted.
pub fn claim(
    view: &Snapshot,
    owner: &Entry,
    selector: &Selector,
    kind: &'static Kind,
    wanted: impl Fn(&Entry) -> bool,
) -> Claimed {
    let mut claimed = Claimed::default();
    for object in view.controlled_by(owner.uid, kind).filter(|e| wanted(e)) {
        if selector.matches(&object.labels) {
            claimed.objects.push(Arc::clone(object));
        } else if !owner.terminating {
            claimed.change(release(object, owner));
        }
    }
    if owner.terminating {
        return claimed;
    }
    // An orphan has no controller, or one that was displaced by an older object of the same name.
    let is_orphan = |e: &Entry| e.controller.is_none_or(|uid| view.is_displaced(uid));
    for object in view.selected(kind, Some(&owner.key.namespace), selector) {
        if is_orphan(object) && !object.terminating && wanted(object) {
            claimed.change(adopt(view, object, owner));
            claimed.objects.push(Arc::clone(object));
        }
    }
    claimed
}

fn adopt(view: &Snapshot, object: &Entry, owner: &Entry) -> Change {
    let mut value = object.value();
    let uid = owner.uid.to_string();
    let is_displaced = |o: &Value| o["uid"].as_str().and_then(|o| o.parse().ok()).is_some_and(|o| view.is_displaced(o));
    edit::retain_owners(&mut value, |o| o["uid"] != uid.as_str() && !is_displaced(o));
    let owners = &mut value["metadata"]["ownerReferences"];
    match owners.as_array_mut() {
        Some(owners) => owners.push(reference(owner)),
        None => *owners = json!([reference(owner)]),
    }
    edit::update(object, value)
}

fn release(object: &Entry, owner: &Entry) -> Change {
    let mut value = object.value();
    let uid = owner.uid.to_string();
    edit::retain_owners(&mut value, |o| o["uid"] != uid.as_str());
    edit::update(object, value)
}
