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

fn debug_status(drive: &Harness) -> Value {
    drive.status("web")["ephemeralContainerStatuses"][0].clone()
}

#[test]
fn runs_alongside_without_affecting_readiness() {
    let mut drive = Harness::new();
    drive.pod("web", super::harness::web());
    drive.secs(2);
    let spec = debugged_pod(Some("web"))["ephemeralContainers"].clone();
    drive.edit("web", |pod| pod["spec"]["ephemeralContainers"] = spec);
    drive.secs(2);
    assert!(debug_status(&drive)["state"]["running"].is_object(), "{}", drive.status("web"));
    assert_eq!((&debug_status(&drive)["ready"], &debug_status(&drive)["restartCount"]), (&json!(false), &json!(0)));
    assert_eq!(drive.condition("web", "Ready")["status"], "True");
    let web = drive.id("web");
    let processes = drive.actions.iter().find_map(|(_, action)| match &action.step {
        PodStep::StartContainer(spec) if spec.name == "look" => spec.pid_namespace_of.clone(),
        _ => None,
    });
    assert_eq!(processes, Some(web), "it joins the target's PID namespace");
    assert!(drive.notes.iter().any(|(_, n)| n.field_path == "spec.ephemeralContainers{look}"));
}

#[test]
fn is_never_restarted() {
    let mut drive = Harness::new();
    let life = Life::Exit { after: Duration::from_secs(1), code: 0, message: String::new() };
    drive.fake.set_image("web:2", Image { life, ..Image::default() });
    drive.pod("web", debugged_pod(None));
    drive.secs(60);
    assert_eq!(debug_status(&drive)["state"]["terminated"]["reason"], "Completed");
    assert_eq!(drive.status("web")["phase"], "Running");
    drive.restart_agent(Duration::from_secs(2));
    drive.secs(10);
    assert_eq!(debug_status(&drive)["state"]["terminated"]["reason"], "Completed");
    let starts =
        drive.actions.iter().filter(|(_, a)| matches!(&a.step, PodStep::StartContainer(s) if s.name == "look"));
    assert_eq!(starts.count(), 0, "it is not started again");
}

#[test]
fn starts_in_a_pod_that_is_still_initializing() {
    let mut drive = Harness::new();
    let mut pod = debugged_pod(None);
    pod["initContainers"] = json!([{"name": "first", "image": "web:1"}]);
    drive.pod("web", pod);
    drive.secs(3);
    assert!(debug_status(&drive)["state"]["running"].is_object());
    assert_eq!(drive.status("web")["phase"], "Pending", "its init container never ends");
}

#[test]
fn waits_for_its_target_container() {
    let mut drive = Harness::new();
    let mut pod = debugged_pod(Some("web"));
    pod["initContainers"] = json!([{"name": "first", "image": "web:1"}]);
    drive.pod("web", pod);
    drive.secs(3);
    assert_eq!(debug_status(&drive)["state"]["waiting"]["message"], "unable to find target container web");
}

#[test]
fn is_removed_with_its_pod() {
    let mut drive = Harness::new();
    drive.pod("web", debugged_pod(None));
    drive.secs(2);
    drive.delete("web", 5);
    drive.secs(60);
    assert!(drive.fake.listed().is_empty(), "{:?}", drive.fake.listed());
    assert!(drive.finished.contains(&key("web").name));
}
