//! Deterministic repair of merged objects. The result is a pure function of the document, so it is the same on every
//! node.
//!
//! Edits that are each valid can merge into an invalid object, such as a volume with two sources, or a deleted
//! container of which only one edited field remains. Repair removes what validation rejects, one field or list element
//! at a time in the order of the errors, and fills the gaps with defaults. If that fails, it falls back to the last
//! valid state: the branch that was written last. A document that is not forked was validated by its author and is left
//! alone.
//!
//! Repair has its own frozen [`rules`] and [`defaults`], so that the result is also the same in every build.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use skein_object::defaults::frozen as defaults;
use skein_object::validation::{Cause, CauseReason, frozen as rules};
use skein_object::{Key, kinds};

use crate::store::class;
use crate::store::document::{Document, Hash, Leaf, Leaves, Segment, Shape, flatten, inflate, parse, ranked};
use crate::store::parts::intent_of;
use crate::store::secrets::ENCRYPTED_FIELD;

/// Maximum number of repair rounds before falling back to a single branch.
const MAX_ROUNDS: usize = 32;

/// An object's intent after merge and repair.
#[derive(Clone, Debug)]
pub struct Repaired {
    /// The object without its server-managed fields.
    pub intent: Value,
    /// Paths of the document's leaves that are not part of the repaired object.
    pub dropped: BTreeSet<String>,
    /// The head of the branch that was used as a fallback, or `None` if the merged object is used.
    pub fallback: Option<Hash>,
}

/// Builds an object's intent from its document, repairing it if necessary.
pub fn materialize(shape: Shape, key: &Key, document: &Document) -> Repaired {
    let merged = inflate(shape, document.leaves());
    // Skip encrypted Secrets: not every node can decrypt them, and all nodes must get the same result.
    let is_encrypted = || *key.kind == kinds::SECRET && merged.get(ENCRYPTED_FIELD).is_some();
    if !document.is_forked() || class::has_decided_spec(key.kind) || is_encrypted() {
        return Repaired { intent: merged, dropped: BTreeSet::new(), fallback: None };
    }
    if let Some(intent) = repaired(key, merged.clone()) {
        let dropped = dropped_leaves(shape, &ranked::resolve(document.leaves()), &intent);
        return Repaired { intent, dropped, fallback: None };
    }
    let valid =
        |branch: crate::store::document::Branch| Some((branch.head, repaired(key, inflate(shape, &branch.leaves))?));
    match document.loaded().branches().into_iter().find_map(valid) {
        Some((head, intent)) => Repaired { intent, dropped: BTreeSet::new(), fallback: Some(head) },
        // No branch is valid either, so keep the merged object.
        None => Repaired { intent: merged, dropped: BTreeSet::new(), fallback: None },
    }
}

/// Removes invalid fields until the object passes validation. Returns `None` if it never does.
fn repaired(key: &Key, intent: Value) -> Option<Value> {
    let mut intent = intent;
    for _ in 0..MAX_ROUNDS {
        let mut object = with_identity(key, intent);
        defaults::apply(key.kind, &mut object);
        let causes = rules::on_stored(key.kind, &object);
        if causes.is_empty() {
            return Some(Value::Object(intent_of(key.kind, object)));
        }
        if !causes.iter().any(|cause| remove_invalid(&mut object, cause)) {
            return None;
        }
        intent = Value::Object(intent_of(key.kind, object));
    }
    None
}

/// Adds the type and name fields that validation needs.
fn with_identity(key: &Key, intent: Value) -> Value {
    let mut object = intent;
    if !object["metadata"].is_object() {
        object["metadata"] = Value::Object(Map::new());
    }
    // A custom object may record the version in which it is stored.
    if !key.kind.is_custom() || !object["apiVersion"].is_string() {
        object["apiVersion"] = key.kind.api_version().into();
    }
    object["kind"] = key.kind.kind.into();
    object["metadata"]["name"] = key.name.clone().into();
    if key.kind.namespaced {
        object["metadata"]["namespace"] = key.namespace.clone().into();
    }
    object
}

/// Removes the field named by `cause`. For a missing, dangling or duplicate value, removes the enclosing list element.
fn remove_invalid(object: &mut Value, cause: &Cause) -> bool {
    let steps = steps(&cause.field);
    let whole = matches!(
        cause.reason,
        CauseReason::FieldValueRequired | CauseReason::FieldValueNotFound | CauseReason::FieldValueDuplicate
    );
    (!whole && remove(object, &steps))
        || innermost_element(object, &steps).is_some_and(|element| remove(object, element))
        || (cause.reason == CauseReason::FieldValueNotFound && remove(object, &steps))
}

/// Splits a field path such as `spec.containers[0].image` or `data[a.b]` into segments.
fn steps(field: &str) -> Vec<&str> {
    let mut steps = Vec::new();
    let mut rest = field;
    while !rest.is_empty() {
        let (step, after) = match rest.strip_prefix('[') {
            Some(inner) => inner.split_once(']').unwrap_or((inner, "")),
            None => rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len())),
        };
        steps.push(step);
        rest = after.strip_prefix('.').unwrap_or(after);
    }
    steps
}

/// Returns the path of the innermost list element that contains a field.
fn innermost_element<'a>(object: &Value, steps: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let mut here = object;
    let mut found = None;
    for (depth, step) in steps.iter().enumerate() {
        if here.is_array() {
            found = Some(&steps[..=depth]);
        }
        here = match child(here, step) {
            Some(child) => child,
            None => break,
        };
    }
    found
}

fn child<'a>(value: &'a Value, step: &str) -> Option<&'a Value> {
    match value {
        Value::Object(map) => map.get(step),
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        _ => None,
    }
}

fn remove(value: &mut Value, steps: &[&str]) -> bool {
    let [step, rest @ ..] = steps else { return false };
    match value {
        Value::Object(map) if rest.is_empty() => map.remove(*step).is_some(),
        Value::Object(map) => map.get_mut(*step).is_some_and(|child| remove(child, rest)),
        Value::Array(items) => {
            let Some(at) = step.parse::<usize>().ok().filter(|at| *at < items.len()) else { return false };
            if rest.is_empty() {
                items.remove(at);
                return true;
            }
            remove(&mut items[at], rest)
        }
        _ => false,
    }
}

/// Lists the leaves with content that are missing from `intent`, such as the remains of a deleted element or leaves
/// below an atomic list.
fn dropped_leaves(shape: Shape, leaves: &Leaves, intent: &Value) -> BTreeSet<String> {
    let kept = flatten(shape, intent);
    let has_content = |path: &str, leaf: &Leaf| {
        let weak = matches!(leaf, Leaf::Json(json) if **json == *b"[]" || **json == *b"{}");
        let order = matches!(parse(path).as_deref(), Some([.., Segment::Element(id)]) if id.is_empty());
        !weak && !order
    };
    let gone = leaves.iter().filter(|(path, leaf)| !kept.contains_key(*path) && has_content(path, leaf));
    gone.map(|(path, _)| path.clone()).collect()
}

#[cfg(test)]
mod release_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use skein_object::validation;

    #[test]
    fn field_paths_split_into_segments() {
        assert_eq!(steps("spec.containers[0].image"), ["spec", "containers", "0", "image"]);
        assert_eq!(steps("data[a.b/c]"), ["data", "a.b/c"]);
        assert_eq!(steps("metadata"), ["metadata"]);
    }

    fn deployment(spec: &Value) -> Value {
        let mut pod = json!({"containers": [{"name": "web", "image": "nginx"}]});
        pod.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        json!({"spec": {"selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod}}})
    }

    fn key() -> Key {
        Key::new(&kinds::DEPLOYMENT, "shop", "web")
    }

    #[test]
    fn repair_drops_second_volume_source_and_incomplete_container() {
        let both = deployment(&json!({
            "containers": [{"name": "web", "image": "nginx"}, {"name": "left", "ports": [{"containerPort": 80}]}],
            "volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/x"}}]}));
        let repaired = repaired(&key(), both).unwrap();
        let pod = &repaired["spec"]["template"]["spec"];
        assert_eq!(pod["containers"].as_array().unwrap().len(), 1, "{pod}");
        let sources = pod["volumes"][0].as_object().unwrap();
        assert_eq!(sources.len(), 2, "{sources:?}");
        assert!(validation::on_create(&kinds::DEPLOYMENT, &with_identity(&key(), repaired)).is_empty());
    }

    #[test]
    fn repair_drops_fields_of_other_strategy() {
        let mut mixed = deployment(&json!({}));
        mixed["spec"]["strategy"] = json!({"type": "Recreate", "rollingUpdate": {"maxSurge": 1}});
        let repaired = repaired(&key(), mixed).unwrap();
        assert_eq!(repaired["spec"]["strategy"], json!({"type": "Recreate"}));
    }

    #[test]
    fn repair_fails_on_selector_mismatch() {
        let mut foreign = deployment(&json!({}));
        foreign["spec"]["template"]["metadata"]["labels"] = json!({"app": "other"});
        assert_eq!(repaired(&key(), foreign), None);
    }
}
