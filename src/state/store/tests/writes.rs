//! Tests of clients' bindings and of their writes to projections.

use super::*;

#[test]
fn client_bindings_on_two_nodes_converge() {
    let (mut a, mut b) = (Rig::new(1), Rig::bare(2));
    a.create(pod("p"));
    b.merge_all_from(&a);
    let bound = a.commit(bind(&pod_key("p"), "n1")).unwrap().entry.value();
    assert_eq!(bound["status"]["conditions"][0]["status"], "True");
    b.commit(bind(&pod_key("p"), "n2")).unwrap();
    a.merge_all_from(&b);
    b.merge_all_from(&a);
    assert_eq!(a.visible(), b.visible());
    let pod = a.get(&pod_key("p")).unwrap();
    assert!(pod["spec"]["nodeName"].is_string(), "{pod}");
}

#[test]
fn a_pod_shows_its_scheduling_gates_until_they_are_removed() {
    let (mut rig, mut gated) = (Rig::new(1), pod("p"));
    gated["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
    assert_eq!(rig.create(gated)["status"]["conditions"][0]["reason"], "SchedulingGated");
    assert_eq!(rig.update(pod("p"))["status"].get("conditions"), None);
}

#[test]
fn the_root_ca_keeps_a_clients_labels_but_not_its_data() {
    let (mut rig, key) = (Rig::new(1), map_key(class::ROOT_CA));
    let computed = |certificate: &str| {
        let mut map = config_map(class::ROOT_CA, json!({"ca.crt": certificate}));
        map["metadata"]["uid"] = "0a0a0a0a-0000-4000-8000-000000000001".into();
        map
    };
    rig.store.project(rig.now, &key, Some(computed("first")));
    let mut edited = computed("wrong");
    edited["metadata"]["labels"] = json!({"a": "b"});
    assert_eq!(rig.update(edited)["data"]["ca.crt"], "wrong");
    assert_eq!(rig.get(&key).unwrap()["data"]["ca.crt"], "first");
    rig.store.project(rig.now, &key, Some(computed("second")));
    let map = rig.get(&key).unwrap();
    assert_eq!((&map["data"]["ca.crt"], &map["metadata"]["labels"]), (&json!("second"), &json!({"a": "b"})));
    rig.commit(delete(&key)).unwrap();
    assert_eq!(rig.get(&key).unwrap()["metadata"].get("labels"), None);
}

#[test]
fn a_pod_templates_generation_follows_its_template() {
    let mut rig = Rig::new(1);
    let template = |label: &str, image: &str| {
        json!({"apiVersion": "v1", "kind": "PodTemplate",
            "metadata": {"name": "t", "namespace": "shop", "labels": {"a": label}},
            "template": {"spec": {"containers": [{"name": "c", "image": image}]}}})
    };
    let written = [rig.create(template("x", "1")), rig.update(template("y", "1")), rig.update(template("y", "2"))];
    assert_eq!(written.map(|object| object["metadata"]["generation"].as_u64().unwrap()), [1, 1, 2]);
}

fn create_of_kind(rig: &mut Rig, kind: &'static Kind) -> Key {
    let key = if kind.namespaced { Key::new(kind, "shop", "a") } else { Key::cluster(kind, "a") };
    let object = json!({"metadata": {"name": "a"}, "spec": {}});
    rig.commit(Change::Create { key: key.clone(), object }).unwrap();
    key
}

#[test]
fn a_clients_status_shows_until_the_controller_writes_again() {
    for (kind, field, computed, written) in [
        (&kinds::POD_DISRUPTION_BUDGET, "disruptionsAllowed", json!(0), json!(5)),
        (&kinds::JOB, "ready", json!(1), json!(0)),
        (&kinds::VALIDATING_ADMISSION_POLICY, "observedGeneration", json!(1), json!(7)),
        (&kinds::CUSTOM_RESOURCE_DEFINITION, "storedVersions", json!(["v1", "v2"]), json!(["v2"])),
        (&kinds::NAMESPACE, "conditions", json!([{"type": "A", "status": "True"}]), json!([{"type": "A"}])),
    ] {
        let mut rig = Rig::new(1);
        let key = create_of_kind(&mut rig, kind);
        for (author, value) in [(Author::Leader, &computed), (Author::Client, &written), (Author::Leader, &computed)] {
            let answer = rig.commit_as(author, status(&key, json!({field: value}))).unwrap().entry.value();
            assert_eq!(&answer["status"][field], value, "{kind} {author:?}");
            assert_eq!(rig.get(&key).unwrap(), answer, "{kind} {author:?}");
        }
    }
}

#[test]
fn a_controller_clears_only_the_fields_that_it_has_seen() {
    let mut rig = Rig::new(1);
    let key = create_of_kind(&mut rig, &kinds::POD_DISRUPTION_BUDGET);
    let disrupted = json!({"p": "2001-01-01T00:00:00Z"});
    rig.submit_as(Author::Client, status(&key, json!({"disruptedPods": disrupted}))).unwrap();
    for expected in [disrupted, Value::Null] {
        let answer = rig.commit_as(Author::Leader, status(&key, json!({"expectedPods": 1}))).unwrap();
        assert_eq!(answer.entry.value()["status"]["disruptedPods"], expected);
    }
}

#[test]
fn a_client_cannot_write_back_counts_that_a_job_has_left_behind() {
    let mut rig = Rig::new(1);
    let key = create_of_kind(&mut rig, &kinds::JOB);
    rig.commit_as(Author::Leader, status(&key, json!({"succeeded": 1}))).unwrap();
    let when = Precondition::unchanged(rig.entry(&key));
    rig.submit_as(Author::Leader, status(&key, json!({"succeeded": 2}))).unwrap();
    let edit = Change::Status { key: key.clone(), status: json!({"succeeded": 1, "ready": 0}), when };
    assert_eq!(rig.submit_as(Author::Client, edit), Err(Rejected::Stale { key }));
}

#[test]
fn a_client_reads_back_its_change_of_the_schedulers_condition() {
    let (mut rig, key) = (Rig::new(1), pod_key("p"));
    rig.create(pod("p"));
    let because = |reason: &str| {
        status(&key, json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": reason}]}))
    };
    let reason = |pod: Value| pod["status"]["conditions"][0]["reason"].clone();
    rig.commit_as(Author::Leader, because("Unschedulable")).unwrap();
    let tried = rig.store.dry_run(rig.now, Author::Client, Term(1), because("Mine")).unwrap();
    assert_eq!([tried.entry.value(), rig.get(&key).unwrap()].map(reason), ["Mine", "Unschedulable"]);
    rig.store.commit_for(rig.now, Author::Client, Some("ann".into()), Term(1), because("Mine")).unwrap();
    rig.flush();
    assert_eq!(reason(rig.get(&key).unwrap()), "Mine");
}
