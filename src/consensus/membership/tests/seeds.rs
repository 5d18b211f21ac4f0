//! Properties of the failure detector over many simulation seeds.

use super::sim::{SimCluster, Stalls};
use super::*;

/// Kills one member. Returns the time until all others see it as unreachable, and as lost.
fn detection_times(count: usize, seed: u64) -> (Duration, Duration) {
    let mut sim = SimCluster::new(count, seed, 10, Config::default());
    sim.run(ms(5_000 + seed * 37 % 400));
    let (died, dead) = (sim.now, seed as usize % count);
    sim.kill(dead);
    let mut times = Vec::new();
    for state in [State::Unreachable, State::Lost] {
        while (0..count).any(|at| at != dead && sim.state(at, dead) < state) {
            sim.run(ms(20));
            assert!(sim.now.since(died) < ms(60_000), "seed {seed}: not seen by all");
        }
        times.push(sim.now.since(died));
    }
    let others = sim.changes.iter().filter(|(_, _, of, state)| *of != dead && *state == State::Lost).count();
    assert_eq!(others, 0, "seed {seed}: a live member is lost");
    (times[0], times[1])
}

fn check_detection_times(count: usize, seeds: u64, limit: Duration) {
    let mut times: Vec<(Duration, Duration)> = sample::seeds(seeds).map(|seed| detection_times(count, seed)).collect();
    times.sort_unstable();
    let at = |share: usize| times[(times.len() * share).div_ceil(100) - 1];
    println!(
        "{count} members, {seeds} seeds: dead to unreachable everywhere p50 {:?}, p99 {:?}, worst {:?}; lost p99 {:?}",
        at(50).0,
        at(99).0,
        at(100).0,
        at(99).1
    );
    assert!(at(99).0 <= limit, "{:?}", at(99));
}

#[test]
fn death_is_detected_in_three_seconds_or_five_with_swim() {
    for count in [3, 5, 10] {
        check_detection_times(count, 20, ms(3_000));
    }
    check_detection_times(100, 3, ms(5_000));
}

#[test]
#[ignore = "long: a thousand seeds a size"]
fn long_death_is_detected_in_three_seconds_or_five_with_swim() {
    for count in 3..=10 {
        check_detection_times(count, sample::size(1_000), ms(3_000));
    }
    check_detection_times(100, sample::size(1_000), ms(5_000));
}

/// Runs a cluster in which every tenth member stalls. Returns how often any node saw a member that never stalled as
/// unreachable. No stall is long enough to make a member lost.
fn false_positives(count: usize, seed: u64, duration: (u64, u64), time: Duration, local_health: bool) -> usize {
    let stalling = count.div_ceil(10);
    let mut sim = SimCluster::new(count, seed, 10, Config { local_health, ..Config::default() });
    sim.run(ms(2_000));
    for at in 0..stalling {
        sim.stalls(at, Stalls { interval: (10, 1_000), duration });
    }
    sim.run(time);
    let lost = sim.changes.iter().find(|(_, _, _, state)| *state == State::Lost);
    assert!(!local_health || lost.is_none(), "{count} members, seed {seed}: a pod is moved: {lost:?}");
    sim.changes.iter().filter(|(_, _, of, state)| *of >= stalling && *state == State::Unreachable).count()
}

/// Returns the false positives over many seeds: with stalls up to 1.5 s, up to 5 s, and up to 5 s without local health.
fn stalls(count: usize, seeds: u64, time: Duration) -> [usize; 3] {
    let deaths = [(1_500, true), (5_000, true), (5_000, false)].map(|(long, health)| {
        sample::seeds(seeds).map(|seed| false_positives(count, seed, (100, long), time, health)).sum()
    });
    println!(
        "{count} members, a tenth stalls, {seeds} seeds of {time:?}: no pod moved; false positives among healthy \
         members: {} with stalls to 1.5 s; to 5 s {}, without local health {}",
        deaths[0], deaths[1], deaths[2]
    );
    deaths
}

fn check_local_health(few: (u64, Duration), many: (usize, u64, Duration)) {
    let [short, with, without] = stalls(10, few.0, few.1);
    assert!(without >= 100, "too few false positives without local health: {without}");
    assert!(without >= 100 * short.max(with), "{short} and {with} against {without}");
    // In a large cluster the findings of many outweigh one stalling node, even without local health.
    let [short, with, _] = stalls(many.0, many.1, many.2);
    assert_eq!((short, with), (0, 0));
}

#[test]
fn local_health_prevents_false_positives() {
    check_local_health((6, ms(200_000)), (40, 1, ms(30_000)));
}

#[test]
#[ignore = "long: a thousand seeds"]
fn long_local_health_prevents_false_positives() {
    check_local_health((sample::size(1_000), ms(200_000)), (100, sample::size(20), ms(300_000)));
}

#[test]
fn a_member_behind_one_bad_link_is_degraded_and_not_lost_while_two_others_reach_it() {
    for ways in [&[(0, 1)][..], &[(0, 1), (1, 0)]] {
        let mut few = SimCluster::new(5, 1, 10, Config::default());
        few.cut_links.extend(ways);
        few.run(ms(120_000));
        assert_eq!((few.state(0, 1), few.state(1, 0)), (State::Unreachable, State::Unreachable));
        assert_eq!(few.changes.len(), 2, "{:?}", few.changes);
        // Once only one helper reaches the member, it is lost.
        few.cut_links.extend([(2, 1), (3, 1)]);
        few.run(ms(12_000));
        assert_eq!(few.state(0, 1), State::Lost);
        few.cut_links.clear();
        few.run(ms(1_000));
        assert_eq!((few.state(0, 1), few.state(2, 1)), (State::Alive, State::Alive));

        let mut many = SimCluster::new(40, 1, 10, Config::default());
        many.cut_links.extend(ways);
        many.run(ms(120_000));
        assert_eq!(many.changes, []);
    }
}

#[test]
fn flapping_link_is_avoided_until_stable() {
    // A connection that loses half of its packets behaves like this: nothing for seconds, then everything again.
    let mut few = SimCluster::new(5, 1, 10, Config::default());
    for _ in 0..40 {
        few.cut_links.insert((0, 1));
        few.run(ms(4_000));
        few.cut_links.clear();
        few.run(ms(3_000));
    }
    assert!(few.changes.len() <= 12 && few.changes.iter().all(|change| change.3 != State::Lost), "{:?}", few.changes);
    few.run(ms(35_000));
    assert_eq!((few.state(0, 1), few.state(1, 0)), (State::Alive, State::Alive));
}

#[test]
fn partitioned_halves_lose_each_other_and_recover_quickly() {
    let mut sim = SimCluster::new(40, 7, 10, Config::default());
    let across = |a: &usize, b: &usize| (*a < 25) != (*b < 25);
    sim.run(ms(3_000));
    sim.cut_links = (0..40).flat_map(|a| (0..40).map(move |b| (a, b))).filter(|(a, b)| across(a, b)).collect();
    sim.run(ms(20_000));
    for a in 0..40 {
        for b in (0..40).filter(|b| *b != a) {
            let expected = if across(&a, &b) { State::Lost } else { State::Alive };
            assert_eq!(sim.state(a, b), expected, "{a} of {b}");
        }
    }
    sim.cut_links.clear();
    let healed = sim.now;
    while (0..40).any(|a| (0..40).any(|b| a != b && sim.state(a, b) != State::Alive)) {
        sim.run(ms(50));
        assert!(sim.now.since(healed) < ms(10_000));
    }
    println!("40 members, halves: all alive {:?} after the heal", sim.now.since(healed));
}

/// Runs a cluster that loses one message in twenty. No member may be declared lost.
fn lossy(count: usize, seed: u64, time: Duration) {
    let mut sim = SimCluster::new(count, seed, 50, Config::default());
    sim.run(time);
    let lost = sim.changes.iter().filter(|(_, _, _, state)| *state == State::Lost).count();
    let unreachable = sim.changes.iter().filter(|(_, _, _, state)| *state == State::Unreachable).count();
    let a_second = sim.sent as u128 * 1_000 / time.as_millis() / count as u128;
    println!(
        "{count} members, {time:?} at 5 % loss: {lost} lost, {unreachable} unreachable, {a_second} messages a member a second"
    );
    assert_eq!(lost, 0);
}

#[test]
fn one_message_in_twenty_lost_moves_no_pod() {
    lossy(5, 1, ms(600_000));
    lossy(30, 1, ms(60_000));
}

#[test]
#[ignore = "long: a day"]
fn long_one_message_in_twenty_lost_moves_no_pod_in_a_day() {
    lossy(5, sample::first_seed() + 1, ms(sample::size(86_400_000)));
    lossy(30, sample::first_seed() + 1, ms(sample::size(86_400_000)));
}

#[test]
fn simulation_is_deterministic() {
    let run = || {
        let mut sim = SimCluster::new(30, 3, 50, Config::default());
        sim.stalls(0, Stalls { interval: (300, 3_000), duration: (100, 5_000) });
        sim.kill(5);
        sim.run(ms(20_000));
        (sim.changes, sim.sent)
    };
    assert_eq!(run(), run());
}
