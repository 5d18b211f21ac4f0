//! Seed runners: run many seeds, check determinism, and check that injected bugs are caught.

use std::collections::BTreeMap;
use std::fmt::Debug;

pub use crate::sample::{number, seeds as range};

/// Number of seeds within which an injected bug must be caught.
const MAX_SEEDS_PER_BUG: u64 = 40;

/// The result of one seed's run.
pub struct Outcome {
    /// The violated invariant, if any.
    pub result: Result<(), String>,
    /// Event counters.
    pub counts: BTreeMap<&'static str, u64>,
    /// Simulated time, summed over all nodes.
    pub node_seconds: f64,
}

/// Returns whether [`range`] has all default seeds. Other seeds need not reach the rare states.
pub fn includes_default(default_count: u64) -> bool {
    let seeds = range(default_count);
    seeds.start == 0 && seeds.end >= default_count
}

/// Runs the seeds of [`range`]. `settings` are the variables that
/// [`replay`](crate::replay) needs besides the seed. The `counted` counters must end up non-zero, since a fault that
/// never occurs proves nothing.
pub fn check_all_seeds(settings: &str, default_seeds: u64, counted: &[&str], mut run: impl FnMut(u64) -> Outcome) {
    let seeds = range(default_seeds);
    let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    let (mut simulated, before) = (0.0, cpu_seconds());
    for seed in seeds.clone() {
        let outcome = run(seed);
        if let Err(broken) = outcome.result {
            panic!(
                "seed {seed}: {broken}\nreplay: {settings}SKEIN_SEED={seed} cargo test --test sim replay -- \
                 --ignored --nocapture"
            );
        }
        for (what, n) in outcome.counts {
            *counts.entry(what).or_default() += n;
        }
        simulated += outcome.node_seconds;
    }
    let took = cpu_seconds() - before;
    let speed = simulated / took;
    println!("seeds {seeds:?}, {simulated:.0} node-seconds in {took:.1} CPU-seconds: {speed:.0} a second; {counts:?}");
    for what in counted.iter().filter(|_| includes_default(default_seeds)) {
        assert!(counts.get(what).is_some_and(|n| *n > 0), "counter is zero: {what}");
    }
}

/// Runs each of `seeds` seeds twice and compares the traces that `run` returns.
pub fn check_deterministic(seeds: u64, run: impl Fn(u64) -> String) {
    for seed in range(seeds) {
        assert_eq!(run(seed), run(seed), "seed {seed} is not deterministic");
    }
}

/// Checks that the invariants are effective: for each injected bug, some seed must violate the expected invariant.
/// An outdated first seed costs only time, and the output has the current one.
pub fn planted_bugs_are_caught<B: Copy + Debug>(
    planted: &[(B, &str, u64)],
    mut run: impl FnMut(u64, B) -> Result<(), String>,
) {
    for (bug, invariant, first) in planted {
        let caught = (*first..MAX_SEEDS_PER_BUG)
            .chain(0..*first)
            .find_map(|seed| Some((seed, run(seed, *bug).err().filter(|broken| broken.starts_with(invariant))?)));
        let (seed, broken) = caught.unwrap_or_else(|| panic!("{bug:?} was not caught by {invariant:?}"));
        println!("{bug:?}, seed {seed}: {broken}");
    }
}

/// Returns the seed to replay from `SKEIN_SEED`, if set.
pub fn replayed() -> Option<u64> {
    number("SKEIN_SEED")
}

/// Returns the CPU time that this thread has used, in seconds.
pub fn cpu_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse::<f64>().ok()).unwrap_or_default() / 1e9
}
