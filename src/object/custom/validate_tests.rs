//! Tests of the validation of custom objects.

use serde_json::{Value, json};

use super::validate::validate_update;
use super::{Schema, validate};

fn messages(schema: &Value, value: &Value) -> Vec<String> {
    let schema = json!({"type": "object", "properties": {"spec": schema}});
    validate(&json!({"spec": value}), &Schema::of(&schema)).iter().map(ToString::to_string).collect()
}

#[test]
fn errors_match_upstream() {
    for (schema, value, expected) in [
        (
            json!({"type": "integer"}),
            json!("x"),
            "spec: Invalid value: \"string\": spec in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "string"}),
            json!(null),
            "spec: Invalid value: \"null\": spec in body must be of type string: \"null\"",
        ),
        (
            json!({"type": "integer"}),
            json!(true),
            "spec: Invalid value: \"boolean\": spec in body must be of type integer: \"boolean\"",
        ),
        (
            json!({"x-kubernetes-int-or-string": true}),
            json!(true),
            "spec: Invalid value: \"boolean\": spec in body must be of type integer,string: \"boolean\"",
        ),
        (
            json!({"type": "string", "enum": ["a", "b"]}),
            json!("c"),
            "spec: Unsupported value: \"c\": supported values: \"a\", \"b\"",
        ),
        (
            json!({"type": "string", "pattern": "^a+$"}),
            json!("b"),
            "spec: Invalid value: \"b\": spec in body should match '^a+$'",
        ),
        (
            json!({"type": "string", "minLength": 3}),
            json!("b"),
            "spec: Invalid value: \"b\": spec in body should be at least 3 chars long",
        ),
        (json!({"type": "string", "maxLength": 1}), json!("bb"), "spec: Too long: may not be more than 1 byte"),
        (
            json!({"type": "string", "format": "date-time"}),
            json!("x"),
            "spec: Invalid value: \"x\": spec in body must be of type date-time: \"x\"",
        ),
        (
            json!({"type": "integer", "minimum": 1}),
            json!(0),
            "spec: Invalid value: 0: spec in body should be greater than or equal to 1",
        ),
        (
            json!({"type": "number", "maximum": 1.5, "exclusiveMaximum": true}),
            json!(1.5),
            "spec: Invalid value: 1.5: spec in body should be less than 1.5",
        ),
        (
            json!({"type": "integer", "multipleOf": 2}),
            json!(3),
            "spec: Invalid value: 3: spec in body should be a multiple of 2",
        ),
        (
            json!({"type": "array", "items": {"type": "string"}, "minItems": 1}),
            json!([]),
            "spec: Invalid value: 0: spec in body should have at least 1 items",
        ),
        (
            json!({"type": "array", "items": {"type": "string"}, "maxItems": 1}),
            json!(["a", "b"]),
            "spec: Too many: 2: must have at most 1 item",
        ),
        (json!({"type": "object", "required": ["a"]}), json!({}), "spec.a: Required value"),
        (
            json!({"type": "array", "items": {"type": "object", "properties": {"n": {"type": "string"}}}}),
            json!([{"n": 1}]),
            "spec[0].n: Invalid value: \"integer\": spec[0].n in body must be of type string: \"integer\"",
        ),
        (
            json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}}),
            json!(["a", "a"]),
            "spec[1]: Duplicate value: \"a\"",
        ),
        (
            json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"], "items": {"type": "object"}}),
            json!([{"n": "a"}, {"n": "a"}]),
            "spec[1]: Duplicate value: {\"n\":\"a\"}",
        ),
        (
            json!({"type": "object", "x-kubernetes-embedded-resource": true}),
            json!({"kind": "Pod"}),
            "spec.apiVersion: Required value",
        ),
        (
            json!({"type": "string", "not": {"enum": ["a"]}}),
            json!("a"),
            "<nil>: Invalid value: \"\": \"spec\" must not validate the schema (not)",
        ),
    ] {
        assert_eq!(messages(&schema, &value), [expected]);
    }
}

#[test]
fn one_of_any_of_and_all_of_are_enforced() {
    let one = json!({"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}]});
    assert_eq!(messages(&one, &json!({"a": 1})), Vec::<String>::new());
    let none = messages(&one, &json!({}));
    assert_eq!(
        none[0],
        "<nil>: Invalid value: \"\": \"spec\" must validate one and only one schema (oneOf). Found none valid"
    );
    assert_eq!(none[1], "spec.a: Required value");
    let two = messages(&one, &json!({"a": 1, "b": 1}));
    assert!(two[0].ends_with("Found 2 valid alternatives"), "{two:?}");
    let any = json!({"type": "object", "anyOf": [{"required": ["a"]}, {"required": ["b"]}]});
    assert!(messages(&any, &json!({"b": 1})).is_empty());
    assert!(messages(&any, &json!({}))[0].contains("(anyOf)"));
    let all = json!({"type": "object", "allOf": [{"required": ["a"]}, {"required": ["b"]}]});
    assert!(messages(&all, &json!({"a": 1}))[0].ends_with("must validate all the schemas (allOf)"));
}

#[test]
fn nullable_and_compatible_types_are_accepted() {
    assert!(messages(&json!({"type": "string", "nullable": true}), &json!(null)).is_empty());
    assert!(messages(&json!({"x-kubernetes-int-or-string": true}), &json!("80%")).is_empty());
    assert!(messages(&json!({"type": "number"}), &json!(3)).is_empty());
    assert!(messages(&json!({"type": "integer"}), &json!(3.0)).is_empty());
}

#[test]
fn only_unchanged_values_are_ratcheted() {
    let item =
        json!({"type": "object", "properties": {"n": {"type": "string"}, "v": {"type": "integer", "minimum": 1}}});
    let schema = Schema::of(&json!({"type": "object", "required": ["missing"], "properties": {
        "atomic": {"type": "array", "items": item},
        "keyed": {"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"]}}}));
    let (bad, good) = (json!({"n": "a", "v": 0}), json!({"n": "b", "v": 1}));
    let old = json!({"metadata": {}, "atomic": [bad], "keyed": [bad]});
    let fields =
        |new: Value| validate_update(&new, Some(&old), &schema).into_iter().map(|c| c.field).collect::<Vec<_>>();
    assert_eq!(fields(json!({"metadata": {"finalizers": []}, "atomic": [bad], "keyed": [bad]})), [""; 0]);
    assert_eq!(fields(json!({"missing": 1, "atomic": [bad], "keyed": [good, bad]})), [""; 0]);
    assert_eq!(fields(json!({"atomic": [bad, good]})), ["atomic[0].v", "missing"]);
}

#[test]
fn duplicates_in_a_long_set_are_found_once() {
    let schema = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}});
    let items: Value = (0..200_000).chain([7, 7]).collect();
    assert_eq!(messages(&schema, &items), ["spec[200000]: Duplicate value: 7"]);
}

#[test]
fn only_equal_parts_of_a_schema_are_shared() {
    let list = |description: &str, port: Value| json!({"type": "array", "description": description, "items": {"type": "object", "properties": {"port": port}}});
    let schema = Schema::of(&json!({"type": "object", "properties": {
        "a": list("one", json!({"type": "integer"})),
        "b": list("another", json!({"type": "integer"})),
        "default": list("one", json!({"type": "integer", "default": 1})),
        "not": list("one", json!({"type": "integer", "not": {"enum": [1]}})),
        "type": list("one", json!({"type": "string"}))}}));
    let first = schema.member("a").unwrap();
    let shared = schema.properties.iter().filter(|(_, inner)| std::ptr::eq(*inner, first));
    assert_eq!(shared.map(|(name, _)| name).collect::<Vec<_>>(), ["a", "b"]);
}
