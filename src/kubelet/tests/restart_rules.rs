//! A container's own restart policy and rules.

use std::time::Duration;

use serde_json::{Value, json};

use crate::fake::{Image, Life};

use super::harness::{Harness, web};

/// Runs a pod whose container exits with `code`. Returns its phase, and whether the container restarted.
fn outcome(of_pod: &str, own: &str, rules: &Value, code: i32) -> (Value, bool) {
    let (mut harness, mut spec) = (Harness::new(), web());
    let life = Life::Exit { after: Duration::from_secs(1), code, message: String::new() };
    harness.fake.set_image("web:1", Image { life, ..Image::default() });
    spec["restartPolicy"] = of_pod.into();
    spec["containers"][0]["restartPolicy"] = own.into();
    spec["containers"][0]["restartPolicyRules"] = rules.clone();
    harness.pod("web", spec);
    harness.secs(30);
    (harness.status("web")["phase"].clone(), harness.starts().len() > 1)
}

#[test]
fn a_containers_policy_overrides_the_pods() {
    assert_eq!(outcome("Always", "Never", &Value::Null, 1), (json!("Failed"), false));
    assert_eq!(outcome("Always", "OnFailure", &Value::Null, 0), (json!("Succeeded"), false));
    assert_eq!(outcome("Never", "OnFailure", &Value::Null, 1), (json!("Running"), true));
}

#[test]
fn a_matching_rule_restarts_the_container() {
    for (operator, code, restarts) in [("In", 42, true), ("In", 1, false), ("NotIn", 42, false), ("NotIn", 1, true)] {
        let rules = json!([{"action": "Restart", "exitCodes": {"operator": operator, "values": [42]}}]);
        assert_eq!(outcome("Never", "Never", &rules, code).1, restarts, "{operator} {code}");
    }
}

#[test]
fn an_init_container_that_never_restarts_fails_the_pod() {
    let (mut harness, mut spec) = (Harness::new(), web());
    let life = Life::Exit { after: Duration::from_secs(1), code: 1, message: String::new() };
    harness.fake.set_image("init:1", Image { life, ..Image::default() });
    spec["initContainers"] = json!([{"name": "init", "image": "init:1", "restartPolicy": "Never"}]);
    harness.pod("web", spec);
    harness.secs(30);
    assert_eq!((&harness.status("web")["phase"], harness.starts().len()), (&json!("Failed"), 1));
}
