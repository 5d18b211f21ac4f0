//! Comparison of pod specs and templates as upstream compares its Go structs: an unset pointer differs from one to an
//! empty value, and an empty list or map equals an absent one.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Kind;
use crate::schema::{self, Field, Shape, Zero};
use crate::validation::field::same;

/// Pointers that upstream always fills in with zero, and that stored objects may lack: their struct and name.
const DEFAULTED: [(&str, &str); 2] = [("AzureDiskVolumeSource", "readOnly"), ("PodSpec", "priority")];

/// Compares two values of the field at `path` of `kind`, or two of its items if it is a list. Unlike for [`same`],
/// `runAsUser: 0` differs from no `runAsUser`.
pub(in crate::validation) fn identical(kind: &Kind, path: &[&str], a: &Value, b: &Value) -> bool {
    same(a, b) && differences(kind, path, a, b).is_empty()
}

/// Lists the differing fields with both values, which is easier to read than upstream's diff of Go structs.
pub(super) fn differences(kind: &Kind, path: &[&str], new: &Value, old: &Value) -> Vec<String> {
    let shape = match schema::field(kind, path).map(|field| &field.shape) {
        Some(Shape::List(item)) => &**item,
        other => other.unwrap_or(&Shape::Opaque),
    };
    let mut found = Vec::new();
    walk(&path.join("."), shape, new, old, &mut found);
    found
}

fn walk(path: &str, shape: &Shape, new: &Value, old: &Value, found: &mut Vec<String>) {
    match (shape, new, old) {
        _ if new == old => {}
        (Shape::Struct(id), ..) => {
            for (name, field) in id.get().fields().filter(|(name, _)| new[*name] != old[*name]) {
                let is_pointer = is_pointer(field) && !DEFAULTED.contains(&(id.get().short_name(), name));
                member(&format!("{path}.{name}"), &field.shape, is_pointer, [&new[name], &old[name]], found);
            }
        }
        (Shape::Map(entry), ..) => {
            let keys: BTreeSet<_> =
                [new, old].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys).collect();
            for key in keys {
                member(&format!("{path}.{key}"), entry, true, [&new[key], &old[key]], found);
            }
        }
        (Shape::List(item), Value::Array(x), Value::Array(y)) if x.len() == y.len() => {
            for (i, (new, old)) in x.iter().zip(y).enumerate() {
                walk(&format!("{path}[{i}]"), item, new, old, found);
            }
        }
        _ if same(new, old) => {}
        _ => found.push(format!("{path}: {old} -> {new}")),
    }
}

/// Compares a field or map entry. If `presence_counts`, an empty value differs from none.
fn member(path: &str, shape: &Shape, presence_counts: bool, [new, old]: [&Value; 2], found: &mut Vec<String>) {
    if presence_counts && new.is_null() != old.is_null() {
        found.push(format!("{path}: {old} -> {new}"));
    } else {
        walk(path, shape, new, old, found);
    }
}

fn is_pointer(field: &Field) -> bool {
    matches!(field.zero, Zero::Absent | Zero::Null)
        && !matches!(field.shape, Shape::List(_) | Shape::Map(_) | Shape::Bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds::POD;

    use super::*;

    #[test]
    fn only_an_empty_pointer_or_map_entry_is_a_change() {
        let container = |members: Value| json!({"containers": [members]});
        let volume = |members: Value| json!({"volumes": [members]});
        for (new, old, changed) in [
            (json!({"resources": {}}), json!({}), "spec.resources"),
            (json!({"affinity": {"podAffinity": {}}}), json!({"affinity": {}}), "spec.affinity.podAffinity"),
            (json!({"nodeSelector": {"a": ""}}), json!({}), "spec.nodeSelector.a"),
            (container(json!({"securityContext": {}})), container(json!({})), "spec.containers[0].securityContext"),
            (volume(json!({"csi": {"fsType": ""}})), volume(json!({"csi": {}})), "spec.volumes[0].csi.fsType"),
            (volume(json!({"rbd": {"fsType": ""}})), volume(json!({"rbd": {}})), ""),
            (volume(json!({"azureDisk": {"readOnly": false}})), volume(json!({"azureDisk": {}})), ""),
            (container(json!({"resources": {}, "tty": false, "args": []})), container(json!({})), ""),
            (json!({"priority": 0, "hostNetwork": false}), json!({}), ""),
            (json!({"priority": 1}), json!({}), "spec.priority"),
        ] {
            for (a, b) in [(&new, &old), (&old, &new)] {
                let found = differences(&POD, &["spec"], a, b).join("\n");
                assert_eq!(found.split(':').next(), Some(changed), "{a} {b}");
                assert_eq!(identical(&POD, &["spec"], a, b), changed.is_empty(), "{a} {b}");
            }
        }
    }
}
