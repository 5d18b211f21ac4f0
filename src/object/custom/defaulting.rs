//! Pruning and defaulting of custom objects by their structural schema.

use serde_json::{Map, Value};

use crate::raw;

use super::schema::{Schema, Type};

/// Fields that an embedded resource always has, regardless of its schema.
const TYPE_META: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Removes the fields that `schema` does not define and returns messages such as `unknown field "spec.x"`. The root's
/// `apiVersion`, `kind` and `metadata` are never pruned.
pub fn prune(object: &mut Value, schema: &Schema) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.prune(object, schema, true, false);
    pruner.field_errors
}

/// Like [`prune`], for a value that is not a whole object, such as a default.
pub fn prune_value(value: &mut Value, schema: &Schema) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.prune(value, schema, schema.embedded, false);
    pruner.field_errors
}

#[derive(Default)]
struct Pruner {
    path: String,
    field_errors: Vec<String>,
}

impl Pruner {
    /// Prunes `value`. The elements of a list that preserves unknown fields do so too (`in_preserved`).
    fn prune(&mut self, value: &mut Value, schema: &Schema, is_resource: bool, in_preserved: bool) {
        let (base, preserves) = (self.path.len(), in_preserved || schema.preserves_unknown);
        match (value, schema.items.as_deref()) {
            (Value::Object(members), _) => members.retain(|name, value| {
                if is_resource && TYPE_META.contains(&name.as_str()) {
                    return true;
                }
                raw::push_name(&mut self.path, name);
                let inner = schema.member(name).inspect(|inner| self.prune(value, inner, inner.embedded, false));
                let is_known = inner.is_some() || preserves;
                if !is_known {
                    raw::report(&mut self.field_errors, raw::UNKNOWN_FIELD, &self.path);
                }
                self.path.truncate(base);
                is_known
            }),
            (Value::Array(items), Some(inner)) => {
                for (at, item) in items.iter_mut().enumerate() {
                    raw::push_index(&mut self.path, at);
                    self.prune(item, inner, inner.embedded, preserves);
                    self.path.truncate(base);
                }
            }
            _ => {}
        }
    }
}

/// Maximum bytes of defaults applied to one object. An object that needs more exceeds the object size limit and is
/// rejected anyway; this keeps a few empty elements from expanding to gigabytes first.
const MAX_DEFAULT_BYTES: usize = 4 << 20;

/// Applies defaults to fields that are absent, or null but not nullable. Such nulls are removed if there is no default.
pub fn defaults(value: &mut Value, schema: &Schema) {
    let mut left = MAX_DEFAULT_BYTES;
    fill(value, schema, &mut left);
}

/// Like [`defaults`], for a whole object, to whose metadata the schema does not apply.
pub(super) fn root_defaults(object: &mut Value, schema: &Schema) {
    let metadata = object.as_object_mut().and_then(|members| members.remove("metadata"));
    defaults(object, schema);
    if let (Some(metadata), Some(members)) = (metadata, object.as_object_mut()) {
        members.insert("metadata".into(), metadata);
    }
}

fn fill(value: &mut Value, schema: &Schema, left: &mut usize) {
    match value {
        Value::Object(members) => {
            replace_nulls(members, schema, left);
            for (name, inner) in schema.properties.iter() {
                if !members.contains_key(name)
                    && let Some(default) = default(inner, left)
                {
                    members.insert(name.clone(), default);
                }
            }
            for (name, value) in members.iter_mut() {
                if let Some(inner) = schema.member(name) {
                    fill(value, inner, left);
                }
            }
        }
        Value::Array(items) => {
            let Some(inner) = schema.items.as_deref() else { return };
            for item in items {
                if item.is_null()
                    && !inner.nullable
                    && let Some(default) = default(inner, left)
                {
                    *item = default;
                }
                fill(item, inner, left);
            }
        }
        _ => {}
    }
}

/// Returns the schema's default, if it has one that fits in the `left` remaining bytes.
fn default(schema: &Schema, left: &mut usize) -> Option<Value> {
    let default = schema.default.as_ref()?;
    *left = left.checked_sub(schema.default_bytes + 1)?;
    Some(default.clone())
}

/// Replaces each null that is not allowed by its default, or removes it.
fn replace_nulls(members: &mut Map<String, Value>, schema: &Schema, left: &mut usize) {
    members.retain(|name, value| {
        let Some(inner) = value.is_null().then(|| schema.member(name)).flatten() else { return true };
        inner.nullable || default(inner, left).map(|default| *value = default).is_some()
    });
}

/// Converts floats such as `1.0` to integers where the schema requires an integer.
pub fn normalize_integers(value: &mut Value, schema: &Schema) {
    match value {
        Value::Number(number) if schema.kind == Some(Type::Integer) && number.is_f64() => {
            #[allow(clippy::cast_possible_truncation, reason = "the range is checked first")]
            if let Some(float) = number.as_f64().filter(|f| f.fract() == 0.0 && f.abs() < 9e15) {
                *value = (float as i64).into();
            }
        }
        Value::Object(members) => {
            for (name, value) in members {
                if let Some(inner) = schema.member(name) {
                    normalize_integers(value, inner);
                }
            }
        }
        Value::Array(items) => {
            if let Some(inner) = schema.items.as_deref() {
                items.iter_mut().for_each(|item| normalize_integers(item, inner));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unknown_fields_are_pruned_and_reported() {
        let schema = Schema::of(&json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "known": {"type": "string"},
            "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                "properties": {"deep": {"type": "object"}}},
            "map": {"type": "object", "additionalProperties": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "list": {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "pod": {"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"spec": {"type": "object"}}},
        }}}}));
        let mut object = json!({"apiVersion": "x", "kind": "y", "metadata": {"z": 1}, "top": 1, "spec": {
            "known": "a", "unknown": 1, "any": {"x": {"y": 1}, "deep": {"gone": 1}}, "map": {"k": {"a": "1", "b": 2}},
            "list": [{"a": "1"}, {"b": 2}], "pod": {"apiVersion": "v1", "kind": "Pod", "metadata": {}, "x": 1}}});
        let field_errors = prune(&mut object, &schema);
        let expected = json!({"apiVersion": "x", "kind": "y", "metadata": {"z": 1}, "spec": {
            "known": "a", "any": {"x": {"y": 1}, "deep": {}}, "map": {"k": {"a": "1"}},
            "list": [{"a": "1"}, {}], "pod": {"apiVersion": "v1", "kind": "Pod", "metadata": {}}}});
        assert_eq!(object, expected);
        let fields = ["spec.any.deep.gone", "spec.list[1].b", "spec.map.k.b", "spec.pod.x", "spec.unknown", "top"];
        assert_eq!(field_errors, fields.map(|f| format!("unknown field {f:?}")));
    }

    #[test]
    fn defaults_fill_absent_fields_and_non_nullable_nulls() {
        let schema = Schema::of(
            &json!({"type": "object", "properties": {"spec": {"type": "object", "default": {}, "properties": {
                "replicas": {"type": "integer", "default": 1},
                "null": {"type": "string", "nullable": true, "default": "x"},
                "plain": {"type": "string"},
                "list": {"type": "array", "items": {"type": "object", "properties": {"p": {"type": "string", "default": "TCP"}}}},
                "none": {"type": "object", "properties": {"deep": {"type": "string", "default": "no"}}},
            }}}}),
        );
        let filled = |mut object: Value| {
            defaults(&mut object, &schema);
            object
        };
        assert_eq!(filled(json!({})), json!({"spec": {"replicas": 1, "null": "x"}}));
        let given = json!({"spec": {"replicas": null, "null": null, "plain": null, "list": [{}, {"p": "UDP"}]}});
        let expected = json!({"spec": {"replicas": 1, "null": null, "list": [{"p": "TCP"}, {"p": "UDP"}]}});
        assert_eq!(filled(given), expected);
        assert_eq!(filled(expected.clone()), expected, "defaulting is idempotent");
    }

    #[test]
    fn defaulting_output_is_bounded() {
        let schema =
            Schema::of(&json!({"type": "object", "properties": {"list": {"type": "array", "items": {"type": "object",
            "properties": {"p": {"type": "string", "default": "x".repeat(100_000)}}}}}}));
        let mut object = json!({"list": vec![json!({}); 10_000]});
        defaults(&mut object, &schema);
        let bytes = object.to_string().len();
        assert!((2 << 20..5 << 20).contains(&bytes), "{bytes}: must exceed the object size limit, but stay bounded");
    }
}
