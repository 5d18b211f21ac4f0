//! The containers of a Compose service are started again, and those of other pods are replaced.

use std::time::Duration;

use serde_json::json;

use skein_object::keys;

use crate::Input;
use crate::action::{Exit, Observation, PodEvent, PodStep};
use crate::fake::{Image, Life};

use super::harness::{Harness, web};

/// Adds the running pod of a Compose service.
fn add_service(harness: &mut Harness, name: &str) {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": "u", "controller": true});
    let labels = json!({keys::COMPOSE_SERVICE: name});
    let metadata = json!({"namespace": "default", "name": name, "labels": labels, "ownerReferences": [owner]});
    let mut spec = web();
    spec["nodeName"] = "n1".into();
    harness.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    harness.secs(5);
}

fn with_service() -> (Harness, String) {
    let mut harness = Harness::new();
    add_service(&mut harness, "web");
    let id = harness.id("web");
    (harness, id)
}

fn crash(harness: &mut Harness, name: &str) {
    harness.fake.kill(harness.now(), &harness.id(name));
    harness.secs(90);
}

#[track_caller]
fn assert_runs(harness: &Harness, id: &str, restarts: u32) {
    let status = harness.container("web");
    assert_eq!((harness.id("web").as_str(), &status["restartCount"]), (id, &json!(restarts)), "{status:#}");
    assert_eq!(status["ready"], true, "{status:#}");
}

#[test]
fn only_a_service_keeps_its_container_through_crashes() {
    let (mut harness, id) = with_service();
    harness.pod("plain", web());
    harness.secs(5);
    let plain = harness.id("plain");
    crash(&mut harness, "plain");
    assert_ne!(harness.id("plain"), plain);
    harness.clear();
    for restarts in 1..=3 {
        crash(&mut harness, "web");
        assert_runs(&harness, &id, restarts);
    }
    assert!(!harness.steps().iter().any(|step| matches!(step, PodStep::RemoveContainer { .. })));
    assert_eq!([harness.count("web", "Created"), harness.count("web", "Started")], [0, 3]);
}

#[test]
fn a_new_agent_knows_the_restarts_and_the_last_exit() {
    let (mut harness, id) = with_service();
    crash(&mut harness, "web");
    harness.save_statuses();
    crash(&mut harness, "web");
    let before = harness.container("web");
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(5);
    assert_eq!(harness.container("web"), before);

    // The status of the second restart never reached the disk.
    harness.kill_agent();
    harness.revert_statuses();
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(5);
    assert_runs(&harness, &id, 2);
}

#[test]
fn a_reboot_keeps_the_container_and_the_address() {
    let mut harness = Harness::new();
    harness.pod("gone", web());
    harness.secs(5);
    add_service(&mut harness, "web");
    harness.force_delete("gone");
    harness.secs(5);
    let id = harness.id("web");
    let address = harness.status("web")["podIP"].clone();
    for restarts in 1..=2 {
        harness.reboot();
        harness.secs(60);
        assert_runs(&harness, &id, restarts);
        assert_eq!(harness.status("web")["podIP"], address);
    }
}

#[test]
fn a_shutdown_gives_a_service_up_only_to_a_node_that_can_take_it() {
    let taint = json!({"key": "guests", "effect": "NoSchedule"});
    for (spec, is_ready_later, is_given_up) in [
        (json!({}), "True", true),
        (json!({}), "False", false),
        (json!({"unschedulable": true}), "True", false),
        (json!({"taints": [taint]}), "True", false),
    ] {
        let node = |ready: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}], "allocatable": {"pods": "110"}});
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": spec, "status": status})
        };
        let (mut harness, id) = with_service();
        harness.apply(node("True"));
        harness.handle(Input::Shutdown { grace: Duration::from_secs(30), has_leader: true });
        harness.secs(1);
        harness.apply(node(is_ready_later));
        harness.secs(30);
        harness.reboot();
        harness.secs(30);
        assert_eq!(harness.status("web")["phase"] != "Running", is_given_up, "{spec} {is_ready_later}");
        if !is_given_up {
            assert_runs(&harness, &id, 1);
        }
    }
}

#[test]
fn a_request_starts_a_container_that_stays_exited() {
    let (mut harness, id) = with_service();
    let options = json!({"web": {"restart": "no"}}).to_string();
    harness.edit("web", |pod| pod["metadata"]["annotations"][keys::CONTAINERS] = options.into());
    for restarts in 1..=2 {
        crash(&mut harness, "web");
        assert_eq!(harness.container("web")["state"]["terminated"]["exitCode"], 137);
        harness.edit("web", |pod| pod["metadata"]["annotations"][keys::START_REQUESTED] = restarts.to_string().into());
        harness.secs(3);
        assert_runs(&harness, &id, restarts);
    }
}

#[test]
fn a_request_ends_the_backoff_of_a_failed_init_container() {
    let mut harness = Harness::new();
    let failing = Life::Exit { after: Duration::from_secs(1), code: 3, message: String::new() };
    harness.fake.set_image("hook:1", Image { life: failing, ..Image::default() });
    let mut spec = web();
    spec["initContainers"] = json!([{"name": "hook", "image": "hook:1"}]);
    harness.pod("web", spec);
    harness.secs(100);
    let runs = |harness: &Harness| harness.status("web")["initContainerStatuses"][0]["restartCount"].as_u64().unwrap();
    let before = runs(&harness);
    harness.secs(3);
    assert_eq!(runs(&harness), before);
    harness.edit("web", |pod| pod["metadata"]["annotations"][keys::START_REQUESTED] = "now".into());
    harness.secs(3);
    assert!(runs(&harness) > before);
}

#[test]
fn a_late_exit_does_not_end_the_next_run() {
    let (mut harness, id) = with_service();
    let listed = harness.fake.listed().remove(0);
    let started = harness.now().wall;
    crash(&mut harness, "web");
    let exit = Exit { code: 137, started, ..Exit::default() };
    let event = PodEvent::ContainerExited { name: listed.containers[0].name.clone(), id: id.clone(), exit };
    harness.inject(Observation::Pod { pod: listed.pod, event });
    harness.secs(60);
    assert_runs(&harness, &id, 1);
}

#[test]
fn a_moved_name_changes_nothing_but_a_new_image_does() {
    let (mut harness, id) = with_service();
    harness.fake.set_image("web:1", Image { id: Some("sha256:new".into()), life: Life::Missing, ..Image::default() });
    crash(&mut harness, "web");
    assert_runs(&harness, &id, 1);
    harness.edit("web", |pod| pod["spec"]["containers"][0]["image"] = "web:2".into());
    harness.secs(60);
    assert_ne!(harness.id("web"), id);
}
