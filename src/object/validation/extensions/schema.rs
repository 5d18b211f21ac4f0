//! Validation of one `openAPIV3Schema`: the order of the checks, its size, its root and its defaults.

use serde_json::Value;

use crate::custom::{self, Schema};

use super::super::Cause;
use super::super::field::{Causes, Field};
use super::{keywords, rules, structural};

/// Maximum nesting depth of a schema.
const MAX_DEPTH: usize = 60;
/// Maximum total length of the property names that lead to a schema, in bytes. Every check copies its path.
const MAX_PATH_BYTES: usize = 4 << 10;

/// The logical junctors that take a list of schemas.
pub(super) const JUNCTORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

/// Keywords that the root may not have if the status is a subresource, which is validated on its own.
const NOT_WITH_STATUS: [&str; 22] = [
    "id",
    "$schema",
    "$ref",
    "nullable",
    "default",
    "enum",
    "maxProperties",
    "minProperties",
    "allOf",
    "oneOf",
    "anyOf",
    "not",
    "additionalProperties",
    "patternProperties",
    "dependencies",
    "additionalItems",
    "definitions",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-list-type",
    "x-kubernetes-map-type",
];

/// Checks the schema of a version.
pub(super) fn check(schema: &Field<'_>, has_status: bool, causes: &mut Causes) {
    if !schema.is_set() {
        return;
    }
    if !is_bounded(schema.value, 0, 0) {
        let why = format!(
            "must not be nested more than {MAX_DEPTH} levels deep or have a path of over {MAX_PATH_BYTES} bytes"
        );
        return causes.invalid_as(schema, "\"\"", &why);
    }
    let (start, parsed) = (causes.0.len(), Schema::of(schema.value));
    root(schema, has_status, causes);
    let (before, is_convertible) = (causes.0.len(), keywords::are_supported(schema.value));
    if is_convertible {
        structural::check(schema, causes);
    }
    if is_convertible && causes.0.len() == before {
        defaults(schema, &parsed, false, causes);
    }
    let is_structural = is_convertible && causes.0.len() == before;
    keywords::check(schema, causes);
    rules::check(schema, &parsed, is_structural, causes);
    if !is_convertible && causes.0.len() == start {
        causes.invalid_as(schema, "\"\"", "OpenAPIV3Schema 'schema' is not supported");
    }
}

/// Iterates over the schemas directly inside `schema`.
pub(super) fn nested(schema: &Value) -> impl Iterator<Item = &Value> {
    let properties = schema["properties"].as_object().into_iter().flat_map(serde_json::Map::values);
    let branches = JUNCTORS.into_iter().filter_map(|name| schema[name].as_array()).flatten();
    let single = ["items", "additionalProperties", "not"].into_iter().map(|name| &schema[name]);
    properties.chain(branches).chain(single).filter(|inner| inner.is_object())
}

/// Returns the schemas in the logical junctors of `schema`.
pub(super) fn branches<'a>(schema: &Field<'a>) -> Vec<Field<'a>> {
    let lists = JUNCTORS.into_iter().filter(|name| schema.has(name));
    let not = schema.has("not").then(|| schema.child("not"));
    lists.flat_map(|name| schema.child(name).items().collect::<Vec<_>>()).chain(not).collect()
}

/// Returns whether `schema` has the keyword `name`. As in Go, the zero of a field that is no pointer counts as absent.
pub(super) fn is_given(schema: &Value, name: &str) -> bool {
    const POINTERS: [&str; 9] = [
        "$ref",
        "additionalItems",
        "additionalProperties",
        "default",
        "dependencies",
        "items",
        "not",
        "x-kubernetes-list-type",
        "x-kubernetes-map-type",
    ];
    match &schema[name] {
        Value::Null => false,
        _ if POINTERS.contains(&name) => true,
        Value::Bool(flag) => *flag,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        Value::Number(_) => true,
    }
}

/// Returns the schema of the field that `names` lead to.
pub(super) fn resolve<'a>(schema: &'a Value, names: &[String]) -> Result<&'a Value, String> {
    let step = |schema: &'a Value, name: &String| {
        let has_properties = is_given(schema, "properties");
        if has_properties { schema["properties"].get(name) } else { schema.get("additionalProperties") }
    };
    names.iter().try_fold(schema, step).ok_or_else(|| "does not refer to a valid field".into())
}

fn is_bounded(schema: &Value, depth: usize, path_bytes: usize) -> bool {
    let longest = schema["properties"].as_object().into_iter().flatten().map(|(name, _)| name.len()).max();
    let path_bytes = path_bytes + longest.unwrap_or_default();
    depth <= MAX_DEPTH
        && path_bytes <= MAX_PATH_BYTES
        && nested(schema).all(|inner| is_bounded(inner, depth + 1, path_bytes))
}

fn root(schema: &Field<'_>, has_status: bool, causes: &mut Causes) {
    let kind = schema.child("type");
    let is_not_nil =
        |name: &str| is_given(schema.value, name) || schema.value[name].is_array() || schema.value[name].is_object();
    if has_status && !["", "object"].contains(&kind.text()) {
        let why =
            "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        causes.invalid(&kind, why);
    } else if has_status && NOT_WITH_STATUS.into_iter().any(is_not_nil) {
        let why = "only [Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength \
                   Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example \
                   XPreserveUnknownFields XValidations] fields are allowed at the root of the schema if the status \
                   subresource is enabled";
        causes.invalid_as(schema, "{}", why);
    }
    if schema.child("nullable").is_true() {
        causes.forbidden(&schema.child("nullable"), "nullable cannot be true at the root");
    }
}

/// Checks that each default is valid for its schema. Outside metadata it may have no unknown fields.
fn defaults(node: &Field<'_>, schema: &Schema, in_metadata: bool, causes: &mut Causes) {
    if let Some(default) = &schema.default {
        let field = node.child("default");
        // A default at the root is a whole resource.
        let is_root = node.path.ends_with(".openAPIV3Schema");
        let prune = if is_root { custom::prune } else { custom::prune_value };
        if !in_metadata && !prune(&mut default.clone(), schema).is_empty() {
            causes.invalid(&field, "must not have unknown fields");
        }
        if is_root && default.is_object() {
            let missing = ["apiVersion", "kind"].into_iter().filter(|name| !field.has(name));
            missing.for_each(|name| causes.required(&field.child(name), ""));
        }
        let mut found = custom::validate_value(default, schema);
        if found.is_empty() {
            found = custom::validate_rules(default, None, schema, &[]);
        }
        let place = |inner: &str| if inner == "<nil>" { field.path.clone() } else { format!("{}.{inner}", field.path) };
        causes.0.extend(found.into_iter().map(|cause| Cause { field: place(&cause.field), ..cause }));
    }
    if let Some(inner) = &schema.items {
        defaults(&node.child("items"), inner, in_metadata, causes);
    }
    let properties = node.child("properties");
    for (name, inner) in schema.properties.iter() {
        let is_resource = schema.embedded || node.path.ends_with("openAPIV3Schema");
        defaults(&properties.key(name), inner, in_metadata || is_resource && name == "metadata", causes);
    }
}
