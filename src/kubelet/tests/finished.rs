//! Finished pods keep their logs and release everything else.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::PodStep;
use crate::fake::{Image, Life};

use super::harness::{Harness, web};

fn setup() -> Harness {
    let mut harness = Harness::new();
    let life = Life::Exit { after: Duration::from_secs(2), code: 0, message: String::new() };
    harness.fake.set_image("work:1", Image { life, ..Image::default() });
    harness
}

fn work(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "work", "image": "work:1"}]})
}

/// Asserts that only a pod's containers remain and that its status still has its IP.
fn assert_only_containers_remain(harness: &Harness, name: &str) {
    let listed = harness.fake.listed();
    let pod = listed.iter().find(|p| p.pod.name == name).expect("the pod is listed");
    assert_eq!((&pod.sandbox, pod.sandboxed, pod.containers.len()), (&None, false, 1), "{name}");
    let status = harness.status(name);
    assert_eq!(status["phase"], "Succeeded", "{name}");
    assert!(status["podIP"].as_str().is_some_and(|ip| ip.starts_with("10.240.1.")), "{name}: {status:#}");
    assert_eq!(harness.condition(name, "PodReadyToStartContainers")["status"], "False");
}

#[test]
fn finished_pods_release_their_addresses() {
    let mut harness = setup();
    for n in 0..300 {
        harness.pod(&format!("work-{n}"), work("Never"));
        harness.run(Duration::from_millis(200));
    }
    harness.secs(4);
    for n in [0, 252, 253, 299] {
        assert_only_containers_remain(&harness, &format!("work-{n}"));
    }
    harness.clear();
    harness.secs(60);
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(60);
    assert_eq!((harness.steps().len(), harness.statuses.len()), (0, 0), "finished pods cause no further work");
    harness.pod("web", web());
    harness.secs(2);
    assert_eq!(harness.status("web")["phase"], "Running");
}

#[test]
fn sandboxes_left_by_earlier_agent_are_removed() {
    for rebooted in [false, true] {
        let mut harness = setup();
        harness.pod("done", work("Never"));
        harness.secs(1);
        assert!(harness.fake.listed()[0].sandbox.is_some());
        harness.kill_agent();
        harness.secs(5);
        harness.edit("done", |pod| pod["status"]["phase"] = json!("Succeeded"));
        if rebooted {
            harness.fake.stop_daemon(harness.now(), false);
            harness.fake.start_daemon(harness.now());
        }
        harness.restart_agent(Duration::from_secs(1));
        harness.secs(2);
        let pod = &harness.fake.listed()[0];
        assert_eq!((&pod.sandbox, pod.sandboxed, pod.containers.len()), (&None, false, 1), "rebooted: {rebooted}");
        harness.pod("web", web());
        harness.secs(2);
        assert_eq!(harness.status("web")["phase"], "Running");
    }
}

#[test]
fn pod_ip_is_restored_after_lost_status() {
    let mut harness = setup();
    harness.pod("done", work("OnFailure"));
    harness.secs(1);
    harness.save_statuses();
    harness.secs(5);
    let address = harness.status("done")["podIP"].clone();
    assert_only_containers_remain(&harness, "done");
    harness.kill_agent();
    harness.revert_statuses();
    assert_eq!(harness.status("done")["phase"], "Running");
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(2);
    assert_only_containers_remain(&harness, "done");
    assert_eq!(harness.status("done")["podIP"], address);
    assert_eq!(harness.fake.starts().len(), 1, "its work is not done twice");
}

#[test]
fn a_finished_pod_reports_when_its_volumes_are_unmounted() {
    let mut harness = setup();
    let mut spec = work("Never");
    spec["volumes"] = json!([{"name": "data", "nfs": {"server": "nas.example", "path": "/"}}]);
    harness.pod("done", spec);
    harness.secs(6);
    let has_sandbox = |status: &Value| status["conditions"][0]["status"] == "True";
    let finished = harness.statuses.iter().filter(|(_, status)| status["phase"] == "Succeeded");
    assert_eq!(Vec::from_iter(finished.map(|(_, status)| has_sandbox(status))), [true, false]);
    assert_only_containers_remain(&harness, "done");

    // The agent died after the unmount, before the second status was stored.
    harness.kill_agent();
    harness.edit("done", |pod| pod["status"]["conditions"][0]["status"] = json!("True"));
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(2);
    assert_only_containers_remain(&harness, "done");
}

#[test]
fn a_pod_between_two_runs_keeps_its_sandbox() {
    let mut harness = setup();
    harness.pod("again", work("Always"));
    harness.secs(2);
    let sandbox = harness.fake.listed()[0].sandbox.clone();
    assert!(sandbox.is_some());
    for _ in 0..20 {
        harness.secs(5);
        assert_eq!(harness.fake.listed()[0].sandbox, sandbox);
    }
    assert!(harness.fake.starts().len() > 3, "it did run again");
    assert!(!harness.steps().contains(&&PodStep::RemoveSandbox));
}

#[test]
fn node_reports_address_exhaustion_while_it_lasts() {
    let mut harness = setup();
    let unavailable = |harness: &Harness| {
        let conditions = harness.node.last().expect("a status")["conditions"].as_array().expect("conditions").clone();
        conditions.into_iter().find(|c| c["type"] == "NetworkUnavailable")
    };
    harness.secs(1);
    for n in 0..253 {
        assert_eq!(unavailable(&harness), None, "after {n} pods");
        harness.pod(&format!("web-{n}"), web());
        harness.run(Duration::from_millis(200));
    }
    harness.pod("late", web());
    harness.secs(20);
    let condition = unavailable(&harness).expect("the node reports NetworkUnavailable");
    assert_eq!((&condition["status"], &condition["reason"]), (&json!("True"), &json!("NoFreeAddress")));
    assert_eq!(condition["message"], "no free address in 10.240.1.0/24: 253 pods have one");
    assert_eq!(harness.status("late")["phase"], "Pending");
    let why = "FailedCreatePodSandBox: Failed to create pod sandbox: no free address in 10.240.1.0/24";
    assert!(harness.events("late").iter().any(|t| t == why), "{:?}", harness.events("late"));
    harness.delete("web-7", 1);
    harness.secs(2);
    assert_eq!(harness.status("late")["phase"], "Running", "the pod does not wait for its backoff");
    harness.delete("web-8", 1);
    harness.secs(2);
    assert_eq!(unavailable(&harness), None);
}
