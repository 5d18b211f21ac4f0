//! Failure detection in a large cluster in which most members are workers, whose rumors are not trusted.

use super::sim::SimCluster;
use super::*;

const TRUSTED: usize = 3;

fn cluster(count: usize, seed: u64) -> SimCluster {
    let mut sim = SimCluster::new(count, seed, 0, Config::default());
    sim.set_workers(TRUSTED);
    sim.run(ms(2_000));
    sim
}

#[test]
fn worker_suspicions_change_no_state() {
    let mut sim = cluster(20, 1);
    for incarnation in [0, 1, 1 << 40, u64::MAX] {
        for victim in [0, 7] {
            sim.spread(5, victim, incarnation, &[0, 1, 2]);
        }
        sim.run(ms(5_000));
    }
    assert_eq!(sim.changes, []);
}

#[test]
fn irrefutable_suspicion_is_verified_whatever_its_source() {
    let mut sim = cluster(20, 2);
    sim.spread(1, 7, u64::MAX, &[0, 1, 2]);
    sim.run(ms(10_000));
    assert_eq!(sim.changes, []);
}

#[test]
fn a_worker_cannot_keep_a_dead_member_alive() {
    let mut sim = cluster(20, 3);
    sim.kill(7);
    for incarnation in 1..=24 {
        sim.spread(5, 7, incarnation, &[]);
        sim.run(ms(500));
    }
    assert!((0..20).filter(|at| *at != 7).all(|at| sim.state(at, 7) == State::Lost));
}

#[test]
fn an_answer_clears_an_accusation_at_the_highest_incarnation() {
    let mut sim = cluster(20, 4);
    sim.spread(7, 7, u64::MAX, &[]);
    sim.run(ms(1_000));
    sim.cut_links = (0..20).flat_map(|other| [(7, other), (other, 7)]).collect();
    sim.run(ms(15_000));
    assert_eq!(sim.state(0, 7), State::Lost);
    sim.cut_links.clear();
    sim.run(ms(5_000));
    assert!(
        (0..20).filter(|at| *at != 7).all(|at| sim.state(at, 7) == State::Alive && sim.state(7, at) == State::Alive)
    );
}

#[test]
fn a_death_among_a_hundred_workers_is_seen_by_all_in_five_seconds() {
    for (seed, dead) in [(1, 50), (2, 0), (3, 99)] {
        let mut sim = cluster(100, seed);
        sim.kill(dead);
        sim.run(ms(5_000));
        let unaware = (0..100).filter(|at| *at != dead && sim.state(*at, dead) == State::Alive).count();
        assert_eq!(unaware, 0, "seed {seed}");
        assert!(sim.changes.iter().all(|(_, _, about, _)| *about == dead));
    }
}

#[test]
fn partitioned_workers_recover_as_fast_as_trusted_members() {
    let mut sim = cluster(40, 5);
    sim.cut_links = (0..20).flat_map(|a| (20..40).flat_map(move |b| [(a, b), (b, a)])).collect();
    sim.run(ms(25_000));
    assert_eq!([sim.state(0, 30), sim.state(10, 30), sim.state(30, 0)], [State::Lost; 3]);
    sim.cut_links.clear();
    let healed = sim.now;
    while (0..40).any(|at| (0..40).any(|of| at != of && sim.state(at, of) != State::Alive)) {
        sim.run(ms(50));
        assert!(sim.now.since(healed) < ms(10_000), "{:?}", &sim.changes[sim.changes.len() - 20..]);
    }
    println!("40 members, 37 workers, halves: all alive {:?} after the heal", sim.now.since(healed));
}
