//! StatefulSets under partitions: no name has two pods, and pods with run-leases are replaced automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_object::{Key, hold, kinds, write};
use skein_state::store::{Change, Precondition};

use crate::quiet::leader;
use crate::scenarios::{pass, submit_change, world};
use crate::world::World;

const SIZE: usize = 3;

fn db() -> Key {
    Key::new(&kinds::STATEFUL_SET, "default", "db")
}

/// Creates three hosts with a three-pod StatefulSet that has these annotations.
fn running_set(annotations: &Value) -> World {
    let mut world = world(3);
    let object = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "default", "annotations": annotations},
        "spec": {"replicas": SIZE, "serviceName": "db", "selector": {"matchLabels": {"app": "db"}}, "template": {
            "metadata": {"labels": {"app": "db"}}, "spec": {
                "terminationGracePeriodSeconds": 2, "containers": [{"name": "main", "image": "app:1"}]}}},
    });
    let written = write::create_value(&kinds::STATEFUL_SET, "default", object).expect("valid object");
    submit_change(&mut world, 0, Change::Create { key: db(), object: written.object });
    pass(&mut world, 40);
    assert_eq!(pods(&world, 0).len(), SIZE);
    world
}

/// Returns the pods that `host` sees: name, uid, node and readiness.
fn pods(world: &World, host: usize) -> BTreeMap<String, (Uid, String, bool)> {
    let pods = world.hosts[host].view.list(&kinds::POD, Some("default"));
    let entries = pods.map(|pod| {
        let value = pod.value();
        let conditions = value["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let ready = conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
        (pod.key.name.clone(), (pod.uid, pod.node.clone().unwrap_or_default(), ready))
    });
    entries.collect()
}

/// Returns a host that runs a pod, and another host.
fn one_with_a_pod(world: &World) -> (usize, usize) {
    let node = pods(world, 0)["db-1"].1.clone();
    let pod_host = world.hosts.iter().position(|host| host.name() == node).expect("it is bound");
    (pod_host, (pod_host + 1) % 3)
}

fn resize(world: &mut World, host: usize, replicas: usize) {
    let mut object = world.hosts[host].view.get(&db()).expect("object exists").value();
    object["spec"]["replicas"] = replicas.into();
    submit_change(world, host, Change::Update { key: db(), object, when: Precondition::default() });
}

#[test]
fn pod_that_may_still_run_is_not_recreated() {
    let mut world = running_set(&json!({}));
    let before = pods(&world, 0);
    let (alone, other) = one_with_a_pod(&world);
    world.isolate(alone);
    pass(&mut world, 60);
    for host in [alone, other] {
        let now = pods(&world, host);
        let uids = |pods: &BTreeMap<String, (Uid, String, bool)>| pods.values().map(|pod| pod.0).collect::<Vec<_>>();
        assert_eq!(uids(&now), uids(&before));
    }
    world.heal();
    pass(&mut world, 30);
    assert_eq!(pods(&world, 0), before);
}

#[test]
fn leased_pod_is_replaced_after_lease_expires() {
    let mut world = running_set(&json!({hold::PARTITION: hold::HOLD}));
    let (alone, other) = one_with_a_pod(&world);
    let before = pods(&world, other);
    world.isolate(alone);
    // The simulator continuously checks that nothing runs twice.
    pass(&mut world, 60);
    let now = pods(&world, other);
    assert!(now.values().all(|(_, node, ready)| *ready && node != world.hosts[alone].name()), "{now:?}");
    assert!(now.len() == SIZE && now["db-1"].0 != before["db-1"].0);
    world.heal();
    pass(&mut world, 30);
    assert_eq!((pods(&world, alone), pods(&world, other)), (now.clone(), now));
}

/// Returns the hosts on which a pod of each name is running.
fn running(world: &World) -> BTreeMap<String, Vec<usize>> {
    let mut running: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, host) in world.hosts.iter().enumerate() {
        let now: BTreeSet<Uid> = host.docker.running().collect();
        for pod in host.docker.listed().into_iter().filter(|pod| now.contains(&pod.pod.uid)) {
            running.entry(pod.pod.name).or_default().push(index);
        }
    }
    running
}

/// Even without run-leases, the next leader does not duplicate a running pod that a partitioned leader was just
/// creating.
#[test]
fn leader_partitioned_while_creating_pods_causes_no_duplicates() {
    let mut world = running_set(&json!({}));
    let mut bad = Vec::new();
    for millis in (0..800).step_by(40) {
        let leader = leader(&world).expect("a leader exists");
        for replicas in [0, SIZE] {
            resize(&mut world, leader, replicas);
            let pause = if replicas == 0 { Duration::from_secs(10) } else { Duration::from_millis(millis) };
            world.run_until(world.now + pause).expect("invariants hold");
        }
        world.isolate(leader);
        for _ in 0..100 {
            world.run_until(world.now + Duration::from_millis(200)).expect("invariants hold");
            let twice = running(&world).into_iter().find(|(_, hosts)| hosts.len() > 1);
            if let Some(twice) = twice {
                bad.push((millis, twice));
                break;
            }
        }
        world.heal();
        pass(&mut world, 20);
    }
    assert!(bad.is_empty(), "{bad:?}");
}

#[test]
fn conflicting_replica_counts_converge() {
    let mut world = running_set(&json!({}));
    let (alone, other) = one_with_a_pod(&world);
    world.isolate(alone);
    pass(&mut world, 20);
    resize(&mut world, alone, 5);
    pass(&mut world, 20);
    assert_eq!(pods(&world, alone).len(), SIZE, "no pod is created without a leader");
    world.heal();
    pass(&mut world, 60);
    let names: Vec<String> = (0..5).map(|n| format!("db-{n}")).collect();
    for host in [alone, other] {
        let now = pods(&world, host);
        assert!(now.keys().eq(&names) && now.values().all(|pod| pod.2), "{now:?}");
    }
}
