//! DaemonSets during a partition: each node keeps its pod, and has exactly one afterwards.

use serde_json::{Value, json};

use skein_object::{Key, kinds, write};
use skein_state::store::{Change, DeleteOptions, Precondition};

use crate::caretakers::leader;
use crate::scenarios::{pass, submit_change, world};
use crate::world::World;

fn key() -> Key {
    Key::new(&kinds::DAEMON_SET, "default", "log")
}

fn apply(world: &mut World) {
    let object = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "log", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "log"}}, "template": {
            "metadata": {"labels": {"app": "log"}},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "main", "image": "app:1"}]}}},
    });
    let written = write::create_value(&kinds::DAEMON_SET, "default", object).expect("valid object");
    submit_change(world, 0, Change::Create { key: key(), object: written.object });
}

/// Returns the daemon pods that `host` sees: node, name and readiness.
fn pods(world: &World, host: usize) -> Vec<(String, String, bool)> {
    let is_ready = |value: &Value| {
        let conditions = value["status"]["conditions"].as_array();
        conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
    };
    let all = world.hosts[host].view.list(&kinds::POD, None).filter(|pod| pod.labels.contains_key("app"));
    let mut pods: Vec<_> =
        all.map(|pod| (pod.node.clone().unwrap_or_default(), pod.key.name.clone(), is_ready(&pod.value()))).collect();
    pods.sort();
    pods
}

fn pod_on(world: &World, host: usize, node: usize) -> String {
    let name = format!("n{}", node + 1);
    pods(world, host).into_iter().find(|(node, ..)| *node == name).expect("the node has a daemon pod").1
}

fn delete(world: &mut World, host: usize, name: &str) {
    let options = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
    submit_change(world, host, Change::Delete { key: Key::new(&kinds::POD, "default", name), options });
}

#[test]
fn partitioned_node_keeps_its_daemon_and_has_one_after_healing() {
    let mut world = world(3);
    apply(&mut world);
    pass(&mut world, 10);
    assert_eq!(pods(&world, 0).len(), 3);
    assert!(pods(&world, 0).iter().all(|(.., ready)| *ready));
    let alone = (leader(&world) + 1) % 3;
    let other = (alone + 1) % 3;
    let before = pod_on(&world, alone, alone);

    world.isolate(alone);
    pass(&mut world, 15);
    assert_eq!(pod_on(&world, alone, alone), before);
    // Users on both sides delete the pod. Only its own side can replace it.
    delete(&mut world, alone, &before);
    delete(&mut world, other, &before);
    pass(&mut world, 15);
    let substitute = pod_on(&world, alone, alone);
    assert_ne!(substitute, before);
    assert!(
        pods(&world, alone).iter().any(|(_, name, ready)| *name == substitute && *ready),
        "it runs without a leader"
    );
    let edited = world.hosts[other].view.get(&key()).expect("object exists").clone();
    let mut object = edited.value();
    object["spec"]["template"]["metadata"]["labels"]["tier"] = "gold".into();
    submit_change(&mut world, other, Change::Update { key: key(), object, when: Precondition::default() });
    pass(&mut world, 20);
    assert_eq!(pod_on(&world, alone, alone), substitute);

    world.heal();
    pass(&mut world, 40);
    for host in 0..3 {
        let pods = pods(&world, host);
        let nodes: Vec<&str> = pods.iter().map(|(node, ..)| node.as_str()).collect();
        assert!(nodes == ["n1", "n2", "n3"] && pods.iter().all(|(.., ready)| *ready), "n{}: {pods:?}", host + 1);
        let view = &world.hosts[host].view;
        assert!(
            view.list(&kinds::POD, None).all(|pod| !pod.labels.contains_key("app") || pod.labels.contains_key("tier"))
        );
        assert_eq!(view.get(&key()).expect("object exists").value()["status"]["numberAvailable"], 3);
    }
}
