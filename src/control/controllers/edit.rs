//! Helpers for editing raw objects. Controllers read typed objects but write raw JSON, so that unknown fields are
//! preserved.

use serde_json::{Map, Value, json};

use skein_base::time::Wall;
use skein_object::disruption::Disruption;
use skein_state::store::{Change, Entry, Precondition};

pub use skein_state::storage::update;

/// Returns an annotation.
pub fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object["metadata"]["annotations"].get(name)?.as_str()
}

/// Sets an annotation. Returns whether it changed.
pub fn annotate(object: &mut Value, name: &str, value: &str) -> bool {
    if annotation(object, name) == Some(value) {
        return false;
    }
    let annotations = &mut object["metadata"]["annotations"];
    if !annotations.is_object() {
        *annotations = json!({});
    }
    annotations[name] = value.into();
    true
}

/// Removes an annotation. Returns whether it was present.
pub fn remove_annotation(object: &mut Value, name: &str) -> bool {
    let annotations = object["metadata"]["annotations"].as_object_mut();
    annotations.is_some_and(|a| a.remove(name).is_some())
}

/// Removes a finalizer.
pub fn remove_finalizer(object: &mut Value, name: &str) {
    if let Some(finalizers) = object["metadata"]["finalizers"].as_array_mut() {
        finalizers.retain(|f| f != name);
    }
    drop_if_empty(object, "finalizers");
}

/// Returns whether `object` has the finalizer `name`.
pub fn has_finalizer(object: &Value, name: &str) -> bool {
    object["metadata"]["finalizers"].as_array().is_some_and(|f| f.iter().any(|f| f == name))
}

/// Keeps the owner references that `keep` accepts.
pub fn retain_owners(object: &mut Value, keep: impl Fn(&Value) -> bool) {
    if let Some(owners) = object["metadata"]["ownerReferences"].as_array_mut() {
        owners.retain(keep);
    }
    drop_if_empty(object, "ownerReferences");
}

fn drop_if_empty(object: &mut Value, field: &str) {
    let metadata = object["metadata"].as_object_mut();
    if let Some(metadata) = metadata
        && metadata.get(field).and_then(Value::as_array).is_some_and(Vec::is_empty)
    {
        metadata.remove(field);
    }
}

/// Returns the change that sets the pod's `DisruptionTarget` condition, unless it is already set.
pub fn disrupted(pod: &Entry, why: Disruption, now: Wall) -> Option<Change> {
    let status = why.updated_status(&pod.value(), now)?;
    Some(Change::Status { key: pod.key.clone(), status, when: Precondition::same(pod) })
}

/// Clones `object` as a map. Returns an empty map if it is not a JSON object.
pub fn map(object: &Value) -> Map<String, Value> {
    object.as_object().cloned().unwrap_or_default()
}

/// Lists the finalizers.
pub fn finalizers(object: &Value) -> Vec<&str> {
    object["metadata"]["finalizers"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Removes nulls and empty lists, which carry no meaning. Empty objects are kept, because an empty selector selects
/// everything.
pub fn prune(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.values_mut().for_each(prune);
            map.retain(|_, v| !v.is_null() && v.as_array().is_none_or(|a| !a.is_empty()));
        }
        Value::Array(list) => list.iter_mut().for_each(prune),
        _ => {}
    }
}
