//! Tests of CRD validation.

use serde_json::{Value, json};

use crate::{defaults, kinds, validation};

/// A mutation that a test applies to a valid object.
type Edit = fn(&mut Value);

fn definition() -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}}}}}]}})
}

fn errors(edit: impl Fn(&mut Value)) -> Vec<String> {
    let mut crd = definition();
    edit(&mut crd);
    defaults::apply(&kinds::CUSTOM_RESOURCE_DEFINITION, &mut crd);
    validation::on_create(&kinds::CUSTOM_RESOURCE_DEFINITION, &crd).iter().map(ToString::to_string).collect()
}

fn schema_errors(schema: &Value) -> Vec<String> {
    errors(|crd| {
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["size"] =
            schema.clone();
    })
}

#[test]
fn minimal_crd_is_valid_and_defaulted() {
    assert_eq!(errors(|_| {}), Vec::<String>::new());
    let mut crd = definition();
    defaults::apply(&kinds::CUSTOM_RESOURCE_DEFINITION, &mut crd);
    let names = json!({"plural": "widgets", "kind": "Widget", "singular": "widget", "listKind": "WidgetList"});
    assert_eq!(crd["spec"]["names"], names);
    assert_eq!(crd["spec"]["conversion"], json!({"strategy": "None"}));
    assert_eq!(crd["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    let once = crd.clone();
    defaults::apply(&kinds::CUSTOM_RESOURCE_DEFINITION, &mut crd);
    assert_eq!(crd, once, "defaulting is idempotent");
}

#[test]
fn a_default_at_the_root_needs_a_kind() {
    let default = json!({"apiVersion": "example.com/v1"});
    let found = errors(|crd| crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["default"] = default.clone());
    assert_eq!(found, ["spec.validation.openAPIV3Schema.default.kind: Required value"]);
}

#[test]
fn names_and_versions_are_checked() {
    let table: &[(Edit, &str)] = &[
        (
            |c| c["metadata"]["name"] = json!("x.example.com"),
            "metadata.name: Invalid value: \"x.example.com\": must be spec.names.plural+\".\"+spec.group",
        ),
        (
            |c| c["spec"]["scope"] = json!("Galaxy"),
            "spec.scope: Unsupported value: \"Galaxy\": supported values: \"Cluster\", \"Namespaced\"",
        ),
        (
            |c| c["spec"]["names"]["listKind"] = json!("Widget"),
            "spec.names.listKind: Invalid value: \"Widget\": kind and listKind may not be the same",
        ),
        (
            |c| c["spec"]["versions"][0]["storage"] = json!(false),
            "spec.versions: Invalid value: [\"v1\"]: must have exactly one version marked as storage version",
        ),
        (
            |c| drop(c["spec"]["versions"][0].as_object_mut().unwrap().remove("schema")),
            "spec.versions[0].schema.openAPIV3Schema: Required value",
        ),
        (
            |c| {
                c["spec"]["conversion"] =
                    json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"]}});
            },
            "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
        ),
        (
            |c| {
                c["spec"]["versions"][0]["subresources"] =
                    json!({"scale": {"specReplicasPath": ".x", "statusReplicasPath": ".status.n"}});
            },
            "spec.subresources.scale.specReplicasPath: Invalid value: \".x\": should be a json path under .spec",
        ),
        (
            |c| {
                c["spec"]["versions"][0]["additionalPrinterColumns"] =
                    json!([{"name": "A", "type": "text", "jsonPath": ".spec.a"}]);
            },
            "spec.additionalPrinterColumns[0].type: Invalid value: \"text\": must be one of boolean,date,integer,number,string",
        ),
    ];
    for (edit, expected) in table {
        assert_eq!(errors(edit), [*expected]);
    }
    let own = errors(|c| {
        c["metadata"]["name"] = json!("widgets.policy");
        c["spec"]["group"] = json!("policy");
    });
    assert_eq!(own, ["spec.group: Invalid value: \"policy\": should be a domain with at least one dot"]);
    let protected = errors(|c| {
        c["metadata"]["name"] = json!("widgets.my.k8s.io");
        c["spec"]["group"] = json!("my.k8s.io");
    });
    assert!(
        protected[0].starts_with("metadata.annotations[api-approved.kubernetes.io]: Required value: protected groups"),
        "{protected:?}"
    );
}

#[test]
fn schemas_must_be_structural() {
    let at = "spec.validation.openAPIV3Schema.properties[spec].properties[size]";
    for (schema, expected) in [
        (json!({}), "type: Required value: must not be empty for specified object fields"),
        (
            json!({"type": "whole"}),
            "type: Unsupported value: \"whole\": supported values: \"array\", \"boolean\", \"integer\", \"number\", \"object\", \"string\"",
        ),
        (json!({"type": "array"}), "items: Required value: must be specified"),
        (
            json!({"type": "array", "items": {}}),
            "items.type: Required value: must not be empty for specified array items",
        ),
        (
            json!({"type": "object", "properties": {"a": {"type": "string"}}, "additionalProperties": {"type": "string"}}),
            "additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            json!({"type": "array", "items": {"type": "string", "nullable": true}, "x-kubernetes-list-type": "set"}),
            "items.nullable: Forbidden: cannot be nullable when x-kubernetes-list-type is set",
        ),
        (
            json!({"type": "string", "anyOf": [{"type": "string"}]}),
            "anyOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            json!({"type": "array", "items": {"type": "object"}, "x-kubernetes-list-type": "map"}),
            "x-kubernetes-list-map-keys: Required value: must not be empty if x-kubernetes-list-type is map",
        ),
        (
            json!({"type": "integer", "default": "x"}),
            "default: Invalid value: \"string\":  in body must be of type integer: \"string\"",
        ),
        (
            json!({"type": "object", "default": {"a": 1}}),
            "default: Invalid value: {\"a\":1}: must not have unknown fields",
        ),
        (json!({"type": "string", "$ref": "#/x"}), "$ref: Forbidden: $ref is not supported"),
    ] {
        assert_eq!(schema_errors(&schema), [format!("{at}.{expected}")]);
    }
    assert!(
        schema_errors(&json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}))
            .is_empty()
    );
    for valid in [
        json!({"x-kubernetes-preserve-unknown-fields": true}),
        json!({"type": "object", "additionalProperties": false}),
        json!({"type": "object", "additionalProperties": true, "properties": {"a": {"type": "string"}}}),
        json!({"type": "string", "x-kubernetes-int-or-string": true, "pattern": r"^[\w-.]{{a}}$"}),
        json!({"type": "object", "oneOf": [{"properties": {"undeclared": {}}}]}),
    ] {
        assert_eq!(schema_errors(&valid), [""; 0]);
    }
    let deep = (0..70).fold(json!({"type": "string"}), |inner, _| json!({"type": "array", "items": inner}));
    assert!(schema_errors(&deep)[0].contains("must not be nested more than 60 levels"));
    let bad = schema_errors(&json!({"type": "string", "pattern": "("}));
    assert!(bad[0].contains("must be a valid regular expression, but isn't"), "{bad:?}");
}

#[test]
fn crd_scope_is_immutable() {
    let (old, mut new) = (definition(), definition());
    new["spec"]["scope"] = json!("Cluster");
    let causes = validation::on_update(&kinds::CUSTOM_RESOURCE_DEFINITION, &new, &old);
    assert!(
        causes.iter().any(|c| c.to_string() == "spec.scope: Invalid value: \"Cluster\": field is immutable"),
        "{causes:?}"
    );
}

/// Returns the CEL rule errors and warnings of a CRD with this `spec` schema.
fn rule_diagnostics(spec: &Value) -> (Vec<String>, Vec<String>) {
    let mut crd = definition();
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = json!({"type": "object", "properties": {"spec": spec}});
    (errors(|given| given.clone_from(&crd)), super::warnings(&crd, None))
}

#[test]
fn invalid_rules_are_rejected() {
    let at = "spec.validation.openAPIV3Schema.properties[spec].x-kubernetes-validations[0]";
    let spec = |rule: Value| {
        json!({"type": "object", "x-kubernetes-validations": [rule],
            "properties": {"a": {"type": "string"}, "n": {"type": "integer"}, "my-name": {"type": "string"}}})
    };
    for (rule, expected) in [
        (json!({"rule": "self.a =="}), "compilation failed: ERROR: <input>:1:10: Syntax error"),
        (json!({"rule": "self.b == 1"}), "ERROR: <input>:1:5: undefined field 'b'\n | self.b == 1\n | ....^"),
        (json!({"rule": "self.a.b == 1"}), "type 'string' does not support"),
        (json!({"rule": "object.a == 1"}), r#"rule: Invalid value: {"Rule":"object.a == 1","Message":"","#),
        (json!({"rule": "self.a.shout()"}), "undeclared reference to 'shout'"),
        (json!({"rule": "self.n"}), "cel expression must evaluate to a bool"),
        (json!({"rule": "self.a.matches('(')"}), "invalid matches argument"),
        (json!({"rule": "true", "messageExpression": "1"}), "messageExpression must evaluate to a string"),
        (json!({"rule": "true", "reason": "Because"}), "reason: Unsupported value: \"Because\""),
        (json!({"rule": "true", "fieldPath": ".b"}), "fieldPath: Invalid value: \".b\": must be a valid path"),
        (json!({"message": "x"}), "rule: Required value"),
    ] {
        let (rule_errors, warnings) = rule_diagnostics(&spec(rule));
        assert!(
            rule_errors.len() == 1 && rule_errors[0].starts_with(at) && rule_errors[0].contains(expected),
            "{rule_errors:#?}"
        );
        assert!(warnings.is_empty());
    }
    let good = "has(self.a) && self.my__dash__name.size() < self.n && oldSelf.n <= self.n";
    assert_eq!(rule_diagnostics(&spec(json!({"rule": good}))), (vec![], vec![]));
    let of_items = json!({"type": "array", "items": spec(json!({"rule": "self.n == oldSelf.n"}))});
    let (rule_errors, _) = rule_diagnostics(&of_items);
    assert!(
        rule_errors[0]
            .ends_with("uncorrelatable portion of the schema within spec.validation.openAPIV3Schema.properties[spec]")
    );
}

#[test]
fn unknown_formats_cause_a_warning() {
    let diagnostics = rule_diagnostics(&json!({"type": "string", "format": "int32"}));
    assert_eq!(diagnostics, (vec![], vec!["unrecognized format \"int32\"".to_owned()]));
}

#[test]
fn a_stored_version_cannot_be_dropped() {
    let (mut old, mut new) = (definition(), definition());
    old["status"] = json!({"storedVersions": ["v1"]});
    new["spec"]["versions"][0]["name"] = json!("v2");
    let causes = validation::on_update(&kinds::CUSTOM_RESOURCE_DEFINITION, &new, &old);
    let expected = "status.storedVersions[0]: Invalid value: \"v1\": missing from spec.versions";
    assert!(causes.iter().any(|cause| cause.to_string().starts_with(expected)), "{causes:?}");
}
