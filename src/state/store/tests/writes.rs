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
