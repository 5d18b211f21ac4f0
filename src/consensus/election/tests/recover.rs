//! Tests of recovery into a new generation after most voters are permanently lost.

use super::world::{HEALTHY, World, nodes};

/// Builds five members with three voters, two of which are lost. Returns the world, the remaining voter and the lost
/// ones.
fn without_quorum(seed: u64) -> (World, u8, [u8; 2]) {
    let mut world = World::settled(seed, HEALTHY, 3);
    world.run(2000);
    for n in 4..=5 {
        assert!(world.join(n));
    }
    world.run(1000);
    let leader = world.leader().expect("there is a leader");
    world.propose(leader, "key");
    world.run(500);
    let survivor = 1 + (seed % 3) as u8;
    let gone: Vec<u8> = (1..=3).filter(|n| *n != survivor).collect();
    gone.iter().for_each(|n| world.crash(*n));
    world.run(3000);
    assert_eq!(world.leader(), None, "seed {seed}");
    (world, survivor, gone.try_into().expect("two are gone"))
}

#[test]
fn survivor_leads_and_others_become_voters() {
    for seed in 0..30 {
        let (mut world, survivor, gone) = without_quorum(seed);
        world.recover(survivor);
        assert!(world.run_until(world.now + 1000, |world| world.leader() == Some(survivor)), "seed {seed}");
        assert!(world.machine(survivor).committed().contains_key("key"), "the survivor keeps its registers");
        world.run(3000);
        assert_eq!(world.machine(survivor).ballot().voters.members, nodes([survivor, 4, 5]));
        // Returning nodes follow as learners and change nothing.
        let before = world.leading();
        gone.iter().for_each(|n| world.start(*n));
        world.run(5000);
        assert_eq!(world.leading(), before, "seed {seed}");
        for n in 1..=5 {
            let machine = world.machine(n);
            assert_eq!(machine.generation(), world.machine(survivor).generation(), "node {n}");
            assert_eq!(machine.ballot().voters.members, nodes([survivor, 4, 5]), "node {n}");
            assert_eq!(machine.committed(), world.machine(survivor).committed(), "node {n}");
        }
        // The new voters tolerate a crash and a restart like any others.
        world.crash(survivor);
        assert!(world.run_until(world.now + 3000, |world| world.leader().is_some()), "seed {seed}");
        world.start(survivor);
        world.run(3000);
        assert_eq!(world.leading().len(), 1);
    }
}

#[test]
fn partitioned_majority_yields_to_the_new_generation() {
    for seed in 0..30 {
        let mut world = World::settled(seed, HEALTHY, 5);
        world.run(2000);
        let others: Vec<u8> = (1..=5).filter(|n| Some(*n) != world.leader()).collect();
        let survivor = others[seed as usize % 4];
        world.isolate(&nodes([survivor]));
        world.run(2000);
        let theirs = world.leader().expect("the others have a leader");
        world.propose(theirs, "lost");
        world.run(500);
        world.recover(survivor);
        world.run(2000);
        assert_eq!(world.leading().len(), 2, "each side has its own");
        world.cut_links.clear();
        world.run(5000);
        let leading = world.leading();
        assert!(leading.len() == 1 && leading[0].1 == survivor, "seed {seed}: {leading:?}");
        for n in 1..=5 {
            assert_eq!(world.machine(n).generation(), world.machine(survivor).generation(), "node {n}");
            assert!(!world.machine(n).committed().contains_key("lost"), "node {n}");
        }
        assert_eq!(world.machine(survivor).ballot().voters.members, nodes(1..=5));
    }
}

#[test]
fn newer_of_two_recoveries_wins() {
    for seed in 0..30 {
        let (mut world, survivor, gone) = without_quorum(seed);
        world.isolate(&nodes([4]));
        world.recover(survivor);
        world.run(1000);
        world.recover(4);
        world.run(1000);
        assert_eq!(world.leading().len(), 2);
        world.cut_links.clear();
        gone.iter().for_each(|n| world.start(*n));
        world.run(5000);
        assert_eq!(world.leading().len(), 1, "seed {seed}");
        let newest = world.newest_generation();
        assert!((1..=5).all(|n| world.machine(n).generation() == newest), "seed {seed}");
    }
}

#[test]
fn a_generation_outlives_a_crash_and_is_entered_once() {
    let (mut world, survivor, _) = without_quorum(1);
    world.recover(survivor);
    world.run(1000);
    let generation = world.machine(survivor).generation();
    for _ in 0..5 {
        world.crash(survivor);
        world.start(survivor);
        world.run(1000);
        world.begin_again(survivor);
        world.run(1000);
        assert_eq!((world.machine(survivor).generation(), world.leading().len()), (generation, 1));
    }
    assert!(generation > 0 && world.machine(survivor).committed().contains_key(crate::election::RECOVERY));
    assert_eq!(world.machine(4).ballot().voters.members, nodes([survivor, 4, 5]));
}
