//! Status written by kubelets, controllers and clients, and how the layers combine.

use super::*;

fn published_status(rig: &Rig, key: &Key) -> Value {
    rig.get(key).unwrap()["status"].clone()
}

#[test]
fn observation_is_published_immediately_and_persisted_lazily() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    let key = pod_key("a");
    let receipt = rig.submit_as(Author::Kubelet, status(&key, json!({"phase": "Running"}))).unwrap();
    let Receipt::Published(committed) = receipt else { panic!("{receipt:?}") };
    assert_eq!(committed.entry.value()["status"], json!({"phase": "Running", "qosClass": "BestEffort"}));
    assert_eq!(rig.entry(&key).phase.as_deref(), Some("Running"));
    let again = rig.submit_as(Author::Kubelet, status(&key, json!({"phase": "Running"}))).unwrap();
    assert!(matches!(again, Receipt::Unchanged(_)));
    rig.submit_as(Author::Kubelet, status(&key, json!({"phase": "Failed"}))).unwrap();
    let batch = rig.store.take_batch().unwrap();
    assert!(!batch.urgent);
    assert_eq!(batch.records.len(), 1, "only the newest is worth writing");
    rig.disk.extend(batch.records);
    rig.crash();
    rig.flush();
    assert_eq!(published_status(&rig, &key)["phase"], "Failed");
}

#[test]
fn a_status_before_its_object_is_durable_waits_for_it() {
    let mut rig = Rig::new(1);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1",
        "annotations": {"skein.dev/node-id": "0a"}}, "status": {"nodeInfo": {"architecture": "amd64"}}});
    let key = Key::cluster(&kinds::NODE, "n1");
    rig.submit_as(Author::Kubelet, create(node)).unwrap();
    let Ok(Receipt::Pending(ticket)) = rig.submit_as(Author::Kubelet, status(&key, json!({"phase": "x"}))) else {
        panic!()
    };
    assert_eq!(rig.get(&key), None);
    let answers = rig.flush();
    assert_eq!(answers[1].0, ticket);
    assert_eq!(answers[1].1.entry.value()["status"]["phase"], "x");
}

#[test]
fn nodes_initial_status_is_kept_on_create() {
    let mut rig = Rig::new(1);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
        "status": {"nodeInfo": {"architecture": "amd64"}}});
    let created = rig.commit_as(Author::Kubelet, create(node.clone())).unwrap().entry.value();
    assert_eq!(created["status"]["nodeInfo"]["architecture"], "amd64");
    let mut other = node;
    other["metadata"]["name"] = "n2".into();
    let created = rig.create(other);
    assert_eq!(created["status"]["nodeInfo"]["architecture"], "", "a client's status is not kept");
}

#[test]
fn the_builtin_writer_wins_field_by_field_and_conditions_merge() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    let key = pod_key("a");
    let condition = |name: &str, status: &str| json!({"type": name, "status": status});
    rig.commit_as(
        Author::Kubelet,
        status(&key, json!({"phase": "Running", "message": "busy", "conditions": [condition("Ready", "True")]})),
    )
    .unwrap();
    let mut read = published_status(&rig, &key);
    read["phase"] = "Unknown".into();
    read["message"] = "not so busy".into();
    read["conditions"].as_array_mut().unwrap().push(condition("example.com/gate", "True"));
    rig.commit(status(&key, read.clone())).unwrap();
    let both = json!([condition("example.com/gate", "True"), condition("Ready", "True")]);
    assert_eq!(published_status(&rig, &key)["phase"], "Running");
    assert_eq!(published_status(&rig, &key)["conditions"], both);
    let again = rig.submit_as(Author::Client, status(&key, read)).unwrap();
    assert!(matches!(again, Receipt::Unchanged(_)));

    rig.commit_as(
        Author::Kubelet,
        status(&key, json!({"phase": "Running", "conditions": [condition("Ready", "False")]})),
    )
    .unwrap();
    let now = published_status(&rig, &key);
    assert_eq!(now.get("message"), None, "fields that the client wrote back are not frozen");
    assert_eq!(now["conditions"], json!([condition("example.com/gate", "True"), condition("Ready", "False")]));

    rig.flush();
    rig.crash();
    rig.flush();
    let mut without = published_status(&rig, &key);
    without["conditions"].as_array_mut().unwrap().remove(0);
    rig.commit(status(&key, without)).unwrap();
    assert_eq!(published_status(&rig, &key)["conditions"], json!([condition("Ready", "False")]));
    rig.crash();
    rig.flush();
    assert_eq!(
        published_status(&rig, &key)["conditions"],
        json!([condition("Ready", "False")]),
        "the condition stays cleared after a restart"
    );
}

#[test]
fn client_status_applies_without_other_writers() {
    let mut rig = Rig::new(1);
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}]}});
    rig.create(service);
    let key = Key::new(&kinds::SERVICE, "shop", "web");
    assert_eq!(published_status(&rig, &key), json!({"loadBalancer": {}}));
    let before = rig.disk.len();
    let ingress = json!({"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}});
    rig.commit(status(&key, ingress.clone())).unwrap();
    assert!(rig.disk.len() > before, "durable before the answer");
    rig.crash();
    rig.flush();
    assert_eq!(published_status(&rig, &key), ingress);
}

#[test]
fn client_status_wins_even_if_clock_goes_back() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    let gate = |n: u64| status(&pod_key("a"), json!({"conditions": [{"type": "x", "n": n}]}));
    for n in 1..4 {
        rig.commit(gate(n)).unwrap();
        rig.now.wall = Wall::from_secs(1_763_900_000 - 7_200 * i64::try_from(n).unwrap());
        rig.crash();
        rig.flush();
        assert_eq!(published_status(&rig, &pod_key("a"))["conditions"][0]["n"], n);
    }
}

#[test]
fn leader_status_is_published_when_durable_and_later_term_wins() {
    let mut rig = Rig::new(1);
    rig.create(deployment("web", 1, "a"));
    let key = deployment_key("web");
    let receipt = rig.submit_as(Author::Leader, status(&key, json!({"replicas": 1}))).unwrap();
    assert!(matches!(receipt, Receipt::Pending(_)));
    assert_eq!(published_status(&rig, &key), json!({}));
    rig.flush();
    assert_eq!(published_status(&rig, &key), json!({"replicas": 1}));
    let again = rig.submit_as(Author::Leader, status(&key, json!({"replicas": 1}))).unwrap();
    assert!(matches!(again, Receipt::Unchanged(_)));
    let later = rig.store.commit(rig.now, Author::Leader, Term(5), status(&key, json!({"replicas": 2})));
    assert!(later.is_ok());
    rig.flush();
    let earlier = rig.store.commit(rig.now, Author::Leader, Term(4), status(&key, json!({"replicas": 3})));
    assert_eq!(earlier, Err(Rejected::Stale { key: key.clone() }));
    rig.crash();
    rig.flush();
    let same_term = rig.store.commit(rig.now, Author::Leader, Term(5), status(&key, json!({"replicas": 4})));
    assert!(same_term.is_ok());
    rig.flush();
    assert_eq!(published_status(&rig, &key), json!({"replicas": 4}), "also in a new run of the same term");
}

#[test]
fn client_override_lasts_until_controller_writes_again() {
    for controller in [Author::Leader, Author::Caretaker] {
        let (mut rig, key) = (Rig::new(1), deployment_key("web"));
        rig.create(deployment("web", 2, "a"));
        let counted =
            json!({"replicas": 2, "readyReplicas": 2, "conditions": [{"type": "Available", "status": "True"}]});
        rig.commit_as(controller, status(&key, counted.clone())).unwrap();
        let again = rig.submit_as(Author::Client, status(&key, counted.clone())).unwrap();
        assert!(matches!(again, Receipt::Unchanged(_)));
        // Change one field, remove one, add one, and drop the condition.
        let written = json!({"replicas": 3, "unavailableReplicas": 3});
        assert_eq!(rig.commit(status(&key, written.clone())).unwrap().entry.value()["status"], written);
        rig.crash();
        rig.flush();
        assert_eq!(published_status(&rig, &key), written);
        rig.commit_as(controller, status(&key, counted.clone())).unwrap();
        assert_eq!(published_status(&rig, &key), counted);
        rig.crash();
        rig.flush();
        assert_eq!(published_status(&rig, &key), counted);
    }
}

#[test]
fn client_keeps_its_condition_when_controller_writes_it_back() {
    let (mut rig, key) = (Rig::new(1), deployment_key("web"));
    rig.create(deployment("web", 2, "a"));
    let with = |replicas: u64, audited: &str| {
        status(&key, json!({"replicas": replicas, "conditions": [{"type": "Audited", "status": audited}]}))
    };
    rig.commit_as(Author::Leader, status(&key, json!({"replicas": 0}))).unwrap();
    rig.commit(with(0, "False")).unwrap();
    rig.commit_as(Author::Leader, with(1, "False")).unwrap();
    // The controller writes again before it has seen the client's update.
    rig.submit_as(Author::Client, with(1, "True")).unwrap();
    rig.submit_as(Author::Leader, with(2, "False")).unwrap();
    rig.flush();
    assert_eq!(
        published_status(&rig, &key),
        json!({"replicas": 2, "conditions": [{"type": "Audited", "status": "True"}]})
    );
    rig.commit(status(&key, json!({"replicas": 2}))).unwrap();
    assert_eq!(published_status(&rig, &key), json!({"replicas": 2}));
}

#[test]
fn binding_sets_pod_scheduled_until_kubelet_reports() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    let key = pod_key("a");
    let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    let mut read = published_status(&rig, &key);
    read["conditions"] = json!([unschedulable]);
    rig.commit_as(Author::Leader, status(&key, read)).unwrap();
    assert_eq!(published_status(&rig, &key)["conditions"][0]["reason"], "Unschedulable");
    rig.commit_as(Author::Leader, bind(&key, "n1")).unwrap();
    assert_eq!(published_status(&rig, &key)["conditions"].as_array().unwrap().len(), 1);
    assert_eq!(published_status(&rig, &key)["conditions"][0]["status"], "True");
    let observed = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    rig.commit_as(Author::Kubelet, status(&key, json!({"phase": "Running", "conditions": [observed]}))).unwrap();
    assert_eq!(published_status(&rig, &key)["conditions"], json!([observed]));
}

#[test]
fn kubelet_cannot_write_status_of_other_kinds() {
    let mut rig = Rig::new(1);
    rig.create(deployment("web", 1, "a"));
    let refused = rig.submit_as(Author::Kubelet, status(&deployment_key("web"), json!({})));
    assert!(matches!(refused, Err(Rejected::Forbidden { .. })));
}

#[test]
fn status_and_intent_change_in_one_step() {
    let mut rig = Rig::new(1);
    let mut created = deployment("web", 1, "nginx:1");
    created["metadata"]["finalizers"] = json!(["example.com/hold"]);
    rig.create(created);
    let key = deployment_key("web");
    let whole = |rig: &Rig, replicas: u64, edit: fn(&mut Value)| {
        let mut object = rig.get(&key).unwrap();
        edit(&mut object["metadata"]);
        let (status, when) = (json!({"replicas": replicas}), Precondition::unchanged(rig.entry(&key)));
        Change::Whole { key: key.clone(), object, status, when }
    };
    let change = whole(&rig, 3, |meta| meta["labels"] = json!({"a": "b"}));
    let (before, entry) = (rig.disk.len(), rig.entry(&key).revision);
    let after = rig.commit(change.clone()).unwrap().entry;
    let value = after.value();
    assert_eq!((&value["metadata"]["labels"]["a"], &value["status"]["replicas"]), (&json!("b"), &json!(3)));
    assert!(after.revision > entry && rig.disk.len() > before);
    assert_eq!(rig.submit_as(Author::Client, change), Err(Rejected::Stale { key: key.clone() }));
    rig.crash();
    assert_eq!(rig.get(&key).unwrap()["status"]["replicas"], 3);

    rig.commit(delete(&key)).unwrap();
    let last = rig.commit(whole(&rig, 0, |meta| meta["finalizers"] = json!([]))).unwrap();
    assert!(last.removed, "no finalizer is left");
    assert_eq!(rig.get(&key), None);
    rig.crash();
    assert_eq!(rig.get(&key), None);
}

#[test]
fn client_adds_and_removes_extended_resources() {
    let (mut rig, key) = (Rig::new(1), Key::cluster(&kinds::NODE, "n1"));
    rig.create(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    let has = |amounts: Value| json!({"capacity": amounts, "allocatable": amounts});
    rig.commit_as(Author::Kubelet, status(&key, has(json!({"cpu": "2", "a.example/own": "1"})))).unwrap();
    rig.commit(status(&key, has(json!({"cpu": "9", "a.example/own": "1", "a.example/dongle": "4"})))).unwrap();
    rig.commit_as(Author::Kubelet, status(&key, has(json!({"cpu": "4"})))).unwrap();
    assert_eq!(rig.get(&key).unwrap()["status"]["allocatable"], json!({"cpu": "4", "a.example/dongle": "4"}));
    rig.commit(status(&key, has(json!({"cpu": "4"})))).unwrap();
    assert_eq!(rig.get(&key).unwrap()["status"]["allocatable"], json!({"cpu": "4"}));
}

#[test]
fn client_can_fail_a_pod_unless_it_succeeded() {
    for (observed, expected) in [("Running", "Failed"), ("Succeeded", "Succeeded")] {
        let (mut rig, key) = (Rig::new(1), pod_key("p"));
        rig.create(pod("p"));
        rig.commit_as(Author::Kubelet, status(&key, json!({"phase": observed}))).unwrap();
        rig.commit(status(&key, json!({"phase": "Failed"}))).unwrap();
        assert_eq!(rig.get(&key).unwrap()["status"]["phase"], expected);
    }
}

#[test]
fn new_objects_render_as_upstream_stores_them() {
    let mut rig = Rig::new(1);
    let volume = rig.create(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "a"}}));
    let since = &volume["metadata"]["creationTimestamp"];
    assert_eq!(volume["status"], json!({"phase": "Pending", "lastPhaseTransitionTime": since}));
    let spec = json!({"finalizers": ["kubernetes", "kubernetes"]});
    let namespace =
        rig.create(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "b"}, "spec": spec}));
    assert_eq!(namespace["spec"], spec);
}

fn status_of_version(rig: &Rig, key: &Key, status: Value) -> Change {
    Change::Status { key: key.clone(), status, when: Precondition::unchanged(rig.entry(key)) }
}

#[test]
fn a_clients_status_uses_up_the_version_before_it_is_durable() {
    // The first overrides the controller's field, and the second adds one.
    for first in [json!({"replicas": 2}), json!({"replicas": 1, "collisionCount": 2})] {
        let (mut rig, key) = (Rig::new(1), deployment_key("web"));
        rig.create(deployment("web", 1, "a"));
        rig.commit_as(Author::Leader, status(&key, json!({"replicas": 1}))).unwrap();
        let when = Precondition::unchanged(rig.entry(&key));
        let edit = Change::Update { key: key.clone(), object: deployment("web", 2, "a"), when };
        let [first, other] = [first, json!({"replicas": 3})].map(|it| status_of_version(&rig, &key, it));
        rig.submit_as(Author::Client, first.clone()).unwrap();
        for second in [first, other, edit] {
            assert_eq!(rig.submit_as(Author::Client, second), Err(Rejected::Stale { key: key.clone() }));
        }
        rig.flush();
        rig.commit(status_of_version(&rig, &key, json!({"replicas": 3}))).unwrap();
    }
}

#[test]
fn a_status_edit_does_not_undo_a_field_that_is_not_published_yet() {
    let (mut rig, key) = (Rig::new(1), Key::new(&kinds::RESOURCE_QUOTA, "default", "q"));
    rig.create(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"namespace": "default", "name": "q"}}));
    rig.submit_as(Author::Leader, status(&key, json!({"used": {"pods": "1"}}))).unwrap();
    let edit = status_of_version(&rig, &key, json!({"hard": {"pods": "2"}}));
    assert_eq!(rig.submit_as(Author::Client, edit), Err(Rejected::Stale { key }));
}
