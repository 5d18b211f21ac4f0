//! Long random runs on three nodes.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::world::Event::{self, *};
use super::world::{Flaw, PROGRESS, Violation, World};

const WORK: &[Event] = &[Write, Write, Write, Discard, Flush, Flush, Clean, Clean, Verify];
/// They are drawn as often as progress, since a copy takes many of them.
const COPYING: &[Event] = &[Track, Fill, Round, Switch, Checkpoint];
const FAULTS: &[Event] = &[
    Compare, Grow, Backup, LoseLink, Overdue, Forget, Kill, PowerCut, Blackout, Failover, Rot, Move, Replace, Restore,
    Recover, Person, Rollback,
];
const ROUNDS: usize = 4;
const STEPS: usize = 500;

/// Runs one seed, and adds its events to `trace`.
fn run(seed: u64, flaw: Option<Flaw>, trace: &mut Vec<(usize, Event, bool)>) -> Result<(), Violation> {
    let mut random = StdRng::seed_from_u64(seed);
    let choose = &mut |count: usize| random.random_range(0..count);
    let mut world = World { flaw, ..World::new(3, 3 + choose(8) as u64, 1) };
    for _ in 0..ROUNDS {
        // Each round has its own mix, so that some faults come in bursts and others stay out of the way.
        let faults = Vec::from_iter(FAULTS.iter().copied().filter(|_| choose(2) == 0));
        let (fault_percent, slow) = (2 + choose(20), PROGRESS[choose(PROGRESS.len())]);
        let copying = if choose(2) == 0 { COPYING } else { &PROGRESS };
        for _ in 0..STEPS {
            let roll = choose(100);
            let events = if roll < fault_percent {
                &faults
            } else if roll < 35 {
                copying
            } else if roll < 80 {
                &PROGRESS[..]
            } else {
                WORK
            };
            let all = (0..3).flat_map(|at| events.iter().map(move |event| (at, *event)));
            let allowed = Vec::from_iter(all.filter(|(at, event)| world.allows(*at, *event)));
            let Some(&(at, event)) = allowed.get(choose(allowed.len().max(1))) else { continue };
            if event == slow && choose(8) > 0 {
                continue;
            }
            let is_cut = roll >= fault_percent && choose(500) < fault_percent;
            trace.push((at, event, is_cut));
            if is_cut {
                world.interrupt(at, event, choose(3), choose)?;
            } else {
                world.apply(at, event, choose)?;
            }
            // The model's agent does not wait for a seed, and would release the old replica first.
            let primary = world.binding.primary;
            if event == Move && world.allows(primary, Switch) {
                trace.push((primary, Switch, false));
                world.apply(primary, Switch, choose)?;
            }
        }
        world.heal()?;
    }
    Ok(())
}

fn holds(seeds: Range<u64>) {
    let mut seen = Vec::new();
    for seed in seeds {
        let mut trace = Vec::new();
        let result = run(seed, None, &mut trace);
        assert_eq!(result, Ok(()), "seed {seed}, after {:?}", &trace[trace.len().saturating_sub(70)..]);
        for (_, event, _) in trace {
            if !seen.contains(&event) {
                seen.push(event);
            }
        }
    }
    for event in PROGRESS.iter().chain(WORK).chain(COPYING).chain(FAULTS) {
        assert!(seen.contains(event), "{event:?} never happened");
    }
}

#[test]
fn invariants_hold_for_every_seed() {
    holds(0..300);
}

#[test]
fn flaws_are_found() {
    use Flaw::*;
    for flaw in [FlushWithoutWait, AloneWithoutRecord, TrustsStaleRead, ForgetsBitmap, SetsNothingAside, KeepsChecksums]
    {
        assert!((0..500).any(|seed| run(seed, Some(flaw), &mut Vec::new()).is_err()), "{flaw:?}");
    }
}

#[test]
#[ignore = "long: 20,000 seeds"]
fn long_invariants_hold_for_new_seeds() {
    let first = std::env::var("SKEIN_FIRST_SEED").map_or(300, |seed| seed.parse().unwrap());
    holds(first..first + 20_000);
}
