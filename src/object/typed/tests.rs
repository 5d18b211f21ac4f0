//! Tests of views on fields that are absent, of another type or as expected.

use serde_json::json;

use skein_base::time::Wall;

use super::*;

#[test]
fn absent_and_mistyped_fields_read_as_empty() {
    let mistyped = json!({"metadata": {"name": 7, "labels": [1]}, "spec": {"nodeName": 1, "volumes": {}}, "status": 3});
    for json in [json!(null), json!({}), json!([1]), mistyped] {
        let pod = Pod::of(&json);
        assert_eq!((pod.metadata().name(), pod.spec().node_name(), pod.metadata().label("a")), ("", None, None));
        assert!(pod.spec().volumes().is_empty() && !pod.is_ready() && !pod.is_finished());
    }
}

#[test]
fn an_option_tells_an_empty_value_from_none() {
    let json = json!({"spec": {"storageClassName": ""}, "metadata": {"creationTimestamp": "1970-01-01T00:00:02Z"}});
    let claim = Claim::of(&json);
    assert_eq!((claim.spec().storage_class_name(), claim.spec().volume_mode()), (Some(""), None));
    assert_eq!(claim.metadata().creation_timestamp(), Some(Wall::from_secs(2)));
    let json = json!({"spec": {"replicas": 0}});
    assert_eq!((Workload::of(&json).spec().replicas(), Workload::of(&json).spec().completions()), (Some(0), None));
}

#[test]
fn a_pod_is_ready_only_if_that_condition_is_true() {
    for (status, is_ready) in [("True", true), ("False", false), ("Unknown", false)] {
        let conditions = json!([{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": status}]);
        assert_eq!(Pod::of(&json!({"status": {"conditions": conditions}})).is_ready(), is_ready);
    }
}

#[test]
#[should_panic(expected = "has no field nodename")]
fn a_misspelt_key_fails_the_schema_test() {
    check_against_schema(&["api.core.v1.PodSpec"], &[("nodeName", JsonType::String), ("nodename", JsonType::String)]);
}

#[test]
#[should_panic(expected = "has no field replicas of the type String")]
fn a_wrong_type_fails_the_schema_test() {
    check_against_schema(&["api.apps.v1.DeploymentSpec"], &[("replicas", JsonType::String)]);
}
