//! Server-side apply and field ownership (`metadata.managedFields`), following upstream's model.
//!
//! Every client write is tracked: the field manager that changes a field owns it. An apply request states a manager's
//! full intent. The manager owns the fields that it lists, and fields that it listed before but now omits are removed
//! unless another manager also owns them. Changing a field that another manager owns is a conflict, unless the value is
//! the same or the apply is forced.
//!
//! Writes by the cluster's own controllers and kubelets are not tracked. This keeps pods small, and means that clients
//! never conflict with them.

mod apply;
mod element;
mod entries;
mod merge;
mod set;
#[cfg(test)]
mod tests;
mod topology;
mod walk;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::custom::Schema;
use super::kinds::{self, Subresource};
use super::{Key, Kind};
use element::Element;
use entries::{Manager, Managers, Operation};
use set::FieldSet;
use topology::Topology;
use walk::Comparison;

pub use apply::{Applied, ApplyError, FieldConflict, KUBECTL, LAST_APPLIED, apply};

/// The field manager and time of a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteInfo<'a> {
    /// Name of the field manager; may be empty.
    pub manager: &'a str,
    /// The subresource being written; empty for the object itself.
    pub subresource: &'a str,
    /// Time of the write.
    pub now: Timestamp,
}

/// Updates the managed fields of `new`, which replaces `live`, for a non-apply write. `live` is `None` on creation.
/// `schema` is set for custom kinds.
///
/// As upstream, an existing object without managed fields stays untracked until its first apply. Otherwise the first
/// updater would appear to own the field it changed, and the other fields would have no owner.
pub fn track_update(
    kind: &'static Kind,
    schema: Option<&Schema>,
    live: Option<&Value>,
    new: &mut Value,
    info: &WriteInfo<'_>,
) {
    // Events and pods are numerous, short-lived and rarely applied, and managed fields would grow a pod by half. A pod
    // is tracked from its first apply.
    if *kind == kinds::EVENT || (*kind == kinds::POD && live.is_none()) {
        return;
    }
    let given = Managers::of(new).or_else(|_| Managers::of(live.unwrap_or(&Value::Null)));
    let mut managers = given.unwrap_or_default();
    if live.is_some() && managers.is_empty() {
        set_managed_fields(new, None);
        return;
    }
    let empty = json!({});
    let changes = Comparison::of(Topology::root(kind, schema), live.unwrap_or(&empty), new);
    let written = changes.written();
    let api_version = kind.api_version();
    let me = Manager::new(Operation::Update, info.manager, &api_version, info.subresource);
    managers.take_ownership(&me, &written.clone().union(&changes.removed));
    let before = managers.get(&me).map(|owned| owned.fields.difference(&changes.removed)).unwrap_or_default();
    let mine = before.union(&ownable(kind, info.subresource, &written));
    managers.set(&me, &api_version, mine, !changes.is_same(), info.now);
    set_managed_fields(new, managers.into_json());
}

/// Sets or removes an object's `managedFields`.
fn set_managed_fields(object: &mut Value, managed: Option<Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    match managed {
        Some(managed) => metadata.insert("managedFields".into(), managed),
        None => metadata.remove("managedFields"),
    };
}

/// Returns the subset of `fields` that a write to `subresource` can own. It excludes the object's identity, server-set
/// metadata, and the parts that the subresource does not write.
fn ownable(kind: &Kind, subresource: &str, fields: &FieldSet) -> FieldSet {
    const SERVER_FIELDS: [&str; 9] = [
        "name",
        "namespace",
        "creationTimestamp",
        "selfLink",
        "uid",
        "generation",
        "managedFields",
        "resourceVersion",
        "deletionTimestamp",
    ];
    let field = |name: &str| Element::Field(name.to_owned());
    let mut server_fields = FieldSet::default();
    for name in ["apiVersion", "kind", "metadata"] {
        server_fields.insert(&[field(name)]);
    }
    for name in SERVER_FIELDS {
        server_fields.insert(&[field("metadata"), field(name)]);
    }
    let mut unwritten = FieldSet::default();
    if subresource == "status" {
        unwritten.insert(&[field("metadata")]);
        unwritten.insert(&[field("spec")]);
    } else if kind.has(Subresource::Status) {
        unwritten.insert(&[field("status")]);
    }
    fields.without(&unwritten).difference(&server_fields)
}

/// Formats an object as apply errors do: `shop/web; apps/v1, Kind=Deployment`.
pub fn describe(key: &Key) -> String {
    let prefix = if key.namespace.is_empty() { String::new() } else { format!("{}/", key.namespace) };
    format!("{prefix}{}; {}, Kind={}", key.name, key.kind.api_version(), key.kind.kind)
}
