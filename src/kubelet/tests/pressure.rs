//! Eviction and image garbage collection under memory and disk pressure.

use serde_json::{Value, json};

use skein_object::keys;

use crate::action::Observation;
use crate::gauges::{DiskUsage, FsStats, Gauges, HostAction, Image, PodUsage};

use super::harness::{Harness, key, web};
use super::world;

const MI: u64 = 1 << 20;

fn condition(harness: &Harness, at: usize) -> &Value {
    &harness.node.last().unwrap()["conditions"][at]["status"]
}

fn evicted(harness: &Harness) -> Vec<&str> {
    harness.notes.iter().filter(|(_, note)| note.reason == "Evicted").map(|(_, note)| &*note.regarding.name).collect()
}

fn disk_usage(name: &str, container: u64, volume: u64) -> Observation {
    let files =
        DiskUsage { containers: [("web".into(), container * MI)].into(), volumes: [("v".into(), volume * MI)].into() };
    Observation::Measured(PodUsage::Disk([(world::uid(&key(name)), files)].into()))
}

#[test]
fn evicts_pods_over_request_one_at_a_time_by_priority() {
    let mut harness = Harness::new();
    harness.kubelet.config.options.min_free_memory = 100 * MI;
    // Name, priority, request and use.
    let pods = [
        ("modest", -5, 900, 800),
        ("tiny", -5, 0, 1),
        ("critical", 2_000_000_000, 0, 900),
        ("important", 5, 0, 900),
        ("over", 0, 500, 600),
        ("far-over", 0, 0, 200),
    ];
    for (name, priority, request, _) in pods {
        let mut spec = web();
        spec["priority"] = priority.into();
        spec["containers"][0]["resources"] = json!({"requests": {"memory": format!("{request}Mi")}});
        harness.pod(name, spec);
    }
    let with_available = |mi| Observation::Gauged(Gauges { memory: Some(mi * MI), ..Gauges::default() });
    let used = PodUsage::Memory(pods.map(|(name, .., used)| (world::uid(&key(name)), used * MI)).into());
    for round in 1..=5 {
        harness.secs(5);
        harness.inject(with_available(50));
        assert_eq!(harness.host_actions.len(), round);
        (0..2).for_each(|_| harness.inject(Observation::Measured(used.clone())));
        assert_eq!(evicted(&harness), ["far-over", "over", "important"][..round.min(3)]);
    }
    let status = harness.status("over");
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("Evicted")));
    assert_eq!(
        harness.condition("over", "DisruptionTarget")["message"],
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. The pod was using 600Mi, request is 500Mi."
    );
    harness.inject(with_available(2_000));
    assert_eq!(condition(&harness, 0), "True", "the condition holds for the transition period");
    harness.secs(300);
    harness.inject(with_available(2_000));
    assert_eq!(condition(&harness, 0), "False");
}

#[test]
fn pulled_images_are_collected_before_pods_are_evicted() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    harness.secs(200);
    let images =
        [("owners", None), ("young", Some(190)), ("old", Some(20)), ("oldest", Some(10))].map(|(id, since)| Image {
            id: id.into(),
            names: vec![id.into()],
            size: 1_000 * MI,
            unused_since: since.map(|at| world::at(at).wall),
        });
    let with_available = |harness: &mut Harness, mi| {
        let containers = Some(FsStats { capacity: 10_000 * MI, available: mi * MI });
        harness.inject(Observation::Gauged(Gauges { containers, images: images.to_vec(), ..Gauges::default() }));
        std::mem::take(&mut harness.host_actions)
    };
    assert_eq!(with_available(&mut harness, 1_600), []);
    assert_eq!(with_available(&mut harness, 1_400), [HostAction::RemoveImages(vec!["oldest".into()])]);
    assert_eq!(condition(&harness, 1), "False");
    assert_eq!(with_available(&mut harness, 400), [HostAction::RemoveImages(vec!["old".into()])]);
    assert!(matches!(with_available(&mut harness, 400)[..], [HostAction::MeasureDisk(_)]));
    assert_eq!(condition(&harness, 1), "True");
    harness.inject(disk_usage("web", 1, 500));
    assert_eq!(evicted(&harness), [""; 0], "its volume is on another disk");
    harness.inject(disk_usage("web", 500, 0));
    assert_eq!(evicted(&harness), ["web"]);
}

#[test]
fn a_full_disk_evicts_no_compose_service() {
    let mut harness = Harness::new();
    let mut limited = web();
    limited["containers"][0]["resources"] =
        json!({"limits": {"ephemeral-storage": "600Mi"}, "requests": {"ephemeral-storage": "0"}});
    for (name, spec) in [("service", web()), ("limited", limited)] {
        harness.pod(name, spec);
        harness.edit(name, |pod| pod["metadata"]["labels"] = json!({keys::COMPOSE_SERVICE: name}));
    }
    harness.secs(5);
    let full = Some(FsStats { capacity: 10_000 * MI, available: MI });
    harness.inject(Observation::Gauged(Gauges { containers: full, volumes: full, ..Gauges::default() }));
    assert_eq!(condition(&harness, 1), "True");
    for name in ["service", "limited"] {
        harness.inject(disk_usage(name, 250, 250));
    }
    assert_eq!(evicted(&harness), [""; 0]);
    assert!(matches!(&harness.host_actions[..], [HostAction::MeasureDisk(pods)] if pods.len() == 1));
    harness.inject(disk_usage("limited", 700, 0));
    assert_eq!(evicted(&harness), ["limited"], "its own limit still holds");
}

#[test]
fn a_full_disk_evicts_the_copy_of_a_drill_but_no_one_off_container() {
    let mut harness = Harness::new();
    let copy = json!({keys::COMPOSE_SERVICE: "web", keys::DRILL_WORKLOAD: "0"});
    for (name, labels) in [("run", json!({keys::COMPOSE_RUN: "run"})), ("copy", copy)] {
        harness.pod(name, web());
        harness.edit(name, |pod| pod["metadata"]["labels"] = labels);
    }
    harness.secs(5);
    let containers = Some(FsStats { capacity: 10_000 * MI, available: MI });
    harness.inject(Observation::Gauged(Gauges { containers, ..Gauges::default() }));
    for name in ["run", "copy"] {
        harness.inject(disk_usage(name, 250, 0));
    }
    assert_eq!(evicted(&harness), ["copy"]);
}

#[test]
fn a_shortage_of_memory_evicts_no_compose_service() {
    let mut harness = Harness::new();
    harness.kubelet.config.options.min_free_memory = 100 * MI;
    let pods = [
        ("service", json!({keys::COMPOSE_SERVICE: "web"}), 900),
        ("drilled", json!({keys::COMPOSE_SERVICE: "web", keys::DRILL_WORKLOAD: "web"}), 200),
        ("other", json!({}), 100),
    ];
    for (name, labels, _) in &pods {
        harness.pod(name, web());
        harness.edit(name, |pod| pod["metadata"]["labels"] = labels.clone());
    }
    let used = PodUsage::Memory(pods.map(|(name, _, used)| (world::uid(&key(name)), used * MI)).into());
    for _ in 0..4 {
        harness.secs(5);
        harness.inject(Observation::Gauged(Gauges { memory: Some(50 * MI), ..Gauges::default() }));
        harness.inject(Observation::Measured(used.clone()));
    }
    assert_eq!(evicted(&harness), ["drilled", "other"]);
}

#[test]
fn pod_over_its_storage_limit_is_evicted() {
    for (container, volume, why) in [
        (10, 10, Value::Null),
        (0, 11, json!("Usage of EmptyDir volume \"v\" exceeds the limit \"10Mi\".")),
        (15, 6, json!("Pod ephemeral local storage usage exceeds the total limit of containers 20Mi.")),
    ] {
        let (mut harness, mut spec) = (Harness::new(), web());
        spec["volumes"] = json!([{"name": "v", "emptyDir": {"sizeLimit": "10Mi"}}]);
        spec["containers"][0]["resources"] = json!({"limits": {"ephemeral-storage": "20Mi"}});
        harness.pod("web", spec);
        harness.pod("unlimited", web());
        harness.secs(5);
        harness.inject(Observation::Gauged(Gauges::default()));
        assert!(matches!(&harness.host_actions[..], [HostAction::MeasureDisk(pods)] if pods.len() == 1));
        harness.inject(disk_usage("web", container, volume));
        harness.secs(5);
        assert_eq!(harness.status("web")["message"], why);
    }
}

#[test]
fn a_full_log_disk_is_pressure_but_costs_no_image() {
    let mut harness = Harness::new();
    harness.secs(200);
    let image = Image { id: "old".into(), names: vec![], size: MI, unused_since: Some(world::at(10).wall) };
    let [containers, logs] = [9_000, 1].map(|mi| Some(FsStats { capacity: 10_000 * MI, available: mi * MI }));
    harness.inject(Observation::Gauged(Gauges { containers, logs, images: vec![image], ..Gauges::default() }));
    assert!(condition(&harness, 1) == "True" && harness.host_actions.is_empty());
}
