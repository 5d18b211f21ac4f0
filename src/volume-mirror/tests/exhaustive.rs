//! A breadth-first search of all orders of events on two or three nodes, within budgets.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::world::Event::{self, *};
use super::world::{Flaw, PROGRESS, Violation, World};
use crate::Phase;

/// Stands in a budget for a helper that dies in the middle of any event.
const CUT: Event = Start;
const CRASHES: &[Event] = &[LoseLink, Kill, PowerCut, Blackout, CUT];

/// Groups of events, each with the number of times that one of them may happen.
type Budgets<'a> = &'a [(&'a [Event], u8)];

/// Returns a volume of two regions whose replica is on record.
fn in_sync(flaw: Option<Flaw>) -> World {
    let mut world = World::new(2, 4, 2);
    world.settle().unwrap();
    world.flaw = flaw;
    world
}

/// Returns the same after more events, each of which has settled.
pub fn after(events: &[(usize, Event)]) -> World {
    let mut world = in_sync(None);
    for (at, event) in events {
        world.force(*at, *event).and_then(|()| world.settle()).unwrap();
    }
    world
}

/// Returns a volume whose first byte has data with a checksum.
pub fn cold() -> World {
    after(&[(0, Write), (0, Clean), (0, Clean), (0, Verify)])
}

/// Calls `run` with each sequence of decisions.
fn each_choice(mut run: impl FnMut(&mut dyn FnMut(usize) -> usize)) {
    let mut choices: Vec<(usize, usize)> = Vec::new();
    loop {
        let mut next = 0;
        run(&mut |count| {
            if next == choices.len() {
                choices.push((0, count));
            }
            next += 1;
            choices[next - 1].0
        });
        while choices.pop_if(|(choice, count)| *choice + 1 == *count).is_some() {}
        let Some((choice, _)) = choices.last_mut() else { return };
        *choice += 1;
    }
}

/// Returns the number of states, or a violation with a shortest path to it. The last steps are left out if they only
/// [settle](World::settle).
fn search(start: World, budgets: Budgets<'_>) -> Result<usize, (Violation, String)> {
    let spend = |mut spent: [u8; 6], event| {
        let group = (0..budgets.len()).find(|it| budgets[*it].0.contains(&event) && spent[*it] < budgets[*it].1)?;
        spent[group] += 1;
        Some(spent)
    };
    let limited = budgets.iter().flat_map(|(events, _)| *events).filter(|event| **event != CUT);
    let events = Vec::from_iter(PROGRESS.iter().chain(limited).copied());
    let (mut seen, mut queue) = (BTreeSet::new(), VecDeque::from([(start, [0; 6], 0)]));
    let mut steps = vec![(0, 0, Start, None)];
    while let Some((world, spent, index)) = queue.pop_front() {
        for (at, event) in (0..world.nodes.len()).flat_map(|at| events.iter().map(move |event| (at, *event))) {
            let is_free = PROGRESS.contains(&event);
            let Some(spent) =
                if is_free { Some(spent) } else { spend(spent, event) }.filter(|_| world.allows(at, event))
            else {
                continue;
            };
            let mut next = Vec::new();
            each_choice(|choose| {
                let mut world = world.clone();
                next.push((world.apply(at, event, choose), world, spent, None));
            });
            let uses_disk = matches!(
                event,
                Start | Request | Reply | Sweep | GoAlone | Confirm | Write | Discard | Flush | Clean | Grow | Switch
            );
            if let Some(spent) = spend(spent, CUT).filter(|_| uses_disk) {
                for changes in 0.. {
                    let count = next.len();
                    each_choice(|choose| {
                        let mut world = world.clone();
                        let result = world.interrupt(at, event, changes, choose);
                        next.extend((result != Ok(false)).then(|| (result.map(drop), world, spent, Some(changes))));
                    });
                    if next.len() == count || next[count].0.is_err() {
                        break;
                    }
                }
            }
            for (result, world, spent, cut) in next {
                let mut hasher = DefaultHasher::new();
                (&world, spent).hash(&mut hasher);
                if result.is_ok() && !seen.insert(hasher.finish()) {
                    continue;
                }
                steps.push((index, at, event, cut));
                // Any other state is on a way from one of these, without a further fault.
                let is_disturbed = (!is_free || cut.is_some()) && world.flaw.is_none_or(|it| it == Flaw::NeverReleases);
                if let Err(violation) = result.and_then(|()| if is_disturbed { world.clone().settle() } else { Ok(()) })
                {
                    let path = std::iter::successors(steps.last(), |step| (step.0 > 0).then(|| &steps[step.0]));
                    let path = Vec::from_iter(path.map(|(_, at, event, cut)| match cut {
                        Some(changes) => format!("{event:?}@{at} cut after {changes}"),
                        None => format!("{event:?}@{at}"),
                    }));
                    return Err((violation, Vec::from_iter(path.into_iter().rev()).join(", ")));
                }
                queue.push_back((world, spent, steps.len() - 1));
            }
        }
    }
    Ok(seen.len())
}

#[track_caller]
fn holds(start: World, budgets: Budgets<'_>) {
    println!("{} states: {budgets:?}", search(start, budgets).unwrap());
}

#[test]
fn first_sync_survives_a_crash() {
    holds(World::new(2, 4, 2), &[(&[Write], 1), (&[Flush], 1), (CRASHES, 1)]);
}

#[test]
fn synced_writes_survive_a_crash_and_a_failover() {
    holds(in_sync(None), &[(&[Write], 1), (&[Flush], 1), (CRASHES, 1), (&[Failover], 1)]);
}

#[test]
fn replica_stays_a_crash_state_when_the_primary_goes_alone() {
    let mut world = in_sync(None);
    [Write, Flush, LoseLink, Link, Reply].into_iter().for_each(|event| world.force(0, event).unwrap());
    holds(world, &[(&[Write], 1), (&[Overdue, Person], 1)]);
}

#[test]
fn record_stays_true_despite_late_writes_recoveries_and_people() {
    let mut world = in_sync(None);
    [Write, Flush, LoseLink].into_iter().for_each(|event| world.force(0, event).unwrap());
    holds(world, &[(&[Forget, Recover, Person, Failover], 2)]);
}

#[test]
fn cleaning_and_growth_keep_every_difference_marked() {
    let start = after(&[(0, Write), (0, Clean)]);
    holds(start.clone(), &[(&[Write, Discard, Grow], 1), (&[Clean], 1), (CRASHES, 1)]);
    holds(start, &[(&[Write, Grow], 1), (&[Clean], 1), (&[Failover], 1)]);
}

#[test]
fn restored_replica_catches_up() {
    holds(after(&[(1, Backup), (0, Write), (0, Clean)]), &[(&[Clean], 1), (CRASHES, 1), (&[Restore, Replace], 1)]);
    holds(after(&[(0, Write), (0, Clean)]), &[(&[Backup], 1), (&[Clean], 1), (&[CUT], 1), (&[Restore], 1)]);
}

#[test]
fn comparison_runs_beside_writes() {
    holds(in_sync(None), &[(&[Rot], 1), (&[Compare], 1), (&[Write], 1), (&[LoseLink, Failover], 1)]);
}

#[test]
fn no_repair_destroys_the_last_good_copy() {
    holds(cold(), &[(&[Rot], 1), (&[Compare], 1), (CRASHES, 1)]);
    holds(cold(), &[(&[Rot], 1), (&[Compare], 1), (&[Write], 1)]);
    holds(after(&[(0, Write), (0, Flush)]), &[(&[Rot], 1), (&[Compare, Failover], 1), (CRASHES, 1)]);
}

#[test]
fn outdated_checksums_undo_no_write() {
    holds(cold(), &[(&[Write], 1), (&[Flush], 1), (CRASHES, 1), (&[Failover], 1)]);
}

/// Returns a volume on three nodes whose replica is in sync, and a copy of it that has had one round.
fn copied(flaw: Option<Flaw>) -> World {
    let mut world = World::new(3, 4, 2);
    for event in [Write, Flush, Clean, Clean, Track, Fill, Fill, Fill, Fill] {
        world.settle().and_then(|()| world.force(0, event)).unwrap();
    }
    World { flaw, ..world }
}

/// Returns the same after the app has written twice more, and the target has become the third node.
fn switched(flaw: Option<Flaw>, events: &[Event]) -> Result<World, Violation> {
    let mut world = copied(flaw);
    for event in [Write, Flush, Clean, Clean] {
        world.force(0, event).and_then(|()| world.settle())?;
    }
    world.target = 2;
    events.iter().try_for_each(|event| world.force(0, *event)).map(|()| world)
}

#[test]
fn a_switch_keeps_a_true_record_at_all_times() {
    let mut world = switched(None, &[Switch, Write, Flush]).unwrap();
    while world.binding.in_sync != Some(2) || world.nodes[0].disk.header.is_unrecorded {
        let mut events = (0..3).flat_map(|at| PROGRESS.map(|event| (at, event)));
        let (at, event) = events.find(|(at, event)| world.allows(*at, *event)).unwrap();
        world.force(at, event).unwrap();
        assert!(world.binding.in_sync.is_some(), "after {event:?}");
    }
    assert_eq!(world.nodes[0].helper.as_ref().unwrap().primary.status().resent_bytes, 1);

    holds(switched(None, &[]).unwrap(), &[(&[Switch], 1), (&[CUT], 1)]);
    holds(switched(None, &[Switch, Write, Flush]).unwrap(), &[(CRASHES, 1), (&[Failover], 1)]);
}

/// Returns a volume with a checkpoint on all three nodes, and later writes.
fn updated(flaw: Option<Flaw>) -> World {
    let mut world = copied(flaw);
    for event in [Checkpoint, Write, Flush] {
        world.force(0, event).and_then(|()| world.settle()).unwrap();
    }
    world
}

#[test]
fn a_rollback_links_the_copies_of_a_checkpoint_and_sends_nothing() {
    let mut world = updated(None);
    let before = world.nodes[0].checkpoint.as_ref().unwrap().bytes;
    assert_ne!(world.nodes[1].disk.bytes, before);
    world.force(0, Rollback).and_then(|()| world.settle()).unwrap();
    assert_eq!(world.nodes[1].disk.bytes, before);
    assert_eq!(world.nodes[0].helper.as_ref().unwrap().primary.status().resent_bytes, 0);

    holds(updated(None), &[(&[Rollback], 1), (CRASHES, 1), (&[Failover], 1)]);
}

#[test]
fn a_third_copy_of_a_checkpoint_cannot_replace_the_replica_on_record() {
    let mut world = updated(None);
    world.force(0, Rollback).unwrap();
    // The third node commits, and the primary dies before it hears of that.
    world.target = 2;
    for (at, event) in
        [(2, Refresh), (0, Start), (0, Link), (0, Reply), (0, Sweep), (2, Request), (2, Request), (0, Kill)]
    {
        world.force(at, event).unwrap();
    }
    world.target = 1;
    world.settle().unwrap();
    world.target = 2;
    [Kill, Start, Link, Reply].into_iter().for_each(|event| world.force(0, event).unwrap());
    assert_eq!(world.binding.in_sync, Some(1));
    assert_eq!(world.nodes[0].helper.as_ref().unwrap().primary.status().phase, Phase::Unlinked);
}

#[test]
fn a_checkpoint_has_the_writes_made_while_it_was_copied() {
    holds(in_sync(None), &[(&[Track], 1), (&[Fill], 6), (&[Write, Discard], 2), (&[Checkpoint], 3)]);
}

#[test]
fn flaws_of_switches_are_found() {
    let found = |world, budgets: Budgets<'_>| search(world, budgets).map_err(|it| it.0);
    assert_eq!(found(switched(Some(Flaw::ForgetsChanges), &[Switch]).unwrap(), &[]), Err(Violation::Diverged));
    let early = switched(Some(Flaw::ConfirmsEarly), &[Switch, Write, Flush]).unwrap();
    assert_eq!(found(early, &[]), Err(Violation::LostWrite));
    assert_eq!(found(updated(Some(Flaw::RollsBackOnRecord)), &[(&[Rollback], 1)]), Err(Violation::LostWrite));
}

#[test]
fn flaws_of_repairs_are_found() {
    let hot = World { flaw: Some(Flaw::SetsNothingAside), ..after(&[(0, Write), (0, Flush)]) };
    for cause in [Blackout, Compare] {
        let found = search(hot.clone(), &[(&[Rot], 1), (&[cause], 1)]);
        assert_eq!(found.map_err(|it| it.0), Err(Violation::DestroyedGoodCopy), "{cause:?}");
    }
    let found =
        search(World { flaw: Some(Flaw::KeepsChecksums), ..cold() }, &[(&[Write], 1), (&[Flush], 1), (&[LoseLink], 1)]);
    assert_eq!(found.map_err(|it| it.0), Err(Violation::LostWrite));
}

#[test]
fn each_flaw_is_found() {
    let with = |events: &'static [Event]| [(&[Write][..], 1), (&[Flush], 1), (&[LoseLink], 1), (events, 1)];
    for (flaw, budgets, expected) in [
        (Flaw::FlushWithoutWait, with(&[]), Violation::LostWrite),
        (Flaw::AloneWithoutRecord, with(&[]), Violation::LostWrite),
        (Flaw::TrustsRecordAfterRecovery, with(&[Recover]), Violation::LostWrite),
        (Flaw::IgnoresFailover, with(&[Failover]), Violation::TwoWriters),
        (Flaw::MountsEarly, with(&[Kill]), Violation::LostWrite),
        (Flaw::ForgetsBitmap, with(&[Failover]), Violation::Diverged),
        (Flaw::ForgetsPair, with(&[]), Violation::SentTooMuch),
    ] {
        assert_eq!(search(in_sync(Some(flaw)), &budgets).map_err(|it| it.0), Err(expected), "{flaw:?}");
    }
    let found = search(World { flaw: Some(Flaw::TrustsStaleRead), ..World::new(2, 4, 2) }, &with(&[]));
    assert_eq!(found.map_err(|it| it.0), Err(Violation::LostWrite));
    let found = search(in_sync(Some(Flaw::NeverReleases)), &[(&[Replace], 1)]);
    assert_eq!(found.map_err(|it| it.0), Err(Violation::Stuck));
}

#[test]
#[ignore = "long: millions of states"]
fn long_invariants_hold_with_larger_budgets() {
    holds(in_sync(None), &[(&[Write], 2), (&[Flush], 1), (&[LoseLink], 1), (&[Overdue], 1)]);
    holds(in_sync(None), &[(&[Write], 2), (&[Flush], 1), (CRASHES, 1), (&[Failover], 1)]);
    holds(in_sync(None), &[(&[Write], 1), (&[Flush], 1), (&[LoseLink], 1), (&[Forget, Recover, Person, Failover], 2)]);
    holds(after(&[(0, Write), (0, Clean)]), &[(&[Write], 1), (&[Clean], 1), (CRASHES, 2), (&[Failover], 1)]);
    holds(after(&[(0, Write), (0, Clean)]), &[(&[Discard, Grow], 1), (&[Clean], 1), (CRASHES, 1), (&[Failover], 1)]);
    holds(cold(), &[(&[Rot], 1), (&[Compare], 1), (&[Write], 1), (CRASHES, 1)]);
    holds(switched(None, &[Write, Flush, Switch]).unwrap(), &[(&[Forget, Overdue, Person, Recover], 1), (&[Move], 1)]);
    holds(switched(None, &[Switch]).unwrap(), &[(&[Write], 1), (&[Flush], 1), (CRASHES, 1), (&[Failover], 1)]);
    let mut restored = updated(None);
    restored.force(0, Rollback).unwrap();
    holds(restored, &[(&[Write], 1), (&[Flush], 1), (&[LoseLink, Move], 1), (&[Failover], 1)]);
}
