//! The handler of a pod's RuntimeClass.

use serde_json::json;

use crate::action::PodStep;

use super::harness::{Harness, web};

/// Starts a pod of a class, and returns the handler of its sandbox if that is created.
fn handler(harness: &mut Harness, class: &str) -> Option<String> {
    let mut spec = web();
    spec["runtimeClassName"] = class.into();
    harness.clear();
    harness.pod(class, spec);
    harness.secs(3);
    harness.steps().into_iter().find_map(|step| match step {
        PodStep::CreateSandbox(spec) => Some(spec.runtime.clone().unwrap_or_default()),
        _ => None,
    })
}

#[test]
fn a_stored_class_comes_before_an_implicit_one_and_a_missing_one_blocks() {
    let mut harness = Harness::new();
    let class = |name: &str| json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}, "handler": "runsc"});
    harness.apply(class("crun"));
    assert_eq!(handler(&mut harness, "crun").as_deref(), Some("runsc"));
    assert_eq!(handler(&mut harness, "nvidia").as_deref(), Some("nvidia"));
    assert_eq!(handler(&mut harness, "gone"), None);
    assert!(harness.events("gone")[0].ends_with("runtimeclass.node.k8s.io \"gone\" not found"));
    harness.apply(class("gone"));
    harness.secs(30);
    assert_eq!(harness.status("gone")["phase"], "Running");
}
