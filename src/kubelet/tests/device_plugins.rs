//! Assignment of the devices that plugins report.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use crate::action::{ContainerState, Observation};
use crate::device_plugins::PluginEvent;
use crate::fake::{Image, Life};
use crate::gauges::{Gauges, HostAction};

use super::harness::{Harness, key};

const RESOURCE: &str = "a.example/d";

fn report(harness: &mut Harness, event: PluginEvent) {
    harness.inject(Observation::DevicePlugin { resource: RESOURCE.into(), event });
}

/// Returns a list with one device for each letter. A capital letter stands for an unhealthy one.
fn listed(letters: &str, has_preferences: bool) -> PluginEvent {
    let health = letters.chars().map(|id| (id.to_lowercase().to_string(), id.is_lowercase())).collect();
    PluginEvent::Listed { health, has_preferences }
}

fn list(harness: &mut Harness, letters: &str) {
    report(harness, listed(letters, false));
    harness.secs(30);
}

fn container(name: &str, count: usize) -> Value {
    json!({"name": name, "image": "web:1", "resources": {"limits": {RESOURCE: count.to_string()}}})
}

fn start(harness: &mut Harness, name: &str, count: usize) {
    harness.pod(name, json!({"containers": [container(name, count)]}));
    harness.secs(5);
}

/// Returns `NAME=DEVICES` of each running container, sorted.
fn running(harness: &Harness) -> Vec<String> {
    let all = harness.fake.listed().into_iter().flat_map(|pod| pod.containers);
    let alive = all.filter(|container| matches!(container.state, ContainerState::Running { .. }));
    let texts = alive.map(|c| format!("{}={}", c.name, String::from_iter(c.plugin_devices.into_values().flatten())));
    BTreeSet::from_iter(texts).into_iter().collect()
}

fn advertise(harness: &mut Harness, count: &str) {
    let status = json!({"allocatable": {"pods": "10", RESOURCE: count}});
    harness.apply(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status}));
}

#[test]
fn only_healthy_devices_of_a_connected_plugin_are_allocatable() {
    let counts =
        |harness: &Harness| ["capacity", "allocatable"].map(|of| harness.node.last().unwrap()[of][RESOURCE].clone());
    let mut harness = Harness::new();
    list(&mut harness, "abC");
    assert_eq!(counts(&harness), ["3", "2"]);
    report(&mut harness, PluginEvent::Disconnected);
    assert_eq!(counts(&harness), ["3", "0"]);
    harness.secs(301);
    harness.inject(Observation::Gauged(Gauges::default()));
    assert_eq!(counts(&harness), ["0", "0"]);
}

#[test]
fn an_unhealthy_device_is_replaced_at_the_next_start() {
    let mut harness = Harness::new();
    list(&mut harness, "a");
    start(&mut harness, "one", 1);
    list(&mut harness, "A");
    assert_eq!(running(&harness), ["one=a"]);
    assert_eq!(harness.count("one", "DeviceUnhealthy"), 1);
    let (now, id) = (harness.now(), harness.id("one"));
    harness.fake.kill(now, &id);
    harness.secs(30);
    let message = "waiting for 1 of a.example/d: 0 free, 0 in use, 1 unhealthy";
    assert_eq!(harness.container("one")["state"]["waiting"], json!({"reason": "WaitingForDevice", "message": message}));
    list(&mut harness, "Ab");
    assert_eq!(running(&harness), ["one=b"]);
}

#[test]
fn after_a_reboot_containers_wait_for_the_plugin_and_get_the_same_devices() {
    let mut harness = Harness::new();
    list(&mut harness, "Ab");
    start(&mut harness, "old", 1);
    harness.reboot();
    report(&mut harness, PluginEvent::Disconnected);
    advertise(&mut harness, "0");
    start(&mut harness, "new", 1);
    harness.secs(30);
    assert!(running(&harness).is_empty());
    list(&mut harness, "abc");
    assert_eq!(running(&harness), ["new=a", "old=b"]);
}

#[test]
fn a_resource_without_a_plugin_is_only_counted_once_the_node_has_it() {
    let mut harness = Harness::new();
    start(&mut harness, "one", 1);
    assert!(running(&harness).is_empty());
    advertise(&mut harness, "1");
    harness.secs(5);
    assert_eq!(running(&harness), ["one="]);
}

#[test]
fn an_init_container_shares_with_later_containers_but_not_with_a_sidecar() {
    let mut harness = Harness::new();
    list(&mut harness, "abcd");
    let mut sidecar = container("side", 1);
    sidecar["restartPolicy"] = json!("Always");
    harness
        .pod("one", json!({"initContainers": [sidecar, container("init", 2)], "containers": [container("main", 1)]}));
    harness.secs(10);
    start(&mut harness, "two", 1);
    assert_eq!(running(&harness), ["init=bc", "side=a", "two=d"]);
}

#[test]
fn a_preference_counts_only_for_available_devices() {
    let mut harness = Harness::new();
    report(&mut harness, listed("abcD", true));
    let ids = |letters: &str| Ok(letters.chars().map(String::from).collect());
    for (name, answer) in [("p1", ids("ca")), ("p2", ids("cdxb")), ("p3", Err("timed out".to_owned()))] {
        start(&mut harness, name, 1);
        let Some(HostAction::PreferDevices(_, query)) = harness.host_actions.pop() else { panic!("{name}") };
        assert!(harness.host_actions.is_empty());
        report(&mut harness, PluginEvent::Preferred(query, answer));
    }
    harness.secs(5);
    assert_eq!(running(&harness), ["p1=c", "p2=b", "p3=a"]);
}

#[test]
fn under_random_faults_every_container_has_a_device_of_its_own() {
    let mut busiest = 0;
    for seed in 0..10 {
        let (mut harness, mut rng) = (Harness::new(), StdRng::seed_from_u64(seed));
        harness.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Default::default() });
        list(&mut harness, "abc");
        let mut pods = Vec::new();
        for round in 0..60 {
            pods.retain(|name: &String| harness.view.get(&key(name)).is_some());
            let fault = *["none", "delete", "force", "orphan", "restart", "reboot"].choose(&mut rng).unwrap();
            if ["orphan", "restart", "reboot"].contains(&fault) {
                harness.kill_agent();
            }
            match (fault, pods.choose(&mut rng)) {
                ("delete", Some(pod)) => harness.delete(pod, 2),
                ("force" | "orphan", Some(pod)) => harness.force_delete(pod),
                ("reboot", _) => harness.reboot(),
                _ => {}
            }
            if harness.dead {
                harness.restart_agent(Duration::ZERO);
            }
            report(&mut harness, listed(["abc", "abc", "Abc", "aB"].choose(&mut rng).unwrap(), false));
            if pods.len() < 5 {
                let name = format!("p{round}");
                harness.pod(&name, json!({"containers": [container(&name, 1)]}));
                pods.push(name);
            }
            for _ in 0..*[1, 5, 60].choose(&mut rng).unwrap() {
                harness.run(Duration::from_millis(50));
                let all = running(&harness);
                let ids = BTreeSet::from_iter(all.iter().filter_map(|text| text.split('=').nth(1)));
                assert!(ids.len() == all.len() && !ids.contains(""), "seed {seed}, round {round}: {all:?}");
                busiest = busiest.max(all.len());
            }
        }
    }
    assert_eq!(busiest, 3);
}
