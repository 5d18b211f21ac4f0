//! Ring monitoring on a LAN and between sites.

use super::sim::SimCluster;
use super::*;

/// A public server and two homes.
const HOMES: [usize; 7] = [0, 1, 1, 1, 2, 2, 2];

fn settled(sites: &[usize], seed: u64) -> SimCluster {
    let mut sim = SimCluster::new(sites.len(), seed, 0, Config::default());
    sim.use_rings(sites, true);
    sim.run(ms(10_000 + seed * 137));
    sim
}

/// Cuts `side` off, and asserts that after `limit` each of the `count` members misses exactly the other side.
fn assert_detected(mut sim: SimCluster, count: usize, side: std::ops::Range<usize>, limit: Duration) {
    let pairs = || (0..count).flat_map(|at| (0..count).map(move |of| (at, of))).filter(|(at, of)| at != of);
    sim.cut_links = pairs().filter(|(at, of)| side.contains(at) != side.contains(of)).collect();
    sim.run(limit);
    for (at, of) in pairs() {
        assert_eq!(
            sim.state(at, of) != State::Alive,
            sim.cut_links.contains(&(at, of)),
            "{at} about {of}: {:?}",
            sim.changes
        );
    }
    sim.cut_links.clear();
    sim.run(ms(5_000));
    assert!(pairs().all(|(at, of)| sim.state(at, of) == State::Alive));
}

#[test]
fn lan_detects_any_partition_in_time() {
    for seed in 0..50 {
        // 2.4 s, and the 20 ms that the probe and the alert may each take.
        assert_detected(settled(&[0; 10], seed), 10, 0..1 + seed as usize % 5, ms(2_440));
    }
}

#[test]
fn loss_of_a_remote_member_or_of_whole_sites_is_detected_everywhere() {
    let sites: Vec<usize> = (0..21).map(|member| member / 3).collect();
    for seed in 0..5 {
        for side in [4..5, 3..6, 3..12] {
            assert_detected(settled(&sites, seed), sites.len(), side, ms(10_000));
        }
    }
}

#[test]
fn lossy_lines_cause_no_failure_in_an_hour() {
    for labelled in [false, true] {
        let mut sim = SimCluster::new(HOMES.len(), 1, 0, Config::default());
        sim.use_rings(&HOMES, labelled);
        sim.run(ms(3_600_000));
        assert_eq!(sim.changes, []);
        // Each of the three delegates sends a probe and an ack every 2 s.
        assert!(!labelled || sim.sent_between_sites < 3_600 * 7 / 2, "{}", sim.sent_between_sites);
    }
}

#[test]
fn only_links_between_sites_outlast_a_stall() {
    let mut sim = settled(&HOMES, 1);
    sim.cut_links = (0..7).map(|to| (1, to)).collect();
    sim.run(ms(3_000));
    sim.cut_links.clear();
    sim.run(ms(10_000));
    assert!(!sim.changes.is_empty());
    assert!(sim.changes.iter().all(|(_, at, of, _)| HOMES[*at] == HOMES[*of]), "{:?}", sim.changes);
}

#[test]
fn false_alerts_make_no_member_unreachable() {
    let mut sim = settled(&HOMES, 1);
    for _ in 0..1_000 {
        sim.input(1, Input::Received { from: sim.id(2), message: Message::Alert { about: sim.id(4) } });
        sim.run(ms(50));
    }
    assert_eq!(sim.changes, []);
}

#[test]
fn stopped_agent_gets_its_grace_at_other_sites_on_a_trusted_report() {
    for (reporter, state) in [(5, State::Unreachable), (6, State::Lost)] {
        let mut sim = settled(&HOMES, 1);
        sim.set_workers(6);
        sim.kill(4);
        sim.input(reporter, Input::Disconnected { peer: sim.id(4), reset: true });
        sim.run(ms(30_000));
        assert_eq!(sim.state(1, 4), state);
        sim.run(ms(5_000));
        assert_eq!(sim.state(1, 4), State::Lost);
    }
}

/// Has member 6 alert all others ten times a second for a minute. Returns the number of messages between sites.
fn flood(sim: &mut SimCluster) -> usize {
    let before = sim.sent_between_sites;
    for _ in 0..600 {
        for to in 0..6 {
            sim.input(to, Input::Received { from: sim.id(6), message: Message::Alert { about: sim.id(0) } });
        }
        sim.run(ms(100));
    }
    sim.sent_between_sites - before
}

#[test]
fn a_workers_alerts_neither_fill_the_uplinks_nor_delay_those_of_others() {
    let mut sim = settled(&HOMES, 1);
    sim.set_workers(1);
    flood(&mut sim);
    let sent = flood(&mut sim);
    assert!(sent < 700, "{sent}");
    assert_detected(sim, HOMES.len(), 2..3, ms(10_000));
}

#[test]
fn an_alert_over_the_budget_is_late_but_not_lost() {
    let mut sim = settled(&[0, 1, 1, 1, 1, 2, 2], 1);
    sim.set_workers(5);
    // Of the last site's two members, only the delegate is watched from outside.
    let (watcher, failed) = if sim.id(5) < sim.id(6) { (5, 6) } else { (6, 5) };
    for _ in 0..60 {
        sim.input(1, Input::Received { from: sim.id(watcher), message: Message::Alert { about: sim.id(failed) } });
    }
    sim.run(ms(2_000));
    sim.kill(failed);
    sim.run(ms(18_000));
    assert_ne!(sim.state(1, failed), State::Alive);
}
