//! Checks of the keywords in a CRD's schema: the unsupported ones, and the list and map types.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::super::field::{Causes, Field};
use super::schema::{branches, is_given, nested};

const TYPES: &[&str] = &["array", "boolean", "integer", "number", "object", "string"];
/// Unsupported JSON Schema keywords.
const UNSUPPORTED: [&str; 6] = ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];
const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_KEYS: &str = "x-kubernetes-list-map-keys";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// The position of a schema, as far as it matters to its keywords.
#[derive(Clone, Copy, Default)]
struct Position<'a> {
    is_root: bool,
    /// Whether it is inside the `apiVersion`, `kind` or `metadata` of a resource.
    in_meta: bool,
    /// The place that forbids defaults, if there is one.
    no_defaults: Option<&'a str>,
}

/// Returns whether a schema has only keywords that a structural schema can have.
pub(super) fn are_supported(schema: &Value) -> bool {
    let is_empty = |name: &str| name == "dependencies" && schema[name].as_object().is_some_and(Map::is_empty);
    let has_unsupported = UNSUPPORTED.iter().chain(&["$schema"]).any(|name| is_given(schema, name) && !is_empty(name));
    !has_unsupported && !schema["items"].is_array() && schema[PRESERVE] != false && nested(schema).all(are_supported)
}

/// Checks the schema of a version.
pub(super) fn check(schema: &Field<'_>, causes: &mut Causes) {
    level(schema, Position { is_root: true, ..Position::default() }, causes);
}

fn level(schema: &Field<'_>, position: Position<'_>, causes: &mut Causes) {
    if !schema.value.is_object() {
        return;
    }
    unsupported(schema, causes);
    placement(schema, position, causes);
    let inner = Position { is_root: false, ..position };
    let in_meta_map = position.in_meta.then_some("inside additionalProperties applying to object metadata");
    level(
        &schema.child("additionalProperties"),
        Position { no_defaults: in_meta_map.or(inner.no_defaults), ..inner },
        causes,
    );
    let is_resource = position.is_root || schema.value["x-kubernetes-embedded-resource"] == true;
    for (name, property) in schema.child("properties").entries() {
        let is_meta = is_resource && ["apiVersion", "kind", "metadata"].contains(&name);
        let top_level = (is_meta && position.is_root).then(|| format!("in top-level {name}"));
        let no_defaults = top_level.as_deref().or(inner.no_defaults);
        level(&property, Position { in_meta: inner.in_meta || is_meta, no_defaults, ..inner }, causes);
    }
    branches(schema).iter().for_each(|branch| level(branch, inner, causes));
    level(&schema.child("items"), inner, causes);
    topology(schema, causes);
}

fn unsupported(schema: &Field<'_>, causes: &mut Causes) {
    let kind = schema.child("type");
    if !kind.text().is_empty() && !TYPES.contains(&kind.text()) {
        causes.not_supported(&kind, TYPES);
    }
    if kind.text() == "null" {
        causes.forbidden(&kind, "type cannot be set to null, use nullable as an alternative");
    }
    for name in UNSUPPORTED.into_iter().filter(|name| is_given(schema.value, name)) {
        causes.forbidden(&schema.child(name), &format!("{name} is not supported"));
    }
    let values = schema.child("additionalProperties");
    if values.is_set() && !values.value.is_object() && !values.value.is_boolean() {
        causes.invalid(&values, "boolean or JSON schema expected");
    }
    if schema.value["items"].is_array() {
        causes.forbidden(&schema.child("items"), "items must be a schema object and not an array");
    }
    if is_given(schema.value, "uniqueItems") {
        let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        causes.forbidden(&schema.child("uniqueItems"), why);
    }
    if schema.value[PRESERVE] == false {
        causes.invalid(&schema.child(PRESERVE), "must be true or undefined");
    }
}

fn placement(schema: &Field<'_>, position: Position<'_>, causes: &mut Causes) {
    if let Some(place) = position.no_defaults.filter(|_| schema.has("default")) {
        causes.forbidden(&schema.child("default"), &format!("must not be set {place}"));
    }
    if position.in_meta && is_given(schema.value, "x-kubernetes-embedded-resource") {
        causes.forbidden(&schema.child("x-kubernetes-embedded-resource"), "must not be used inside of resource meta");
    }
    let values = &schema.value["additionalProperties"];
    if is_given(schema.value, "properties") && !values.is_null() && *values != true {
        causes.forbidden(
            &schema.child("additionalProperties"),
            "additionalProperties and properties are mutual exclusive",
        );
    }
}

/// Checks that `field` is `expected`.
fn expect(field: &Field<'_>, expected: &str, why: &str, causes: &mut Causes) {
    if !field.is_set() {
        causes.required(field, why);
    } else if field.text() != expected {
        causes.invalid(field, why);
    }
}

/// Checks the keywords that tell server-side apply how to merge.
fn topology(schema: &Field<'_>, causes: &mut Causes) {
    let types: [(&str, &str, &[&str]); 2] =
        [(MAP_TYPE, "object", &["atomic", "granular"]), (LIST_TYPE, "array", &["atomic", "set", "map"])];
    for (name, kind, supported) in types.into_iter().filter(|(name, ..)| schema.has(name)) {
        expect(&schema.child("type"), kind, &format!("must be {kind} if {name} is specified"), causes);
        causes.supported(&schema.child(name), supported);
    }
    if is_given(schema.value, MAP_KEYS) {
        expect(&schema.child(LIST_TYPE), "map", "must be map if x-kubernetes-list-map-keys is non-empty", causes);
    }
    let Some(list @ ("set" | "map")) = schema.value[LIST_TYPE].as_str() else { return };
    let items = schema.child("items");
    if list == "set" {
        set_items(&items, causes);
    } else {
        map_items(&schema.child(MAP_KEYS), &items, causes);
    }
    if is_given(items.value, "nullable") {
        causes
            .forbidden(&items.child("nullable"), &format!("cannot be nullable when x-kubernetes-list-type is {list}"));
    }
}

fn set_items(items: &Field<'_>, causes: &mut Causes) {
    let (why, list) = ("must be atomic as item of a list with x-kubernetes-list-type=set", items.child(LIST_TYPE));
    match items.child("type").text() {
        "array" if list.is_set() && list.text() != "atomic" => causes.invalid(&list, why),
        "object" if items.value[MAP_TYPE] != "atomic" => causes.invalid_as(&items.child(MAP_TYPE), "null", why),
        _ => {}
    }
}

fn map_items(keys: &Field<'_>, items: &Field<'_>, causes: &mut Causes) {
    if keys.len() == 0 {
        causes.required(keys, "must not be empty if x-kubernetes-list-type is map");
    }
    if !items.is_set() {
        return causes.required(items, "must have a schema if x-kubernetes-list-type is map");
    }
    if items.child("type").text() != "object" {
        return causes
            .invalid_text(&items.child("type"), "must be object if parent array's x-kubernetes-list-type is map");
    }
    let (names, properties) = (keys.texts().collect::<BTreeSet<_>>(), items.child("properties"));
    if names.iter().any(|name| !properties.has(name)) {
        causes.invalid(keys, "entries must all be names of item properties");
    }
    if names.len() < keys.len() {
        causes.invalid(keys, "must not contain duplicate entries");
    }
    let required: BTreeSet<&str> = items.child("required").texts().collect();
    for name in names.into_iter().filter(|name| properties.has(name)) {
        map_key(&properties.key(name), required.contains(name), causes);
    }
}

fn map_key(key: &Field<'_>, is_required: bool, causes: &mut Causes) {
    if ["array", "object"].contains(&key.child("type").text()) {
        let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
        causes.invalid_as(&key.child("type"), "\"object\"", why);
    }
    let why = "this property is in x-kubernetes-list-map-keys, so it";
    if !is_required && !key.has("default") {
        causes.required(&key.child("default"), &format!("{why} must have a default or be a required property"));
    }
    if is_given(key.value, "nullable") {
        causes.forbidden(&key.child("nullable"), &format!("{why} cannot be nullable"));
    }
}
