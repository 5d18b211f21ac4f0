//! A large cluster while members join, and while its nodes are short of CPU time.

use super::*;

/// Returns a node that knew `before` members for a while, and has just learned of those up to 21, which are silent.
fn grown(before: u8) -> Rig {
    let mut rig = Rig::new(before);
    rig.run(ms(5_000));
    for count in before + 1..=21 {
        rig.machine.handle(rig.now, Input::Members((1..=count).map(id).collect()));
    }
    rig
}

/// Returns a node that has just started among 20 members, and has no connection.
fn started(has_joined: bool) -> Rig {
    let mut rig = Rig::new(0);
    if has_joined {
        rig.machine.mark_joined();
    }
    rig.machine.handle(rig.now, Input::Members((1..=20).map(id).collect()));
    rig
}

/// Silences `peer` and has three members accuse it. Returns the time until it is unreachable.
fn time_to_verdict(rig: &mut Rig, peer: u8) -> Duration {
    let accused = rig.now;
    rig.answering.remove(&id(peer));
    rig.receive(id(1), news(peer, 0, &[1, 2, 3]));
    while rig.machine.state(&id(peer)) == State::Alive && rig.now.since(accused) < ms(60_000) {
        rig.run(TICK);
    }
    rig.now.since(accused)
}

#[test]
fn new_member_has_thirty_seconds_to_connect() {
    for before in [14, 20] {
        let mut rig = grown(before);
        rig.probes.clear();
        rig.run(ms(29_000));
        assert_eq!(rig.changes, []);
        assert!(rig.probes[1..].iter().all(|sent| *sent == 1), "no indirect probe or rumor: {:?}", rig.probes);
        rig.run(ms(20_000));
        assert_eq!(rig.machine.state(&id(21)), State::Lost);
    }
}

#[test]
fn join_delays_no_verdict_on_a_member_that_has_answered() {
    for before in [14, 20] {
        let mut rig = grown(before);
        assert_eq!(time_to_verdict(&mut rig, 7), ms(1_200));
        rig.answering.extend([id(20), id(21)]);
        rig.run(ms(4_000));
        assert_eq!(time_to_verdict(&mut rig, 21), ms(1_200));
    }
}

#[test]
fn joiner_accuses_nobody_before_it_has_connected_but_a_restarted_node_does() {
    for has_joined in [true, false] {
        let mut rig = started(has_joined);
        rig.run(ms(15_000));
        assert!((1..=20).all(|peer| (rig.machine.state(&id(peer)) == State::Alive) == has_joined), "{:?}", rig.changes);
    }
}

#[test]
fn rumor_counts_on_a_new_link_five_seconds_later() {
    assert_eq!(time_to_verdict(&mut started(true), 7), ms(6_200));
    assert_eq!(time_to_verdict(&mut grown(20), 21), ms(6_200));
}

#[test]
fn only_a_node_that_keeps_stalling_waits_longer_for_a_refutation() {
    // After 8 s the first stall is about to expire, which must not cut short a suspicion that has begun.
    for (stalls, pause, expected) in [(2, 0, 1_200), (3, 0, 5_200), (3, 8_000, 5_200), (3, 10_000, 1_200)] {
        let mut rig = Rig::new(20);
        for _ in 0..stalls {
            rig.now = rig.now + ms(400);
            rig.run(TICK);
        }
        rig.run(ms(pause));
        assert_eq!(time_to_verdict(&mut rig, 7), ms(expected), "{stalls} stalls, {pause} ms ago");
    }
}
