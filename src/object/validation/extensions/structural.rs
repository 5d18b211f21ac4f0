//! Checks that a CRD's schema is structural: every value has one type, and logical junctors (`allOf`, `anyOf`, `oneOf`,
//! `not`) only constrain values (`apiextensions-apiserver/pkg/apiserver/schema`).

use serde_json::{Value, json};

use crate::go_regex;

use super::super::field::{Causes, Field};
use super::schema::{branches, is_given};

const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// Keywords that define structure and are therefore not allowed inside logical junctors, each with its zero value.
const STRUCTURE: [(&str, &str); 13] = [
    ("type", "empty"),
    ("description", "empty"),
    ("title", "empty"),
    ("default", "undefined"),
    ("nullable", "false"),
    ("additionalProperties", "undefined"),
    (PRESERVE, "false"),
    (EMBEDDED, "false"),
    (INT_OR_STRING, "false"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-map-type", "undefined"),
    ("x-kubernetes-validations", "empty"),
];

/// Checks the schema of a version.
pub(super) fn check(schema: &Field<'_>, causes: &mut Causes) {
    let start = causes.0.len();
    level(schema, "at the root", causes);
    if !["", "object"].contains(&schema.child("type").text()) {
        causes.invalid(&schema.child("type"), "must be object at the root");
    }
    if schema.has("additionalProperties") {
        causes.forbidden(&schema.child("additionalProperties"), "must not be used at the root");
    }
    type_meta(schema, causes);
    root_metadata(&schema.child("properties").key("metadata"), causes);
    // As upstream, only the root's junctors must stay within the declared fields.
    branches(schema).iter().for_each(|branch| declared(branch, schema, causes));
    causes.0[start..].sort_by_cached_key(ToString::to_string);
}

/// Checks a schema outside junctors. `place` names its position for errors.
fn level(schema: &Field<'_>, place: &str, causes: &mut Causes) {
    let (kind, flag) = (schema.child("type"), |name: &str| schema.value[name] == true);
    if flag(EMBEDDED) {
        embedded(schema, causes);
    } else if kind.text().is_empty() && !flag(INT_OR_STRING) && !flag(PRESERVE) {
        causes.required(&kind, &format!("must not be empty {place}"));
    }
    for name in [PRESERVE, EMBEDDED].into_iter().filter(|name| flag(INT_OR_STRING) && flag(name)) {
        causes.invalid(&schema.child(name), "must be false if x-kubernetes-int-or-string is true");
    }
    if schema.value["items"].is_object() {
        level(&schema.child("items"), "for specified array items", causes);
    } else if kind.text() == "array" {
        causes.required(&schema.child("items"), "must be specified");
    }
    let (properties, values) = (schema.child("properties"), schema.child("additionalProperties"));
    for field in properties.entries().map(|(_, field)| field).chain(values.value.is_object().then_some(values)) {
        level(&field, "for specified object fields", causes);
    }
    value_validations(schema, true, causes);
}

fn embedded(schema: &Field<'_>, causes: &mut Causes) {
    let (kind, why) = (schema.child("type"), "must be object if x-kubernetes-embedded-resource is true");
    match kind.text() {
        "object" => {}
        "" => causes.required(&kind, why),
        _ => causes.invalid(&kind, why),
    }
    if schema.has("additionalProperties") {
        causes.forbidden(
            &schema.child("additionalProperties"),
            "must not be used if x-kubernetes-embedded-resource is set",
        );
    }
    if !is_given(schema.value, PRESERVE) && !is_given(schema.value, "properties") {
        let why =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        causes.required(&schema.child("properties"), why);
    }
    type_meta(schema, causes);
}

/// Checks the types of the fields that every resource has.
fn type_meta(schema: &Field<'_>, causes: &mut Causes) {
    for (name, expected) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        let property = schema.child("properties").key(name);
        if property.is_set() && property.child("type").text() != expected {
            causes.invalid_text(&property.child("type"), &format!("must be {expected}"));
        }
    }
}

fn root_metadata(metadata: &Field<'_>, causes: &mut Causes) {
    let is_other = |name: &str| !["type", "default", "properties", "example", "externalDocs"].contains(&name);
    let has_keyword = metadata.entries().any(|(name, _)| is_other(name) && is_given(metadata.value, name));
    if has_keyword || metadata.child("properties").entries().any(|(name, _)| !["name", "generateName"].contains(&name))
    {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        causes.forbidden(metadata, why);
    }
}

/// Checks the pattern and the junctors of a schema. Outside junctors, `x-kubernetes-int-or-string` may be spelled out in
/// `anyOf` or in the first of `allOf`.
fn value_validations(schema: &Field<'_>, is_outermost: bool, causes: &mut Causes) {
    if let Some(Err(why)) = schema.value["pattern"].as_str().map(go_regex::check) {
        causes.invalid(&schema.child("pattern"), &format!("must be a valid regular expression, but isn't: {why}"));
    }
    let is_spelled_out = |of: &Value| is_outermost && of["anyOf"] == json!([{"type": "integer"}, {"type": "string"}]);
    for branch in branches(schema) {
        let junctor = &branch.path[schema.path.len()..];
        if junctor == ".allOf[0]" && is_spelled_out(branch.value) {
            let mut rest = branch.value.clone();
            rest["anyOf"] = Value::Null;
            in_junctor(&Field { value: &rest, path: branch.path }, causes);
        } else if !(junctor.starts_with(".anyOf") && is_spelled_out(schema.value)) {
            in_junctor(&branch, causes);
        }
    }
}

/// Checks a schema inside a logical junctor.
fn in_junctor(schema: &Field<'_>, causes: &mut Causes) {
    value_validations(schema, false, causes);
    for (name, zero) in STRUCTURE.into_iter().filter(|(name, _)| is_given(schema.value, name)) {
        causes.forbidden(&schema.child(name), &format!("must be {zero} to be structural"));
    }
    for (name, property) in schema.child("properties").entries() {
        if name == "metadata" {
            causes.forbidden(&property, "must not be specified in a nested context");
        }
        in_junctor(&property, causes);
    }
    if schema.has("items") {
        in_junctor(&schema.child("items"), causes);
    }
}

/// Checks that `outer` declares all that `branch`, a schema inside a junctor, constrains.
fn declared(branch: &Field<'_>, outer: &Field<'_>, causes: &mut Causes) {
    if !outer.is_set() {
        return causes.required(outer, &format!("because it is defined in {}", branch.path));
    }
    branches(branch).iter().for_each(|inner| declared(inner, outer, causes));
    if branch.has("items") {
        declared(&branch.child("items"), &outer.child("items"), causes);
    }
    for (name, property) in branch.child("properties").entries() {
        declared(&property, &outer.child("properties").key(name), causes);
    }
}
