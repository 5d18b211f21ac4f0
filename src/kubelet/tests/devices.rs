//! Device assignment.

use std::time::Duration;

use serde_json::json;

use crate::action::PodStep;

use super::harness::Harness;

/// Starts a pod whose containers each request one device, and returns the devices of the first container started.
fn assigned(harness: &mut Harness, name: &str, lists: &[&str]) -> Vec<String> {
    let container =
        |name: &str| json!([{"name": name, "image": "web:1", "resources": {"limits": {"a.example/d": "1"}}}]);
    harness.clear();
    harness.pod(name, lists.iter().map(|list| (*list, container(list))).collect());
    harness.secs(5);
    let started = harness.steps().into_iter().find_map(|step| match step {
        PodStep::StartContainer(spec) => Some(&spec.devices),
        _ => None,
    });
    started.into_iter().flatten().map(ToString::to_string).collect()
}

#[test]
fn devices_are_not_shared_even_after_agent_restart() {
    let (one, two) = ("a.example/d=/dev/one", "a.example/d=/dev/two+gpu:0");
    let mut harness = Harness::new();
    harness.kubelet.config.options.devices = vec![one.parse().unwrap(), two.parse().unwrap()];
    assert_eq!(assigned(&mut harness, "a", &["initContainers", "containers"]), [one]);
    assert_eq!(harness.node[0]["allocatable"]["a.example/d"], "2");
    assert_eq!(assigned(&mut harness, "b", &["containers"]), [two]);
    assert_eq!(assigned(&mut harness, "c", &["containers"]), [""; 0]);
    assert_eq!(harness.status("c")["reason"], "UnexpectedAdmissionError");
    harness.delete("a", 1);
    harness.secs(5);
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(5);
    assert_eq!(assigned(&mut harness, "d", &["containers"]), [one]);
}
