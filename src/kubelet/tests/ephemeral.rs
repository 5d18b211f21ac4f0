//! Ephemeral containers.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::PodStep;
use crate::fake::{Image, Life};

use super::harness::{Harness, key};

fn debugged_pod(target: Option<&str>) -> Value {
    json!({"restartPolicy": "Always", "containers": [{"name": "web", "image": "web:1"}],
        "ephemeralContainers": [{"name": "look", "image": "web:2", "targetContainerName": target}]})
}

fn debug_status(harness: &Harness) -> Value {
    harness.status("web")["ephemeralContainerStatuses"][0].clone()
}

#[test]
fn runs_alongside_without_affecting_readiness() {
    let mut harness = Harness::new();
    harness.pod("web", super::harness::web());
    harness.secs(2);
    let spec = debugged_pod(Some("web"))["ephemeralContainers"].clone();
    harness.edit("web", |pod| pod["spec"]["ephemeralContainers"] = spec);
    harness.secs(2);
    assert!(debug_status(&harness)["state"]["running"].is_object(), "{}", harness.status("web"));
    assert_eq!((&debug_status(&harness)["ready"], &debug_status(&harness)["restartCount"]), (&json!(false), &json!(0)));
    assert_eq!(harness.condition("web", "Ready")["status"], "True");
    let web = harness.id("web");
    let processes = harness.actions.iter().find_map(|(_, action)| match &action.step {
        PodStep::StartContainer(spec) if spec.name == "look" => spec.pid_namespace_of.clone(),
        _ => None,
    });
    assert_eq!(processes, Some(web), "it joins the target's PID namespace");
    assert!(harness.notes.iter().any(|(_, n)| n.field_path == "spec.ephemeralContainers{look}"));
}

#[test]
fn is_never_restarted() {
    let mut harness = Harness::new();
    let life = Life::Exit { after: Duration::from_secs(1), code: 0, message: String::new() };
    harness.fake.set_image("web:2", Image { life, ..Image::default() });
    harness.pod("web", debugged_pod(None));
    harness.secs(60);
    assert_eq!(debug_status(&harness)["state"]["terminated"]["reason"], "Completed");
    assert_eq!(harness.status("web")["phase"], "Running");
    harness.restart_agent(Duration::from_secs(2));
    harness.secs(10);
    assert_eq!(debug_status(&harness)["state"]["terminated"]["reason"], "Completed");
    let starts =
        harness.actions.iter().filter(|(_, a)| matches!(&a.step, PodStep::StartContainer(s) if s.name == "look"));
    assert_eq!(starts.count(), 0, "it is not started again");
}

#[test]
fn starts_in_a_pod_that_is_still_initializing() {
    let mut harness = Harness::new();
    let mut pod = debugged_pod(None);
    pod["initContainers"] = json!([{"name": "first", "image": "web:1"}]);
    harness.pod("web", pod);
    harness.secs(3);
    assert!(debug_status(&harness)["state"]["running"].is_object());
    assert_eq!(harness.status("web")["phase"], "Pending", "its init container never ends");
}

#[test]
fn waits_for_its_target_container() {
    let mut harness = Harness::new();
    let mut pod = debugged_pod(Some("web"));
    pod["initContainers"] = json!([{"name": "first", "image": "web:1"}]);
    harness.pod("web", pod);
    harness.secs(3);
    assert_eq!(debug_status(&harness)["state"]["waiting"]["message"], "unable to find target container web");
}

#[test]
fn is_removed_with_its_pod() {
    let mut harness = Harness::new();
    harness.pod("web", debugged_pod(None));
    harness.secs(2);
    harness.delete("web", 5);
    harness.secs(60);
    assert!(harness.fake.listed().is_empty(), "{:?}", harness.fake.listed());
    assert!(harness.finished.contains(&key("web").name));
}
