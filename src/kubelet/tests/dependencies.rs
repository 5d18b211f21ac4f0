//! Start order: containers that wait for workloads and for each other.

use std::time::Duration;

use serde_json::{Value, json};

use skein_object::Key;
use skein_state::store::UNREACHABLE;

use crate::action::PodStep;
use crate::fake::{Image, Life};

use super::harness::{Harness, key, web};
use super::world;

/// Returns a node whose pod `web` waits for `dependency`.
fn waiting_for(dependency: &Value) -> Harness {
    let mut harness = Harness::new();
    harness.pod_with_options("web", web(), &json!({"web": {"waitFor": [dependency]}}));
    harness.secs(2);
    harness
}

fn object(kind: &str, name: &str, owner: Option<&Value>, mut rest: Value) -> Value {
    let version = match kind {
        "Pod" => "v1",
        "Job" => "batch/v1",
        _ => "apps/v1",
    };
    (rest["apiVersion"], rest["kind"]) = (version.into(), kind.into());
    (rest["metadata"]["name"], rest["metadata"]["namespace"]) = (name.into(), "default".into());
    if let Some(owner) = owner {
        let uid = world::uid(&Key::of(owner).unwrap());
        rest["metadata"]["ownerReferences"] = json!([{"uid": uid, "controller": true, "kind": owner["kind"]}]);
    }
    rest
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "db", "image": image}]}})
}

fn pod(name: &str, owner: &Value, ready: bool) -> Value {
    let status = json!({"containerStatuses": [{"name": "db", "containerID": "docker://1", "ready": ready}]});
    object("Pod", name, Some(owner), json!({"spec": {"nodeName": "n2"}, "status": status}))
}

fn replica_set(name: &str, owner: &Value, image: &str) -> Value {
    let mut template = template(image);
    template["metadata"]["labels"]["pod-template-hash"] = name.into();
    object("ReplicaSet", name, Some(owner), json!({"spec": {"template": template}}))
}

fn is_started(harness: &Harness) -> bool {
    harness.steps().iter().any(|step| matches!(step, PodStep::StartContainer(_)))
}

fn waiting(harness: &Harness) -> Value {
    harness.container("web")["state"]["waiting"].clone()
}

#[test]
fn only_all_ready_pods_of_the_current_template_end_the_wait() {
    let mut harness = waiting_for(&json!({"kind": "Deployment", "name": "db", "condition": "ready"}));
    assert_eq!(waiting(&harness)["message"], "waiting for Deployment db to be ready, but it does not exist");
    assert!(harness.status("web")["podIP"].is_string() && harness.count("web", "Pulled") == 1);
    let db = object("Deployment", "db", None, json!({"spec": {"replicas": 2, "template": template("db:2")}}));
    let (old, new) = (replica_set("old", &db, "db:1"), replica_set("new", &db, "db:2"));
    let pods = [pod("a", &old, true), pod("b", &old, true), pod("c", &new, true), pod("d", &new, false)];
    for object in [db, old, new.clone()].into_iter().chain(pods) {
        harness.apply(object);
    }
    harness.secs(60);
    assert_eq!(waiting(&harness)["message"], "waiting for Deployment db to be ready");
    assert!(!is_started(&harness) && harness.kubelet.awaits(&key("d")));
    assert_eq!(harness.count("web", "WaitingForDependency"), 2);

    harness.apply(pod("d", &new, true));
    assert!(is_started(&harness), "no time has passed");
    assert!(!harness.kubelet.awaits(&key("d")));

    harness.secs(2);
    harness.apply(pod("d", &new, false));
    harness.fake.kill(harness.now(), &harness.id("web"));
    harness.secs(5);
    assert_eq!(harness.starts().len(), 2, "a restart does not wait");
}

#[test]
fn a_daemon_set_is_judged_by_its_current_revision() {
    let mut harness = waiting_for(&json!({"kind": "DaemonSet", "name": "db", "condition": "started"}));
    let db = object("DaemonSet", "db", None, json!({"spec": {"template": template("db:2")}}));
    harness.apply(db.clone());
    for (hash, image) in [("aaa", "db:1"), ("bbb", "db:2")] {
        assert!(!is_started(&harness));
        let (mut patch, mut pod) = (template(image), pod(hash, &db, false));
        patch["$patch"] = "replace".into();
        pod["metadata"]["labels"] = json!({"controller-revision-hash": hash});
        let data = json!({"data": {"spec": {"template": patch}}});
        harness.apply(object("ControllerRevision", &format!("db-{hash}"), Some(&db), data));
        harness.apply(pod);
    }
    assert!(is_started(&harness));
}

#[test]
fn a_failed_job_is_reported_and_its_replacement_ends_the_wait() {
    let mut harness = waiting_for(&json!({"kind": "Job", "name": "db", "condition": "completed"}));
    harness.apply(object("Job", "db", None, json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}})));
    assert_eq!(waiting(&harness)["reason"], "DependencyFailed");
    let job = object("Job", "db", None, json!({}));
    let mut pod = pod("a", &job, true);
    harness.apply(job);
    harness.apply(pod.clone());
    assert!(!is_started(&harness));
    pod["status"]["phase"] = "Succeeded".into();
    harness.apply(pod);
    assert!(is_started(&harness));
}

#[test]
fn an_optional_dependency_may_be_missing() {
    assert!(is_started(&waiting_for(&json!({"kind": "Job", "name": "db", "condition": "ready", "optional": true}))));
}

#[test]
fn a_container_waits_for_another_of_its_pod() {
    for (code, starts) in [(0, vec![0, 5]), (3, vec![0])] {
        let mut harness = Harness::new();
        let life = Life::Exit { after: Duration::from_secs(5), code, message: String::new() };
        harness.fake.set_image("db:1", Image { life, ..Image::default() });
        let spec = json!({"containers": [{"name": "web", "image": "web:1"}, {"name": "db", "image": "db:1"}]});
        let wait = json!([{"container": "db", "condition": "completed"}]);
        harness.pod_with_options("web", spec, &json!({"web": {"waitFor": wait}, "db": {"restart": "no"}}));
        harness.secs(30);
        assert_eq!(harness.starts(), starts);
        assert_eq!(waiting(&harness)["reason"] == "DependencyFailed", code != 0);
    }
}

/// Returns a node whose pod `web` is never restarted and waits for the Deployment `db`, and the ReplicaSet of that.
fn waiting_for_db(condition: &str) -> (Harness, Value) {
    let mut harness = Harness::new();
    let db = object("Deployment", "db", None, json!({"spec": {"template": template("db:1")}}));
    let set = replica_set("set", &db, "db:1");
    harness.apply(db);
    harness.apply(set.clone());
    let wait = json!([{"kind": "Deployment", "name": "db", "condition": condition}]);
    harness.pod_with_options("web", web(), &json!({"web": {"waitFor": wait, "restart": "no"}}));
    (harness, set)
}

fn starts_after(harness: &mut Harness, object: Value) -> usize {
    harness.apply(object);
    harness.secs(30);
    harness.starts().len()
}

#[test]
fn a_reboot_waits_again_except_for_a_stopped_dependency() {
    for condition in ["started", "ready"] {
        let (mut harness, set) = waiting_for_db(condition);
        assert_eq!(starts_after(&mut harness, pod("a", &set, true)), 1);
        harness.reboot();
        let mut booting = pod("a", &set, false);
        booting["status"]["containerStatuses"][0]["state"] = json!({"waiting": {"reason": "ContainerCreating"}});
        assert_eq!(starts_after(&mut harness, booting), 1, "{condition}");
        harness.restart_agent(Duration::from_secs(1));
        assert_eq!(starts_after(&mut harness, pod("a", &set, true)), 2);
        harness.reboot();
        assert_eq!(starts_after(&mut harness, object("Deployment", "db", None, json!({"spec": {"replicas": 0}}))), 3);
    }
}

#[test]
fn a_dependency_that_needs_a_lost_node_is_skipped_until_the_container_fails() {
    let (mut harness, set) = waiting_for_db("ready");
    let taint = json!({"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": harness.now().wall.to_string()});
    harness.apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": {"taints": [taint]}}));
    assert_eq!(starts_after(&mut harness, pod("a", &set, false)), 0, "the dependency may fail over too");
    let status = json!({"conditions": [{"type": "PodScheduled", "status": "False"}]});
    let replacement = object("Pod", "b", Some(&set), json!({"spec": {"containers": []}, "status": status}));
    assert_eq!((starts_after(&mut harness, replacement), harness.count("web", "DependencyLost")), (1, 1));
    harness.fake.kill(harness.now(), &harness.id("web"));
    harness.secs(30);
    assert_eq!(waiting(&harness)["message"], "waiting for Deployment db to be ready, but it needs the lost node n2");
    assert_eq!(starts_after(&mut harness, pod("a", &set, true)), 2);
}
