//! Tests of a multi-megabyte register state on slow links, and of the new term that drops tombstones.

use crate::election::{Ballot, Input, MAX_ALL, MAX_VALUE, Registers};

use super::world::{HEALTHY, World, node};

fn large_messages(world: &World) -> u64 {
    world.count.get("large").copied().unwrap_or_default()
}

/// Proposes `count` registers of the maximum size, one after the other.
fn fill(world: &mut World, leader: u8, count: usize) {
    for n in 0..count {
        world.propose_value(leader, &format!("big/{n}"), |_| vec![b'x'; MAX_VALUE]);
        world.run(30);
    }
}

/// Returns three voters that hold 2.5 MiB, which take `delay` milliseconds to send.
fn loaded(seed: u64, delay: u64) -> (World, u8) {
    let mut world = World::settled(seed, HEALTHY, 3);
    world.run(2000);
    let leader = world.leader().unwrap();
    world.nodes.get_mut(&node(leader)).unwrap().machine.as_mut().unwrap().allow_large_state();
    fill(&mut world, leader, 40);
    world.run(200);
    world.large_delay = delay;
    (world, leader)
}

fn holds_all(world: &World, n: u8) -> bool {
    world.machine(n).committed().keys().filter(|key| key.starts_with("big/")).count() == 40
}

#[test]
fn a_full_state_refuses_growth_but_takes_rewrites_and_deletions() {
    let mut world = World::settled(1, HEALTHY, 3);
    world.run(2000);
    let leader = world.leader().unwrap();
    fill(&mut world, leader, 17);
    assert!(world.machine(leader).state_bytes() <= MAX_ALL);
    assert_eq!(world.count["undecided"], 2);
    world.propose_value(leader, "big/0", |_| vec![b'y'; MAX_VALUE]);
    world.delete(leader, "big/1");
    world.run(200);
    assert_eq!(world.count["undecided"], 2);
}

#[test]
fn a_slow_take_over_sends_the_state_once_and_keeps_its_leader() {
    for seed in 0..3 {
        let (mut world, former) = loaded(seed, 2_000);
        let (sent, terms) = (large_messages(&world), world.leaders.len());
        world.crash(former);
        world.run(6_000);
        assert!(holds_all(&world, world.leader().unwrap()), "seed {seed}");
        assert_eq!((large_messages(&world) - sent, world.leaders.len() - terms), (1, 1), "seed {seed}");
    }
}

#[test]
fn a_link_slower_than_the_timeout_gets_few_copies() {
    let (mut world, former) = loaded(1, 20_000);
    let sent = large_messages(&world);
    world.crash(former);
    world.run(25_000);
    assert!(world.leader().is_some());
    assert!(large_messages(&world) - sent <= 3, "{:?}", world.count);
}

#[test]
fn members_that_do_not_vote_get_the_state_a_few_at_a_time() {
    let (mut world, leader) = loaded(1, 500);
    let sent = large_messages(&world);
    for n in 4..14 {
        world.add(n, Ballot::default(), Registers::new());
        world.members.insert(node(n));
        world.start(n);
    }
    world.run(400);
    assert_eq!(large_messages(&world) - sent, 4);
    world.run(3_000);
    assert_eq!(large_messages(&world) - sent, 10);
    assert!((4..14).all(|n| world.machine(n).commit_stamp() == world.machine(leader).commit_stamp()));
}

#[test]
fn a_new_term_of_the_same_leader_drops_tombstones() {
    for voters in [1, 3] {
        let mut world = World::settled(1, HEALTHY, voters);
        world.run(2000);
        let leader = world.leader().unwrap();
        for key in ["kept", "gone"] {
            world.propose(leader, key);
        }
        world.run(200);
        world.delete(leader, "gone");
        world.run(200);
        world.input(node(leader), Input::NewTerm);
        world.run(500);
        assert_eq!(world.leader(), Some(leader));
        for n in 1..=voters {
            let registers = world.machine(n).committed();
            assert!(registers.contains_key("kept") && !registers.contains_key("gone"), "node {n} of {voters}");
        }
    }
}
