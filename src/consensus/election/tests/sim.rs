//! Randomized simulation: injects faults while the cluster grows and commits, then heals it. Invariants are checked
//! throughout.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::RngExt;

use crate::election::rule::Rule;

use super::world::{FAULTY, Faults, HEALTHY, World, node};

/// Delays so long that a voter campaigns before it hears of another candidate.
const LONG_DELAYS: Faults = Faults { delay: 300, ..FAULTY };

/// Runs one simulation: up to five members, random faults, then a fault-free period.
fn run(seed: u64, broken: Option<Rule>) -> World {
    let mut world = World::new(seed, if broken == Some(Rule::VoteOnce) { LONG_DELAYS } else { FAULTY });
    world.broken = broken;
    world.max_voters = if seed.is_multiple_of(3) { 5 } else { 3 };
    if broken.is_none() && seed % 4 < 2 {
        world.sites = vec![0; 5];
    }
    world.start(1);
    let forgets = match broken {
        Some(Rule::OwnSeat | Rule::RecallFirst) => true,
        Some(_) => false,
        None => seed.is_multiple_of(2),
    };
    for _ in 0..120 {
        act(&mut world, forgets);
        let pause = world.rng.random_range(1..150);
        world.run(pause);
    }
    heal(&mut world);
    world
}

/// Performs one random action. With `forgets`, disks may lose their contents.
fn act(world: &mut World, forgets: bool) {
    let members = world.nodes.len() as u8;
    let any = world.rng.random_range(1..=members);
    match world.rng.random_range(0..100) {
        0..6 if members < 5 => {
            world.join(members + 1);
        }
        0..14 if world.is_up(any) => {
            world.crash(any);
            *world.count.entry("crashes").or_default() += 1;
        }
        14..40 if !world.is_up(any) => world.start(any),
        40..46 => {
            let side = (1..=members).filter(|n| (*n + any) % 2 == 0).map(node).collect();
            world.isolate(&side);
            *world.count.entry("cuts").or_default() += 1;
        }
        46..52 => world.cut_links.clear(),
        52..56 if forgets && world.can_spare(any) => {
            let all = world.rng.random_range(0..2) == 0;
            world.lose_ballot(any, all);
            world.start(any);
        }
        56..60 if forgets => world.back_up(any),
        60..64 if forgets && world.can_spare(any) && world.leader_knows(any) => restore(world, any),
        52..90 if world.is_up(any) => {
            let at = if world.rng.random_range(0..4) == 0 { any } else { world.leader().unwrap_or(any) };
            let key = format!("key/{}", world.rng.random_range(0..3));
            world.propose(at, &key);
        }
        _ => {}
    }
}

/// Rolls a voter's disk back. The network is healthy meanwhile, because the rollback is detected only if the peers
/// respond in time.
fn restore(world: &mut World, n: u8) {
    world.cut_links.clear();
    world.faults = HEALTHY;
    world.restore(n);
    world.start(n);
    world.run(200);
    world.faults = FAULTY;
}

fn heal(world: &mut World) {
    world.faults = HEALTHY;
    world.cut_links.clear();
    let members = world.nodes.len() as u8;
    for n in 1..=members {
        if !world.is_up(n) {
            world.start(n);
        }
    }
    world.run(6000);
    let leading = world.leading();
    assert_eq!(leading.len(), 1, "there is exactly one leader");
    let leader = leading[0].1;
    let voters = &world.machine(leader).ballot().voters;
    assert_eq!(
        voters.members.len(),
        crate::election::voters::target_voter_count(usize::from(members), world.max_voters),
        "voters"
    );
    for n in 1..=members {
        assert_eq!(world.machine(n).committed(), world.machine(leader).committed(), "of node {n}");
        assert_eq!(&world.machine(n).ballot().voters, voters, "of node {n}");
    }
    let saves = world.saves;
    world.run(2000);
    assert_eq!(world.saves, saves, "an idle cluster saves nothing");
}

#[test]
fn random_faults_break_nothing() {
    let mut total = std::collections::BTreeMap::<&str, u64>::new();
    for seed in 0..200 {
        let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, None)));
        let world = outcome.unwrap_or_else(|_| panic!("seed {seed}"));
        for (what, count) in &world.count {
            *total.entry(what).or_default() += count;
        }
    }
    println!("{total:?}");
    for what in ["ballots lost", "disks restored", "unseated"] {
        assert!(total.get(what).is_some_and(|n| *n > 0), "no {what}: {total:?}");
    }
    for what in ["lost", "sent", "doubled", "unreached", "crashes", "cuts", "leaders", "decided", "undecided"] {
        assert!(total.get(what).is_some_and(|n| *n > 0), "no {what}: {total:?}");
    }
}

#[test]
fn simulation_catches_each_disabled_rule() {
    let rules = [
        Rule::VoteOnce,
        Rule::SaveFirst,
        Rule::ReadMajority,
        Rule::WriteMajority,
        Rule::SettledFirst,
        Rule::OwnSeat,
        Rule::RecallFirst,
    ];
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let caught = |rule: Rule| {
        (3_000..6_000).find_map(|seed| {
            let cause = catch_unwind(AssertUnwindSafe(|| run(seed, Some(rule)))).err()?;
            Some((seed, cause.downcast_ref::<String>().cloned().unwrap_or_default()))
        })
    };
    let caught: Vec<_> = rules.into_iter().map(|rule| (rule, caught(rule))).collect();
    std::panic::set_hook(hook);
    let missed: Vec<_> = caught.iter().filter(|(_, by)| by.is_none()).collect();
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
