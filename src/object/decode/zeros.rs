//! Zero values as Go's JSON encoder writes them.
//!
//! Upstream decodes every object into a Go struct, in which `hostNetwork: false` and no `hostNetwork` are the same
//! value. Typed clients write that struct back. [`normalize`] gives both spellings the same JSON, so that such a write
//! changes nothing.
//!
//! Only client writes take this form. Stored objects keep their spelling of zero values.

use serde_json::{Map, Value};

use crate::schema::{self, Field, Shape, Struct, Zero};

use super::scalar;

const POD_TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

/// Removes the zero values that Go omits from `object`, and adds those that it always writes.
pub fn normalize(shape: &Struct, object: &mut Value) {
    let Some(members) = object.as_object_mut() else { return };
    members.retain(|name, value| {
        let Some(field) = shape.field(name) else { return true };
        match field.zero {
            Zero::Omitted if is_zero(value) => return false,
            // An empty list is read back from storage as a nil one.
            Zero::Written if value.as_array().is_some_and(Vec::is_empty) => *value = Value::Null,
            _ => normalize_inside(&field.shape, value),
        }
        true
    });
    for (name, field) in shape.fields() {
        if matches!(field.zero, Zero::Written | Zero::Null) && !members.contains_key(name) {
            members.extend(implied(field).map(|value| (name.to_owned(), value)));
        }
    }
}

/// Returns a pod template in its [normalized](normalize) form, in which equivalent templates are equal.
pub fn normalized_template(mut template: Value) -> Value {
    normalize(schema::definition(POD_TEMPLATE).expect("the schema has pod templates; a test uses it"), &mut template);
    template
}

/// Spells the zero values of the normalized object `new` as `old` does.
///
/// Released builds stored zeros as the client wrote them. Normalizing such an object would count as a change: it would
/// start a rollout under an older leader, restart containers and trip the checks of immutable fields.
pub fn keep_spelling(shape: &Struct, new: &mut Value, old: &Value) {
    let (Some(new), Some(old)) = (new.as_object_mut(), old.as_object()) else { return };
    if new == old {
        return;
    }
    for (name, field) in shape.fields() {
        keep_field_spelling(name, field, new, old);
    }
}

fn keep_field_spelling(name: &str, field: &Field, new: &mut Map<String, Value>, old: &Map<String, Value>) {
    match (new.get_mut(name), old.get(name)) {
        (None, Some(old)) if field.zero == Zero::Omitted && is_zero(old) => drop(new.insert(name.into(), old.clone())),
        (Some(value), None) if implied(field).as_ref() == Some(value) => drop(new.remove(name)),
        (Some(value @ Value::Null), Some(Value::Array(items))) if items.is_empty() => *value = Value::Array(Vec::new()),
        (Some(value), Some(old)) => match (&field.shape, field.shape.inner_struct()) {
            (Shape::Struct(_), Some(inner)) => keep_spelling(inner, value, old),
            // Pairing the wrong elements is harmless, since only the spelling changes.
            (Shape::List(_), Some(inner)) => {
                let pairs = value.as_array_mut().into_iter().flatten().zip(old.as_array().into_iter().flatten());
                pairs.for_each(|(new, old)| keep_spelling(inner, new, old));
            }
            _ => {}
        },
        _ => {}
    }
}

fn normalize_inside(shape: &Shape, value: &mut Value) {
    match (shape, value) {
        (Shape::Struct(id), value) => normalize(id.get(), value),
        (Shape::List(inner), Value::Array(items)) => items.iter_mut().for_each(|item| normalize_inside(inner, item)),
        (Shape::Map(inner), Value::Object(map)) => map.values_mut().for_each(|item| normalize_inside(inner, item)),
        _ => {}
    }
}

/// Returns the value that Go writes for an unset field, if any.
fn implied(field: &Field) -> Option<Value> {
    match (field.zero, &field.shape) {
        (Zero::Absent | Zero::Omitted, _) => None,
        (Zero::Null, _) | (Zero::Written, Shape::List(_) | Shape::Map(_) | Shape::Bytes) => Some(Value::Null),
        (Zero::Written, shape) => {
            let mut value = scalar::zero(shape);
            normalize_inside(shape, &mut value);
            Some(value)
        }
    }
}

fn is_zero(value: &Value) -> bool {
    *value == false || value.as_str().is_some_and(str::is_empty) || value.as_f64() == Some(0.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;

    use super::*;

    fn pod(spec: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "a"}});
        pod["spec"] = spec;
        pod
    }

    fn normalized(mut pod: Value) -> Value {
        normalize(schema::of(&kinds::POD), &mut pod);
        pod
    }

    #[test]
    fn zeros_are_written_as_go_writes_them() {
        let container = json!({"name": "a", "tty": false, "env": [{"name": "A", "value": ""}], "ports": [{}]});
        let given = pod(json!({"hostNetwork": false, "hostUsers": false, "nodeName": "", "containers": [container]}));
        let container = json!({"name": "a", "env": [{"name": "A"}], "ports": [{"containerPort": 0}], "resources": {}});
        let expected =
            json!({"metadata": {"name": "a"}, "spec": {"hostUsers": false, "containers": [container]}, "status": {}});
        assert_eq!(normalized(given), expected);
    }

    #[test]
    fn an_empty_list_that_is_always_written_is_null() {
        for mut role in [json!({"rules": []}), json!({})] {
            normalize(schema::of(&kinds::ROLE), &mut role);
            assert_eq!(role, json!({"metadata": {}, "rules": null}));
        }
    }

    #[test]
    fn an_update_keeps_the_stored_spelling_of_what_it_does_not_change() {
        let stored = |image: &str, tty: bool| {
            let container = json!({"name": "a", "image": image, "tty": tty, "env": [{"name": "A", "value": ""}]});
            pod(json!({"hostNetwork": false, "containers": [container]}))
        };
        for wanted in [stored("1", false), stored("2", true)] {
            let mut new = normalized(wanted.clone());
            keep_spelling(schema::of(&kinds::POD), &mut new, &stored("1", false));
            assert_eq!(new, wanted);
        }
    }
}
