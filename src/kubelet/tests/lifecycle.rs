//! Pod lifecycle: start, crash, update and admission.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::time::KubeTime;

use crate::action::{DnsSpec, PodStep};
use crate::fake::{Image, Life};

use super::harness::{Harness, web};

fn exits(after_secs: u64, code: i32) -> Image {
    let life = Life::Exit { after: Duration::from_secs(after_secs), code, message: "bye".into() };
    Image { life, ..Image::default() }
}

#[test]
fn running_pod_has_upstream_status_and_events() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    harness.secs(2);
    assert_eq!(
        harness.events("web"),
        [
            "Pulled: Container image \"web:1\" already present on machine",
            "Created: Created container: web",
            "Started: Started container web",
        ]
    );
    assert!(harness.notes.iter().all(|(_, n)| n.field_path == "spec.containers{web}" && n.component == "kubelet"));
    let status = harness.status("web");
    assert_eq!((&status["phase"], &status["qosClass"]), (&json!("Running"), &json!("BestEffort")));
    assert_eq!((&status["podIP"], &status["podIPs"]), (&json!("10.240.1.2"), &json!([{"ip": "10.240.1.2"}])));
    assert_eq!((&status["hostIP"], &status["hostIPs"]), (&json!("192.0.2.1"), &json!([{"ip": "192.0.2.1"}])));
    for condition in ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"] {
        assert_eq!(harness.condition("web", condition)["status"], "True", "{condition}");
    }
    let web = harness.container("web");
    assert_eq!((&web["ready"], &web["started"], &web["restartCount"]), (&json!(true), &json!(true), &json!(0)));
    assert_eq!((&web["image"], &web["imageID"]), (&json!("web:1"), &json!("sha256:web:1")));
    assert!(web["containerID"].as_str().unwrap().starts_with("docker://"));
    assert!(web["state"]["running"]["startedAt"].is_string());
}

#[test]
fn a_pod_waits_as_container_creating() {
    let mut harness = Harness::new();
    harness.secs(1);
    harness.pod("web", web());
    let status = harness.status("web");
    assert_eq!(status["phase"], "Pending");
    assert_eq!(harness.container("web")["state"], json!({"waiting": {"reason": "ContainerCreating"}}));
    let ready = harness.condition("web", "Ready");
    assert_eq!((&ready["status"], &ready["reason"]), (&json!("False"), &json!("ContainersNotReady")));
    assert_eq!(ready["message"], "containers with unready status: [web]");
    assert!(status["podIP"].is_null());
}

#[test]
fn an_idle_node_writes_and_does_nothing() {
    let mut harness = Harness::new();
    for n in 0..30 {
        harness.pod(&format!("web-{n}"), web());
    }
    harness.secs(30);
    assert!((0..30).all(|n| harness.status(&format!("web-{n}"))["phase"] == "Running"));
    harness.clear();
    harness.secs(1200);
    assert_eq!((harness.actions.len(), harness.statuses.len(), harness.notes.len(), harness.node.len()), (0, 0, 0, 0));
}

#[test]
fn crashing_container_is_restarted_with_backoff() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", exits(1, 3));
    harness.pod("web", web());
    harness.secs(12);
    let web = harness.container("web");
    assert_eq!((&web["restartCount"], &web["ready"]), (&json!(1), &json!(false)));
    assert_eq!(web["state"]["waiting"]["reason"], "CrashLoopBackOff");
    let uid = super::world::uid(&super::harness::key("web"));
    let message = format!("back-off 10s restarting failed container=web pod=web_default({uid})");
    assert_eq!(web["state"]["waiting"]["message"], message);
    let last = &web["lastState"]["terminated"];
    assert_eq!((&last["exitCode"], &last["reason"], &last["message"]), (&json!(3), &json!("Error"), &json!("bye")));
    assert_eq!(harness.status("web")["phase"], "Running");
    harness.secs(1000);
    let gaps: Vec<u64> = harness.starts().windows(2).map(|w| w[1] - w[0]).collect();
    for (gap, expected) in gaps.iter().zip([1, 11, 21, 41, 81, 161, 301]) {
        assert!((expected..=expected + 1).contains(gap), "{gaps:?}");
    }
    let back_off = format!("BackOff: Back-off restarting failed container web in pod web_default({uid})");
    assert_eq!(harness.events("web").iter().filter(|t| **t == back_off).count(), harness.starts().len() - 1);
    // The last run and the one before are kept for `logs --previous`.
    assert_eq!(harness.fake.listed()[0].containers.len(), 2);
    assert_eq!((harness.fake.overlaps(), harness.fake.repeats()), (&[][..], &[][..]));
}

#[test]
fn restart_policies_end_in_their_phases() {
    for (policy, code, phase, starts) in [
        ("Never", 0, "Succeeded", 1),
        ("Never", 1, "Failed", 1),
        ("OnFailure", 0, "Succeeded", 1),
        ("OnFailure", 1, "Running", 3),
        ("Always", 0, "Running", 3),
    ] {
        let mut harness = Harness::new();
        harness.fake.set_image("web:1", exits(1, code));
        harness.pod("web", json!({"restartPolicy": policy, "containers": [{"name": "web", "image": "web:1"}]}));
        harness.secs(18);
        assert_eq!(harness.status("web")["phase"], phase, "{policy} {code}");
        assert_eq!(harness.fake.starts().len(), starts, "{policy} {code}");
        if phase == "Succeeded" {
            assert_eq!(harness.condition("web", "Ready")["reason"], "PodCompleted");
            assert_eq!(harness.condition("web", "Initialized")["reason"], "PodCompleted");
            assert_eq!(harness.container("web")["state"]["terminated"]["reason"], "Completed");
        }
        assert_eq!(harness.fake.listed()[0].containers.len(), starts.min(2), "logs are kept");
    }
}

#[test]
fn init_containers_run_in_order_before_the_others() {
    let mut harness = Harness::new();
    harness.fake.set_image("init:1", exits(2, 0));
    let init = |name: &str| json!({"name": name, "image": "init:1"});
    harness.pod(
        "web",
        json!({"initContainers": [init("a"), init("b")], "containers": [{"name": "web", "image": "web:1"}]}),
    );
    harness.secs(4);
    assert_eq!(harness.status("web")["phase"], "Pending");
    assert_eq!(harness.container("web")["state"]["waiting"]["reason"], "PodInitializing");
    let initialized = harness.condition("web", "Initialized");
    assert_eq!(initialized["message"], "containers with incomplete status: [b]");
    harness.secs(4);
    let names: Vec<&str> = harness.fake.starts().iter().map(|s| s.container.as_str()).collect();
    assert_eq!(names, ["a", "b", "web"]);
    assert_eq!(harness.status("web")["phase"], "Running");
    assert_eq!(harness.condition("web", "Initialized")["status"], "True");
    assert_eq!(harness.status("web")["initContainerStatuses"][0]["ready"], true);
    let starts = harness.fake.starts().len();
    harness.secs(60);
    assert_eq!(harness.fake.starts().len(), starts, "init containers do not run again");
}

#[test]
fn a_failing_init_container_is_retried_or_fails_the_pod() {
    for (policy, phase) in [("Always", "Pending"), ("Never", "Failed")] {
        let mut harness = Harness::new();
        harness.fake.set_image("init:1", exits(1, 1));
        harness.pod(
            "web",
            json!({"restartPolicy": policy, "initContainers": [{"name": "a", "image": "init:1"}],
            "containers": [{"name": "web", "image": "web:1"}]}),
        );
        harness.secs(30);
        assert_eq!(harness.status("web")["phase"], phase);
        assert!(harness.fake.starts().iter().all(|s| s.container == "a"));
        assert_eq!(harness.fake.starts().len() > 1, policy == "Always");
    }
}

#[test]
fn a_sidecar_starts_first_outlives_the_others_and_does_not_keep_a_job_alive() {
    let mut harness = Harness::new();
    harness.fake.set_image("work:1", exits(5, 0));
    harness.pod(
        "job",
        json!({"restartPolicy": "Never",
        "initContainers": [{"name": "proxy", "image": "web:1", "restartPolicy": "Always"}],
        "containers": [{"name": "work", "image": "work:1"}]}),
    );
    harness.secs(3);
    assert_eq!(harness.status("job")["phase"], "Running");
    harness.secs(10);
    let names: Vec<&str> = harness.fake.starts().iter().map(|s| s.container.as_str()).collect();
    assert_eq!(names, ["proxy", "work"]);
    assert_eq!(harness.status("job")["phase"], "Succeeded");
    assert!(harness.status("job")["initContainerStatuses"][0]["state"]["terminated"].is_object());

    harness.pod(
        "app",
        json!({"initContainers": [{"name": "proxy", "image": "web:1", "restartPolicy": "Always"}],
        "containers": [{"name": "app", "image": "web:2"}]}),
    );
    harness.secs(3);
    let proxy = harness.status("app")["initContainerStatuses"][0]["containerID"].clone();
    harness.fake.kill(harness.now(), proxy.as_str().unwrap().trim_start_matches("docker://"));
    harness.secs(2);
    assert_eq!(harness.status("app")["initContainerStatuses"][0]["restartCount"], 1);
    assert_eq!(harness.container("app")["restartCount"], 0);
    harness.clear();
    harness.delete("app", 30);
    harness.secs(3);
    assert!(
        matches!(harness.steps()[..], [PodStep::StopContainer { .. }, PodStep::RemovePod { .. }]),
        "{:?}",
        harness.steps()
    );
    assert_eq!(harness.finished, ["app"]);
}

#[test]
fn a_changed_image_replaces_the_container_in_place() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    harness.secs(2);
    let before = harness.id("web");
    harness.edit("web", |pod| pod["spec"]["containers"][0]["image"] = json!("web:2"));
    harness.secs(2);
    assert_ne!(harness.id("web"), before);
    let web = harness.container("web");
    assert_eq!((&web["image"], &web["restartCount"]), (&json!("web:2"), &json!(1)));
    assert!(harness.events("web").contains(&"Killing: Container web definition changed, will be restarted".to_owned()));
}

#[test]
fn a_host_network_pod_has_the_hosts_address() {
    let mut harness = Harness::new();
    let mut spec = web();
    spec["hostNetwork"] = json!(true);
    harness.pod("web", spec);
    harness.secs(2);
    assert_eq!(harness.status("web")["podIP"], "192.0.2.1");
    assert_eq!(harness.fake.listed()[0].sandbox.as_ref().unwrap().address, None);
}

#[test]
fn a_pod_gets_the_name_servers_that_the_host_has_when_it_starts() {
    let mut harness = Harness::new();
    harness.kubelet.set_upstream_dns(DnsSpec { servers: vec!["192.0.2.99".into()], ..DnsSpec::default() });
    let mut spec = web();
    spec["dnsPolicy"] = json!("Default");
    harness.pod("web", spec);
    harness.secs(2);
    let servers = harness.actions.iter().find_map(|(_, action)| match &action.step {
        PodStep::CreateSandbox(spec) => Some(spec.dns.servers.clone()),
        _ => None,
    });
    assert_eq!(servers, Some(vec!["192.0.2.99".to_owned()]));
}

#[test]
fn admission_rejects_pods_that_do_not_fit() {
    let mut harness = Harness::new();
    harness.apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
        "spec": {"unschedulable": true},
        "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "3"}}}));
    harness.secs(1);
    let requesting =
        |cpu: &str| json!({"containers": [{"name": "web", "image": "web:1", "resources": {"requests": {"cpu": cpu}}}]});
    harness.pod("a", requesting("1500m"));
    harness.pod("b", requesting("1"));
    harness.secs(2);
    assert_eq!(harness.status("a")["phase"], "Running", "admission ignores a cordon");
    let b = harness.status("b");
    assert_eq!((&b["phase"], &b["reason"]), (&json!("Failed"), &json!("OutOfcpu")));
    let why = "Node didn't have enough resource: cpu, requested: 1000, used: 1500, capacity: 2000";
    assert_eq!(b["message"], format!("Pod was rejected: {why}"));
    assert_eq!((&b["containerStatuses"], &b["podIP"]), (&Value::Null, &Value::Null), "kubectl shows the reason");
    assert_eq!(harness.events("b"), [format!("OutOfcpu: {why}")]);
    harness.edit("a", |_| {});
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(2);
    assert_eq!(harness.status("a")["phase"], "Running", "a running pod is not admitted again");
    for name in ["c", "d", "e"] {
        harness.pod(name, web());
    }
    harness.secs(3);
    let phases: Vec<Value> = ["c", "d", "e"].map(|n| harness.status(n)["phase"].clone()).into();
    assert_eq!(phases.iter().filter(|p| **p == "Running").count(), 2);
    assert_eq!(phases.iter().filter(|p| **p == "Failed").count(), 1);
}

#[test]
fn terminal_pod_frees_its_capacity() {
    let mut harness = Harness::new();
    harness.apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
        "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "3"}}}));
    let life = Life::Exit { after: Duration::from_millis(100), code: 0, message: String::new() };
    harness.fake.set_image("brief:1", Image { life, ..Image::default() });
    let requesting = |image: &str| json!({"containers": [{"name": "web", "image": image, "resources": {"requests": {"cpu": "1500m"}}}]});
    harness.pod("a", requesting("brief:1"));
    harness.secs(5);
    assert_eq!(harness.status("a")["phase"], "Running", "the container will restart");
    harness.delete("a", 5);
    assert_eq!(harness.status("a")["phase"], "Succeeded", "though its sandbox is still there");
    harness.pod("b", requesting("web:1"));
    harness.secs(2);
    assert_eq!(harness.status("b")["phase"], "Running");
}

#[test]
fn readiness_gates_and_foreign_conditions_are_respected() {
    let mut harness = Harness::new();
    let mut spec = web();
    spec["readinessGates"] = json!([{"conditionType": "example.org/lb"}]);
    harness.pod("web", spec);
    harness.secs(2);
    assert_eq!(harness.condition("web", "Ready")["reason"], "ReadinessGatesNotReady");
    assert_eq!(harness.condition("web", "ContainersReady")["status"], "True");
    harness.edit("web", |pod| {
        let gate = json!({"type": "example.org/lb", "status": "True"});
        pod["status"]["conditions"].as_array_mut().unwrap().push(gate);
    });
    assert_eq!(harness.condition("web", "Ready")["status"], "True");
    assert_eq!(harness.condition("web", "example.org/lb")["status"], "True");
}

#[test]
fn transition_times_move_only_with_their_condition() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    harness.secs(2);
    let since = harness.condition("web", "Ready")["lastTransitionTime"].clone();
    let start = harness.status("web")["startTime"].clone();
    harness.secs(100);
    harness.fake.kill(harness.now(), &harness.id("web"));
    harness.secs(5);
    let again = harness.condition("web", "Ready")["lastTransitionTime"].clone();
    assert_ne!(again, since, "it was not ready for a moment");
    assert_eq!(harness.status("web")["startTime"], start);
    assert_eq!(harness.condition("web", "PodReadyToStartContainers")["lastTransitionTime"], since);
    let parse = |v: &Value| serde_json::from_value::<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>(v.clone());
    assert!(Wall::of(&parse(&again).unwrap()) > Wall::of(&parse(&since).unwrap()));
}

#[test]
fn status_has_the_observed_generation_and_keeps_a_clients_message() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    harness.secs(2);
    harness.edit("web", |pod| {
        pod["metadata"]["generation"] = 2.into();
        pod["spec"]["activeDeadlineSeconds"] = 100.into();
        pod["status"]["reason"] = "E2E".into();
        pod["status"]["message"] = "from a client".into();
    });
    harness.secs(20);
    let status = harness.status("web");
    assert_eq!(
        json!([status["observedGeneration"], status["reason"], status["message"]]),
        json!([2, "E2E", "from a client"])
    );
    assert_eq!(harness.condition("web", "Ready")["observedGeneration"], 2);
}
