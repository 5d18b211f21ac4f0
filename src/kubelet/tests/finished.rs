//! Finished pods keep their logs and release everything else.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::PodStep;
use crate::fake::{Image, Life};

use super::harness::{Harness, web};

fn setup() -> Harness {
    let mut drive = Harness::new();
    let life = Life::Exit { after: Duration::from_secs(2), code: 0, message: String::new() };
    drive.fake.set_image("work:1", Image { life, ..Image::default() });
    drive
}

fn work(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "work", "image": "work:1"}]})
}

/// Asserts that only a pod's containers remain and that its status still has its IP.
fn assert_only_containers_remain(drive: &Harness, name: &str) {
    let listed = drive.fake.listed();
    let pod = listed.iter().find(|p| p.pod.name == name).expect("the pod is listed");
    assert_eq!((&pod.sandbox, pod.sandboxed, pod.containers.len()), (&None, false, 1), "{name}");
    let status = drive.status(name);
    assert_eq!(status["phase"], "Succeeded", "{name}");
    assert!(status["podIP"].as_str().is_some_and(|ip| ip.starts_with("10.240.1.")), "{name}: {status:#}");
    assert_eq!(drive.condition(name, "PodReadyToStartContainers")["status"], "False");
}

#[test]
fn finished_pods_release_their_addresses() {
    let mut drive = setup();
    for n in 0..300 {
        drive.pod(&format!("work-{n}"), work("Never"));
        drive.run(Duration::from_millis(200));
    }
    drive.secs(4);
    for n in [0, 252, 253, 299] {
        assert_only_containers_remain(&drive, &format!("work-{n}"));
    }
    drive.clear();
    drive.secs(60);
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(60);
    assert_eq!((drive.steps().len(), drive.statuses.len()), (0, 0), "finished pods cause no further work");
    drive.pod("web", web());
    drive.secs(2);
    assert_eq!(drive.status("web")["phase"], "Running");
}

#[test]
fn sandboxes_left_by_earlier_agent_are_removed() {
    for rebooted in [false, true] {
        let mut drive = setup();
        drive.pod("done", work("Never"));
        drive.secs(1);
        assert!(drive.fake.listed()[0].sandbox.is_some());
        drive.kill_agent();
        drive.secs(5);
        drive.edit("done", |pod| pod["status"]["phase"] = json!("Succeeded"));
        if rebooted {
            drive.fake.stop_daemon(drive.now(), false);
            drive.fake.start_daemon(drive.now());
        }
        drive.restart_agent(Duration::from_secs(1));
        drive.secs(2);
        let pod = &drive.fake.listed()[0];
        assert_eq!((&pod.sandbox, pod.sandboxed, pod.containers.len()), (&None, false, 1), "rebooted: {rebooted}");
        drive.pod("web", web());
        drive.secs(2);
        assert_eq!(drive.status("web")["phase"], "Running");
    }
}

#[test]
fn pod_ip_is_restored_after_lost_status() {
    let mut drive = setup();
    drive.pod("done", work("OnFailure"));
    drive.secs(1);
    drive.save_statuses();
    drive.secs(5);
    let address = drive.status("done")["podIP"].clone();
    assert_only_containers_remain(&drive, "done");
    drive.kill_agent();
    drive.revert_statuses();
    assert_eq!(drive.status("done")["phase"], "Running");
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(2);
    assert_only_containers_remain(&drive, "done");
    assert_eq!(drive.status("done")["podIP"], address);
    assert_eq!(drive.fake.starts().len(), 1, "its work is not done twice");
}

#[test]
fn a_finished_pod_reports_when_its_volumes_are_unmounted() {
    let mut drive = setup();
    let mut spec = work("Never");
    spec["volumes"] = json!([{"name": "data", "nfs": {"server": "nas.example", "path": "/"}}]);
    drive.pod("done", spec);
    drive.secs(6);
    let has_sandbox = |status: &Value| status["conditions"][0]["status"] == "True";
    let finished = drive.statuses.iter().filter(|(_, status)| status["phase"] == "Succeeded");
    assert_eq!(Vec::from_iter(finished.map(|(_, status)| has_sandbox(status))), [true, false]);
    assert_only_containers_remain(&drive, "done");

    // The agent died after the unmount, before the second status was stored.
    drive.kill_agent();
    drive.edit("done", |pod| pod["status"]["conditions"][0]["status"] = json!("True"));
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(2);
    assert_only_containers_remain(&drive, "done");
}

#[test]
fn a_pod_between_two_runs_keeps_its_sandbox() {
    let mut drive = setup();
    drive.pod("again", work("Always"));
    drive.secs(2);
    let sandbox = drive.fake.listed()[0].sandbox.clone();
    assert!(sandbox.is_some());
    for _ in 0..20 {
        drive.secs(5);
        assert_eq!(drive.fake.listed()[0].sandbox, sandbox);
    }
    assert!(drive.fake.starts().len() > 3, "it did run again");
    assert!(!drive.steps().contains(&&PodStep::RemoveSandbox));
}

#[test]
fn node_reports_address_exhaustion_while_it_lasts() {
    let mut drive = setup();
    let unavailable = |drive: &Harness| {
        let conditions = drive.node.last().expect("a status")["conditions"].as_array().expect("conditions").clone();
        conditions.into_iter().find(|c| c["type"] == "NetworkUnavailable")
    };
    drive.secs(1);
    for n in 0..253 {
        assert_eq!(unavailable(&drive), None, "after {n} pods");
        drive.pod(&format!("web-{n}"), web());
        drive.run(Duration::from_millis(200));
    }
    drive.pod("late", web());
    drive.secs(20);
    let condition = unavailable(&drive).expect("the node reports NetworkUnavailable");
    assert_eq!((&condition["status"], &condition["reason"]), (&json!("True"), &json!("NoFreeAddress")));
    assert_eq!(condition["message"], "no free address in 10.240.1.0/24: 253 pods have one");
    assert_eq!(drive.status("late")["phase"], "Pending");
    let why = "FailedCreatePodSandBox: Failed to create pod sandbox: no free address in 10.240.1.0/24";
    assert!(drive.events("late").iter().any(|t| t == why), "{:?}", drive.events("late"));
    drive.delete("web-7", 1);
    drive.secs(2);
    assert_eq!(drive.status("late")["phase"], "Running", "the pod does not wait for its backoff");
    drive.delete("web-8", 1);
    drive.secs(2);
    assert_eq!(unavailable(&drive), None);
}
