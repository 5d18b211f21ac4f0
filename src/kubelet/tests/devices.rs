//! Device assignment.

use std::time::Duration;

use serde_json::json;

use crate::action::{Observation, PodStep};

use super::harness::Harness;

/// Starts a pod whose containers each request one device, and returns the devices of the first container started.
fn assigned(harness: &mut Harness, name: &str, lists: &[&str]) -> Vec<String> {
    let container =
        |name: &str| json!([{"name": name, "image": "web:1", "resources": {"limits": {"a.example/d": "1"}}}]);
    harness.clear();
    harness.pod(name, lists.iter().map(|list| (*list, container(list))).collect());
    harness.secs(5);
    started_with(harness)
}

fn started_with(harness: &Harness) -> Vec<String> {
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

#[test]
fn a_label_gives_only_devices_that_are_configured_and_requested() {
    let configured = ["a.example/d=/dev/one", "a.example/d=/dev/two", "b.example/d=/dev/other"];
    let mut harness = Harness::new();
    harness.kubelet.config.options.devices = configured.map(|device| device.parse().unwrap()).into();
    assert_eq!(assigned(&mut harness, "a", &["containers"]), configured[..1]);
    harness.restart_agent(Duration::from_secs(1));
    let mut pods = harness.fake.listed();
    let forged = ["a.example/d=/dev/sda"].into_iter().chain(configured.into_iter().rev());
    pods[0].containers[0].devices = forged.map(|device| device.parse().unwrap()).collect();
    harness.inject(Observation::Listed { pods, info: Default::default() });
    harness.secs(5);
    let (now, id) = (harness.now(), harness.id("a"));
    harness.fake.kill(now, &id);
    harness.secs(30);
    assert_eq!(started_with(&harness), configured[1..2]);
}
