//! Leaders that step down because they are unhealthy or about to stop, and voters that are permanently gone.

use std::time::Duration;

use serde_json::json;

use skein_base::features::LEVEL;
use skein_base::ids::RequestId;
use skein_node::{Input, Node, Request};
use skein_object::{Key, kinds, write};
use skein_state::store::Change;

use crate::world::{SimConfig, World};

/// Creates a cluster of `count` hosts at `level`, without faults or users, and waits until the voters are chosen.
fn world(count: usize, level: u32) -> World {
    let mut world = World::of(0, SimConfig::default(), count);
    world.faults_enabled = false;
    for host in &mut world.hosts {
        host.level = level;
    }
    pass(&mut world, 30_000);
    world
}

fn pass(world: &mut World, millis: u64) {
    world.run_until(world.now + Duration::from_millis(millis)).expect("invariants hold");
}

fn leader(world: &World) -> Option<usize> {
    world.hosts.iter().position(|host| host.node.as_ref().is_some_and(|node| node.leads().is_some()))
}

/// Returns the voting hosts according to the leader's disk.
fn voters(world: &World) -> Vec<usize> {
    let members = &world.hosts[leader(world).expect("a leader exists")].disk.ballot.voters.members;
    (0..world.hosts.len()).filter(|host| members.contains(&world.hosts[*host].id())).collect()
}

fn term(world: &World) -> Option<skein_base::ids::Term> {
    world.hosts.iter().filter_map(|host| host.node.as_ref()?.leads()).max()
}

/// Creates a pod as a user on `host`.
fn create_pod(world: &mut World, host: usize) -> Key {
    let key = Key::new(&kinds::POD, "default", "wanted");
    let manifest = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "wanted"},
        "spec": {"containers": [{"name": "app", "image": "app:1"}]},
    });
    let object = write::create_value(key.kind, &key.namespace, manifest).expect("valid manifest").object;
    let change = Change::Create { key: key.clone(), object };
    let request = Request::from(change);
    world.deliver(host, Input::Request { id: RequestId(u64::MAX), request }).expect("invariants hold");
    key
}

#[test]
fn leader_with_hung_disk_steps_down() {
    let mut world = world(3, LEVEL);
    let before = leader(&world).expect("a leader exists");
    world.hosts[before].disk.full = true;
    let other = (before + 1) % 3;
    let pod = create_pod(&mut world, other);
    pass(&mut world, 4_000);
    assert_eq!(leader(&world), Some(before), "the leader gets a grace period");
    pass(&mut world, 8_000);
    assert!(leader(&world).is_some_and(|now| now != before), "another leads");
    let entry = world.hosts[other].view.get(&pod).expect("the pod is there");
    assert!(entry.node.is_some(), "the pod is placed");
}

#[test]
fn stopping_leader_hands_over_at_once() {
    let mut world = world(3, LEVEL);
    let before = leader(&world).expect("a leader exists");
    assert!(world.hosts[before].node.as_ref().is_some_and(Node::can_transfer_leadership));
    world.deliver(before, Input::Leave).expect("invariants hold");
    pass(&mut world, 300);
    assert!(leader(&world).is_some_and(|now| now != before), "another leads");
    assert!(!world.hosts[before].node.as_ref().is_some_and(Node::can_transfer_leadership));
}

#[test]
fn leader_with_full_disk_steps_down_and_is_not_reelected() {
    let mut world = world(3, LEVEL);
    let before = leader(&world).expect("a leader exists");
    world.fill_disk(before, true).expect("invariants hold");
    pass(&mut world, 10_000);
    let next = leader(&world).expect("a leader exists");
    assert_ne!(next, before);
    // Only the third node can take over.
    world.deliver(next, Input::Leave).expect("invariants hold");
    pass(&mut world, 2_500);
    assert!(leader(&world).is_some_and(|now| now != before && now != next), "{:?}", leader(&world));
}

#[test]
fn leader_stays_when_all_disks_are_full() {
    let mut world = world(3, LEVEL);
    for host in 0..3 {
        world.fill_disk(host, true).expect("invariants hold");
    }
    pass(&mut world, 10_000);
    let before = term(&world);
    pass(&mut world, 30_000);
    assert!(before.is_some() && term(&world) == before, "no other node can take over");
}

#[test]
fn five_voters_once_all_builds_support_it() {
    let mut world = world(5, 3);
    assert_eq!(voters(&world).len(), 3);
    for host in 0..5 {
        world.crash(host).expect("invariants hold");
        world.hosts[host].level = LEVEL;
        pass(&mut world, 15_000);
        assert_eq!(voters(&world).len(), if host == 4 { 5 } else { 3 });
    }
    let before = (term(&world), voters(&world));
    pass(&mut world, 60_000);
    assert_eq!((term(&world), voters(&world)), before);
}

#[test]
fn lost_voter_is_replaced_and_raises_no_term_on_return() {
    let mut world = world(5, 3);
    let lead = leader(&world).expect("a leader exists");
    let before = (term(&world), voters(&world));
    let gone = before.1.iter().copied().find(|host| *host != lead).expect("three vote");
    world.crash(gone).expect("invariants hold");
    world.keep_down(gone);
    pass(&mut world, 150_000);
    let now = voters(&world);
    assert!(now.len() == 3 && !now.contains(&gone), "{now:?}");
    world.bring_back(gone).expect("invariants hold");
    pass(&mut world, 60_000);
    assert_eq!((term(&world), voters(&world)), (before.0, now));
}
