//! Scenarios with several managers whose results were compared with upstream's.

use crate::kinds::{HORIZONTAL_POD_AUTOSCALER, SERVED};
use crate::write::Rules;

use super::*;

/// Applies the environment variables with these one-letter names as `manager`.
fn with_env(manager: &str, live: Option<&Value>, names: &str) -> Value {
    let mut config = deployment();
    let env: Vec<Value> = names.chars().map(|name| json!({"name": name.to_string()})).collect();
    config["spec"]["template"]["spec"]["containers"][0]["env"] = env.into();
    applied(&DEPLOYMENT, live, &config, options(manager, false, 0)).unwrap()
}

#[test]
fn lists_are_merged_in_upstream_order() {
    for (live, second, expected) in [
        ("A", "B", "AB"),
        ("ABC", "XB", "AXBC"),
        ("ABC", "BX", "ABCX"),
        ("ABC", "CA", "BCA"),
        ("ABCD", "CXA", "BCDXA"),
        ("ABCD", "DB", "ACDB"),
    ] {
        let merged = with_env("second", Some(&with_env("first", None, live)), second);
        let env = merged["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap();
        let names: String = env.iter().map(|item| item["name"].as_str().unwrap()).collect();
        assert_eq!(names, expected, "{second} applied to {live}");
    }
}

#[test]
fn null_and_empty_values_are_owned_and_leave_other_entries_alone() {
    for nothing in [json!({}), Value::Null] {
        let mut live = apply_as("me", None, &map(&json!({"mine": "1"}))).unwrap();
        live["data"]["nobodys"] = "2".into();
        let emptied = apply_as("me", Some(&live), &map(&nothing)).unwrap();
        assert_eq!(emptied["data"], json!({"nobodys": "2"}));
        assert_eq!(owned(&emptied, "me"), json!({"f:data": {}}));
    }
}

#[test]
fn an_applied_zero_is_owned_but_not_stored_and_a_later_repeat_changes_nothing() {
    let mut config = deployment();
    config["spec"]["paused"] = false.into();
    let first = applied(&DEPLOYMENT, None, &config, options("me", false, 0)).unwrap();
    assert_eq!((first["spec"].get("paused"), &owned(&first, "me")["f:spec"]["f:paused"]), (None, &json!({})));
    assert_eq!(applied(&DEPLOYMENT, Some(&first), &config, options("me", false, 3_600)).unwrap(), first);
}

#[test]
fn the_creator_does_not_own_what_the_server_assigns() {
    let body = json!({"metadata": {"name": "web"}, "spec": {"ipFamilyPolicy": "SingleStack", "ports": [{"port": 80}]}});
    let rules = Rules::from(&SERVICE).tracked(writer("me", 0));
    let created = write::create(rules, "shop", body.to_string().as_bytes(), "", FieldValidation::Strict, "").unwrap();
    let spec = &owned(&created.object, "me")["f:spec"];
    assert_eq!(created.object["spec"]["ipFamilies"], json!(["IPv4"]));
    assert_eq!((spec.get("f:ipFamilies"), spec.get("f:ipFamilyPolicy")), (None, Some(&json!({}))));
}

#[test]
fn managers_of_different_versions_keep_their_own_paths_and_conflict() {
    let v1 = *SERVED.iter().find(|kind| kind.is_view() && kind.group == "autoscaling").unwrap();
    let autoscaler = |version: &str, mut spec: Value| {
        spec["maxReplicas"] = 3.into();
        spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        json!({"apiVersion": version, "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"}, "spec": spec})
    };
    let config = autoscaler("autoscaling/v1", json!({"targetCPUUtilizationPercentage": 50}));
    let live = applied(v1, None, &config, options("old", false, 0)).unwrap();
    assert_eq!(live["metadata"]["managedFields"][0]["apiVersion"], "autoscaling/v1");

    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}}});
    let config = autoscaler("autoscaling/v2", json!({"metrics": [cpu]}));
    let as_new = |force| applied(&HORIZONTAL_POD_AUTOSCALER, Some(&live), &config, options("new", force, 0));
    let message = "Apply failed with 1 conflict: conflict with \"old\": .spec.targetCPUUtilizationPercentage";
    assert_eq!(as_new(false).unwrap_err().to_string(), message);
    let forced = as_new(true).unwrap();
    assert_eq!(owned(&forced, "old")["f:spec"].get("f:targetCPUUtilizationPercentage"), None);
}
