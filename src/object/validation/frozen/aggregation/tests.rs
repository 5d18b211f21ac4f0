//! Tests of the validation of APIServices, FlowSchemas and PriorityLevelConfigurations.

use serde_json::{Value, json};

use super::*;

/// Returns the field and reason of each error, after defaulting.
fn errors(kind: &'static Kind, name: &str, spec: &Value) -> Vec<String> {
    let mut object = json!({"metadata": {"name": name}, "spec": spec});
    crate::defaults::apply(kind, &mut object);
    let mut causes = Causes::default();
    create(kind, &Field::root(&object), &mut causes);
    causes.0.iter().map(|cause| format!("{} {}", cause.field, &cause.reason.as_str()["FieldValue".len()..])).collect()
}

#[test]
fn built_in_objects_are_valid_and_mandatory_ones_are_fixed() {
    let kinds: [(_, BuiltIn); 2] = [
        (&kinds::FLOW_SCHEMA, built_in::flow_schemas),
        (&kinds::PRIORITY_LEVEL_CONFIGURATION, built_in::priority_levels),
    ];
    for (kind, built_in) in kinds {
        for (name, spec) in built_in() {
            assert_eq!(errors(kind, name, &spec), [""; 0], "{name}");
        }
        let (_, other) = built_in().into_iter().find(|(name, _)| *name == "global-default").unwrap();
        assert_eq!(errors(kind, "catch-all", &other), ["spec Invalid"]);
    }
}

#[test]
fn flow_schema_rules_are_checked() {
    let spec = json!({"priorityLevelConfiguration": {}, "rules": [{
        "subjects": [{"kind": "User", "group": {"name": "g"}}],
        "resourceRules": [{"verbs": ["*", "get"], "apiGroups": [""], "resources": ["pods"]}],
        "nonResourceRules": [{"verbs": ["post"], "nonResourceURLs": ["/a/*", "/a*"]}],
    }]});
    let expected = [
        "spec.priorityLevelConfiguration.name Required",
        "spec.rules[0].subjects[0].user Required",
        "spec.rules[0].subjects[0].group Forbidden",
        "spec.rules[0].resourceRules[0].verbs Invalid",
        "spec.rules[0].resourceRules[0].namespaces Required",
        "spec.rules[0].nonResourceRules[0].verbs NotSupported",
        "spec.rules[0].nonResourceRules[0].nonResourceURLs[1] Invalid",
    ];
    assert_eq!(errors(&kinds::FLOW_SCHEMA, "a", &spec), expected);
}

#[test]
fn queuing_is_defaulted_and_bounded_by_the_hash() {
    let level = |queuing: Value| {
        let spec = json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": queuing}}});
        errors(&kinds::PRIORITY_LEVEL_CONFIGURATION, "a", &spec)
    };
    for valid in [json!({}), json!({"queues": 0}), json!({"queues": 64, "handSize": 10})] {
        assert_eq!(level(valid), [""; 0]);
    }
    for invalid in [json!({"queues": 7}), json!({"queues": 65, "handSize": 10})] {
        assert_eq!(level(invalid), ["spec.limited.limitResponse.queuing.handSize Invalid"]);
    }
}

#[test]
fn new_api_service_rules_spare_stored_objects() {
    let spec = json!({"group": "a.example", "version": "v1", "versionPriority": 1001, "insecureSkipTLSVerify": true});
    let expected = ["groupPriorityMinimum", "versionPriority", "insecureSkipTLSVerify"];
    assert_eq!(errors(&kinds::API_SERVICE, "v1.a.example", &spec), expected.map(|name| format!("spec.{name} Invalid")));
    let (stored, mut causes) = (json!({"metadata": {"name": "v1.a.example"}, "spec": spec}), Causes::of_stored());
    create(&kinds::API_SERVICE, &Field::root(&stored), &mut causes);
    assert_eq!(causes.0, []);
}
