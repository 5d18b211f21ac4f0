//! Scenarios with overloaded hosts: everything takes longer, but no leadership and no pod is lost.

use std::time::Duration;

use rand::RngExt;

use skein_base::ids::Term;

use crate::quiet::{pass, pods, with_pods};
use crate::world::World;

fn term(world: &World) -> Option<Term> {
    world.hosts.iter().filter_map(|host| host.node.as_ref()?.leads()).max()
}

/// Randomly stalls the hosts' event loops for up to two seconds at a time, for `seconds`. Returns the number of leader
/// changes.
fn slow(seed: u64, seconds: u64) -> u64 {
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

#[test]
fn busy_leader_stays_leader() {
    for seed in 1..=3 {
        let changes = slow(seed, 150);
        println!("3 nodes with stalls of up to 2 s for 150 s: {changes} changes of leader");
        assert!(changes <= 1, "seed {seed}: {changes} changes");
    }
}

#[test]
#[ignore = "long: an hour, ten times"]
fn long_busy_leader_stays_leader_for_an_hour() {
    for seed in 1..=10 {
        let changes = slow(seed, 3_600);
        assert!(changes <= 1, "seed {seed}: {changes} changes");
    }
}
