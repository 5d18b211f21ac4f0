//! Disk usage of a cluster, and its behaviour when a disk rejects writes.

use std::time::Duration;

use serde_json::json;

use skein_base::ids::RequestId;
use skein_node::{Input, Node, Request};
use skein_object::{Key, kinds};
use skein_state::store::Change;

use crate::world::{SimConfig, World};

/// Maximum bytes queued for a failing disk: the node's limit plus one frame.
const MAX_UNSAVED_BYTES: usize = (16 << 20) + (5 << 20);
/// Size of the objects written in the meantime, in bytes.
const LARGE_OBJECT_BYTES: usize = 200_000;

fn pass(world: &mut World, time: Duration) {
    world.run_until(world.now + time).expect("invariants hold");
}

fn writes(world: &World) -> u64 {
    world.counts().get("disk writes").copied().unwrap_or_default()
}

#[test]
fn an_idle_cluster_writes_nothing() {
    for seed in [3, 4] {
        let mut world = World::new(seed, SimConfig::default());
        world.run().expect("invariants hold");
        pass(&mut world, Duration::from_secs(120));
        let before = writes(&world);
        assert!(before > 100, "disk writes are being counted");
        pass(&mut world, Duration::from_secs(900));
        assert_eq!(writes(&world) - before, 0, "seed {seed}: writes in a quarter of an hour");
    }
}

#[test]
fn backlog_for_full_disk_is_bounded_and_eventually_saved() {
    let mut world = World::new(0, SimConfig::default());
    world.faults_enabled = false;
    pass(&mut world, Duration::from_secs(30));
    world.fill_disk(2, true).expect("invariants hold");
    let key = |n: u64| Key::new(&kinds::CONFIG_MAP, "default", format!("large-{n}"));
    let mut peak = 0;
    for n in 0..150 {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key(n).name, "namespace": "default"},
            "data": {"text": n.to_string().repeat(LARGE_OBJECT_BYTES / n.to_string().len())}});
        let change = Change::Create { key: key(n), object };
        let request = Request::from(change);
        world.deliver(0, Input::Request { id: RequestId(1_000_000 + n), request }).expect("invariants hold");
        pass(&mut world, Duration::from_millis(200));
        peak = peak.max(world.hosts[2].node.as_ref().map_or(0, Node::unsaved_bytes));
    }
    pass(&mut world, Duration::from_secs(60));
    let stored =
        |world: &World, host: usize| (0..150).filter(|n| world.hosts[host].view.get(&key(*n)).is_some()).count();
    assert_eq!((stored(&world, 0), stored(&world, 1), stored(&world, 2)), (150, 150, 0));
    assert!((MAX_UNSAVED_BYTES / 2..MAX_UNSAVED_BYTES).contains(&peak), "{peak} bytes queued at the peak");
    world.fill_disk(2, false).expect("invariants hold");
    pass(&mut world, Duration::from_secs(20));
    assert_eq!(stored(&world, 2), 150);
    assert_eq!(world.hosts[2].node.as_ref().map(Node::unsaved_bytes), Some(0));
}
