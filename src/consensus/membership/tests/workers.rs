//! Failure detection in a large cluster in which most members are workers, whose rumors are not trusted.

use super::flock::Flock;
use super::*;

const TRUSTED: usize = 3;

fn cluster(count: usize, seed: u64) -> Flock {
    let mut flock = Flock::new(count, seed, 0, Config::default());
    flock.set_workers(TRUSTED);
    flock.run(ms(2_000));
    flock
}

#[test]
fn a_workers_accusations_change_nobodys_state() {
    let mut flock = cluster(20, 1);
    for incarnation in [0, 1, 1 << 40, u64::MAX] {
        for victim in [0, 7] {
            flock.spread(5, victim, incarnation, &[0, 1, 2]);
        }
        flock.run(ms(5_000));
    }
    assert_eq!(flock.changes, []);
}

#[test]
fn an_accusation_that_cannot_be_refuted_is_checked_whoever_passes_it_on() {
    let mut flock = cluster(20, 2);
    flock.spread(1, 7, u64::MAX, &[0, 1, 2]);
    flock.run(ms(10_000));
    assert_eq!(flock.changes, []);
}

#[test]
fn a_worker_cannot_keep_a_dead_member_alive() {
    let mut flock = cluster(20, 3);
    flock.kill(7);
    for incarnation in 1..=24 {
        flock.spread(5, 7, incarnation, &[]);
        flock.run(ms(500));
    }
    assert!((0..20).filter(|at| *at != 7).all(|at| flock.state(at, 7) == State::Lost));
}

#[test]
fn an_answer_clears_an_accusation_at_the_highest_incarnation() {
    let mut flock = cluster(20, 4);
    flock.spread(7, 7, u64::MAX, &[]);
    flock.run(ms(1_000));
    flock.cut = (0..20).flat_map(|other| [(7, other), (other, 7)]).collect();
    flock.run(ms(15_000));
    assert_eq!(flock.state(0, 7), State::Lost);
    flock.cut.clear();
    flock.run(ms(5_000));
    assert!(
        (0..20)
            .filter(|at| *at != 7)
            .all(|at| flock.state(at, 7) == State::Alive && flock.state(7, at) == State::Alive)
    );
}

#[test]
fn a_death_among_a_hundred_workers_is_seen_by_all_in_five_seconds() {
    for (seed, dead) in [(1, 50), (2, 0), (3, 99)] {
        let mut flock = cluster(100, seed);
        flock.kill(dead);
        flock.run(ms(5_000));
        let unaware = (0..100).filter(|at| *at != dead && flock.state(*at, dead) == State::Alive).count();
        assert_eq!(unaware, 0, "seed {seed}");
        assert!(flock.changes.iter().all(|(_, _, about, _)| *about == dead));
    }
}

#[test]
fn halves_of_workers_that_were_cut_are_back_as_soon_as_trusted_ones() {
    let mut flock = cluster(40, 5);
    flock.cut = (0..20).flat_map(|a| (20..40).flat_map(move |b| [(a, b), (b, a)])).collect();
    flock.run(ms(25_000));
    assert_eq!([flock.state(0, 30), flock.state(10, 30), flock.state(30, 0)], [State::Lost; 3]);
    flock.cut.clear();
    let healed = flock.now;
    while (0..40).any(|at| (0..40).any(|of| at != of && flock.state(at, of) != State::Alive)) {
        flock.run(ms(50));
        assert!(flock.now.since(healed) < ms(10_000), "{:?}", &flock.changes[flock.changes.len() - 20..]);
    }
    println!("40 members, 37 workers, halves: all alive {:?} after the heal", flock.now.since(healed));
}
