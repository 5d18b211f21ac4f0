//! Eviction and image garbage collection under memory and disk pressure.

use serde_json::{Value, json};

use crate::action::Observation;
use crate::gauges::{DiskUsage, FsStats, Gauges, HostAction, Image, PodUsage};

use super::harness::{Harness, key, web};
use super::world;

const MI: u64 = 1 << 20;

fn condition(drive: &Harness, at: usize) -> &Value {
    &drive.node.last().unwrap()["conditions"][at]["status"]
}

fn evicted(drive: &Harness) -> Vec<&str> {
    drive.notes.iter().filter(|(_, note)| note.reason == "Evicted").map(|(_, note)| &*note.regarding.name).collect()
}

fn disk_usage(name: &str, container: u64, volume: u64) -> Observation {
    let files =
        DiskUsage { containers: [("web".into(), container * MI)].into(), volumes: [("v".into(), volume * MI)].into() };
    Observation::Measured(PodUsage::Disk([(world::uid(&key(name)), files)].into()))
}

#[test]
fn evicts_pods_over_request_one_at_a_time_by_priority() {
    let mut drive = Harness::new();
    drive.kubelet.config.options.min_free_memory = 100 * MI;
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
        drive.pod(name, spec);
    }
    let left = |mi| Observation::Gauged(Gauges { memory: Some(mi * MI), ..Gauges::default() });
    let used = PodUsage::Memory(pods.map(|(name, .., used)| (world::uid(&key(name)), used * MI)).into());
    for round in 1..=5 {
        drive.secs(5);
        drive.inject(left(50));
        assert_eq!(drive.host_actions.len(), round);
        (0..2).for_each(|_| drive.inject(Observation::Measured(used.clone())));
        assert_eq!(evicted(&drive), ["far-over", "over", "important"][..round.min(3)]);
    }
    let status = drive.status("over");
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("Evicted")));
    assert_eq!(
        drive.condition("over", "DisruptionTarget")["message"],
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. The pod was using 600Mi, request is 500Mi."
    );
    drive.inject(left(2_000));
    assert_eq!(condition(&drive, 0), "True", "the condition holds for the transition period");
    drive.secs(300);
    drive.inject(left(2_000));
    assert_eq!(condition(&drive, 0), "False");
}

#[test]
fn pulled_images_are_collected_before_pods_are_evicted() {
    let mut drive = Harness::new();
    drive.pod("web", web());
    drive.secs(200);
    let images =
        [("owners", None), ("young", Some(190)), ("old", Some(20)), ("oldest", Some(10))].map(|(id, since)| Image {
            id: id.into(),
            names: vec![id.into()],
            size: 1_000 * MI,
            unused_since: since.map(|at| world::at(at).wall),
        });
    let left = |drive: &mut Harness, mi| {
        let containers = Some(FsStats { capacity: 10_000 * MI, available: mi * MI });
        drive.inject(Observation::Gauged(Gauges { containers, images: images.to_vec(), ..Gauges::default() }));
        std::mem::take(&mut drive.host_actions)
    };
    assert_eq!(left(&mut drive, 1_600), []);
    assert_eq!(left(&mut drive, 1_400), [HostAction::RemoveImages(vec!["oldest".into()])]);
    assert_eq!(condition(&drive, 1), "False");
    assert_eq!(left(&mut drive, 400), [HostAction::RemoveImages(vec!["old".into()])]);
    assert!(matches!(left(&mut drive, 400)[..], [HostAction::MeasureDisk(_)]));
    assert_eq!(condition(&drive, 1), "True");
    drive.inject(disk_usage("web", 1, 500));
    assert_eq!(evicted(&drive), [""; 0], "its volume is on another disk");
    drive.inject(disk_usage("web", 500, 0));
    assert_eq!(evicted(&drive), ["web"]);
}

#[test]
fn pod_over_its_storage_limit_is_evicted() {
    for (container, volume, why) in [
        (10, 10, Value::Null),
        (0, 11, json!("Usage of EmptyDir volume \"v\" exceeds the limit \"10Mi\".")),
        (15, 6, json!("Pod ephemeral local storage usage exceeds the total limit of containers 20Mi.")),
    ] {
        let (mut drive, mut spec) = (Harness::new(), web());
        spec["volumes"] = json!([{"name": "v", "emptyDir": {"sizeLimit": "10Mi"}}]);
        spec["containers"][0]["resources"] = json!({"limits": {"ephemeral-storage": "20Mi"}});
        drive.pod("web", spec);
        drive.pod("unlimited", web());
        drive.secs(5);
        drive.inject(Observation::Gauged(Gauges::default()));
        assert!(matches!(&drive.host_actions[..], [HostAction::MeasureDisk(pods)] if pods.len() == 1));
        drive.inject(disk_usage("web", container, volume));
        drive.secs(5);
        assert_eq!(drive.status("web")["message"], why);
    }
}
