//! Scenarios with overloaded hosts: everything takes longer, but no leadership and no pod is lost.

use std::time::Duration;

use rand::RngExt;
use serde_json::json;

use skein_base::ids::Term;
use skein_object::{Key, kinds};

use crate::quiet::{create, leader, pass, pods, wait, with_pods};
use crate::sample;
use crate::world::{Bug, World};

fn term(world: &World) -> Option<Term> {
    world.hosts.iter().filter_map(|host| host.node.as_ref()?.leads()).max()
}

/// Randomly stalls the hosts' event loops for up to two seconds at a time, for `seconds`. Returns the number of leader
/// changes.
fn leader_changes_under_stalls(seed: u64, seconds: u64) -> u64 {
    let mut world = with_pods(seed, 3);
    let (before, started) = (pods(&world, 0), term(&world).expect("a leader exists").0);
    let end = world.now + Duration::from_secs(seconds);
    while world.now < end {
        let host = world.random.random_range(0..world.hosts.len());
        let stall_ms = world.random.random_range(100..2_000);
        world.stall(host, Duration::from_millis(stall_ms));
        let pause = world.random.random_range(10..3_000);
        pass(&mut world, pause);
    }
    pass(&mut world, 5_000);
    for host in 0..world.hosts.len() {
        assert_eq!(pods(&world, host), before, "seed {seed}, as n{} shows it", host + 1);
    }
    term(&world).expect("a leader exists").0 - started
}

/// Has a slow leader create and schedule many pods, so that every iteration writes to its disk. Returns the number of
/// leader changes until all of them exist.
fn leader_changes_under_backlog(seed: u64, bug: Option<Bug>) -> u64 {
    const REPLICAS: usize = 300;
    let mut world = with_pods(seed, 3);
    world.config.bug = bug;
    let (first, started) = (leader(&world).expect("a leader exists"), term(&world).expect("a leader exists").0);
    world.hosts[first].iteration_time = Duration::from_millis(20);
    let labels = json!({"app": "backlog"});
    let pod = json!({"nodeSelector": {"no": "node"}, "containers": [{"name": "main", "image": "app:1"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template});
    let expected = pods(&world, first).len() + REPLICAS;
    create(&mut world, &Key::new(&kinds::REPLICA_SET, "default", "backlog"), json!({"spec": spec}));
    wait(&mut world, 120_000, |world| world.hosts[first].view.list(&kinds::POD, None).count() >= expected);
    pass(&mut world, 10_000);
    term(&world).expect("a leader exists").0 - started
}

#[test]
fn backlogged_leader_keeps_sending_heartbeats() {
    for seed in 1..=2 {
        assert_eq!(leader_changes_under_backlog(seed, None), 0, "seed {seed}");
    }
}

#[test]
fn leader_that_starves_its_timer_is_replaced() {
    assert_ne!(leader_changes_under_backlog(1, Some(Bug::StrictPriorities)), 0);
}

#[test]
fn busy_leader_stays_leader() {
    for seed in 1..=3 {
        let changes = leader_changes_under_stalls(seed, 150);
        println!("3 nodes with stalls of up to 2 s for 150 s: {changes} changes of leader");
        assert!(changes <= 1, "seed {seed}: {changes} changes");
    }
}

#[test]
fn leader_sends_a_heartbeat_between_two_stalls() {
    let mut world = with_pods(1, 3);
    let stall_leader = |world: &mut World, pause: u64| {
        world.stall(leader(world).expect("a leader exists"), Duration::from_millis(1_900));
        pass(world, 1_900 + pause);
    };
    // The first stall costs an election, and raises the timeouts.
    stall_leader(&mut world, 3_000);
    let started = term(&world);
    for _ in 0..10 {
        stall_leader(&mut world, 10);
    }
    assert_eq!(term(&world), started);
}

#[test]
#[ignore = "long: an hour, ten times"]
fn long_busy_leader_stays_leader_for_an_hour() {
    for seed in sample::seeds(sample::size(10)) {
        let changes = leader_changes_under_stalls(seed, 3_600);
        assert!(changes <= 1, "seed {seed}: {changes} changes");
    }
}
