//! Randomized simulation of a single-node cluster.

use crate::invariants;
use crate::seeds::{self, Outcome};
use crate::world::{SimConfig, World};

/// Counters that must be non-zero after a default run; see [`crate::rare`].
const COUNTED: &[&str] = &[
    "acknowledged writes",
    "agent crashes",
    "bindings",
    "containers killed",
    "docker outages",
    "pods deleted",
    "restarts",
    "slow disk",
    "unsynced records lost",
];

/// Number of seeds in a default run.
const SEEDS: u64 = 12;

const ALONE: SimConfig = SimConfig { nodes: Some(1), bug: None, watermark: None, tombstones: None, print: false };

#[test]
fn invariants_hold_for_every_seed() {
    seeds::check_all_seeds("SKEIN_NODES=1 ", SEEDS, COUNTED, |seed| {
        let mut world = World::new(seed, ALONE);
        let result = world.run();
        Outcome { result, counts: world.counts(), node_seconds: world.node_seconds() }
    });
}

#[test]
fn runs_are_deterministic() {
    seeds::check_deterministic(2, |seed| {
        let mut world = World::new(seed, ALONE);
        world.run().expect("invariants hold");
        world.trace()
    });
}

#[test]
fn every_invariant_catches_its_planted_bug() {
    let run = |seed, bug| World::new(seed, SimConfig { bug: Some(bug), ..ALONE }).run();
    seeds::planted_bugs_are_caught(invariants::PLANTED_SINGLE_NODE, run);
}
