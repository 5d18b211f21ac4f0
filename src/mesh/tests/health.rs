//! The timers of a connection, on virtual time.

use std::time::Duration;

use crate::health::{Health, Rtt, Traffic, Verdict};
use crate::limits;

use super::fixtures::{Node, directory, free};

struct Connection(Health, Traffic);

impl Connection {
    fn new(rtt_ms: u64) -> Self {
        let rtt = Some(Rtt::with_sample(None, Duration::from_millis(rtt_ms)));
        Self(Health::default(), Traffic { rtt, ..Traffic::default() })
    }

    fn tick(&mut self) -> Option<Verdict> {
        self.1.now += limits::TICK_INTERVAL;
        self.0.check(&self.1)
    }

    /// Answers pings for ten minutes and counts them. Other data arrives every `ticks`.
    fn run(&mut self, ticks: u32) -> usize {
        let mut pings = 0;
        for tick in 1..=2_400 {
            let is_pinged = self.tick().inspect(|verdict| assert_eq!(*verdict, Verdict::Ping)).is_some();
            pings += usize::from(is_pinged);
            if is_pinged || tick % ticks == 0 {
                self.1.last_received = self.1.now;
            }
        }
        pings
    }

    fn millis_until_dead(&mut self) -> u128 {
        let start = self.1.now;
        let verdicts: Vec<_> = (0..1_000).filter_map(|_| self.tick()).take(3).collect();
        assert_eq!(verdicts, [Verdict::Ping, Verdict::Overdue, Verdict::Dead]);
        (self.1.now - start).as_millis()
    }
}

#[test]
fn timeout_of_a_busy_connection_follows_its_round_trip() {
    for (rtt, timeout) in [(1, 2_000), (30, 2_000), (150, 3_750), (300, 6_250), (5_000, 10_500)] {
        let mut it = Connection::new(rtt);
        assert_eq!((it.run(1), it.millis_until_dead()), (0, timeout), "at {rtt} ms");
    }
}

#[test]
fn idle_connection_is_rarely_pinged_and_fails_soon_after_use() {
    let mut it = Connection::new(0);
    assert!((20..25).contains(&it.run(2_400)));
    it.1.unanswered = Some(it.1.now);
    assert_eq!(it.millis_until_dead(), 2_000);
}

#[test]
fn regular_traffic_replaces_pings() {
    for ticks in [2, 4, 8, 40] {
        assert!(Connection::new(20).run(ticks) <= 4, "every {ticks} ticks");
    }
}

#[test]
fn slow_pace_pings_only_for_the_router() {
    let mut it = Connection::new(20);
    it.1.is_slow = true;
    assert_eq!(it.run(2_400), 3);
    it.1.unanswered = Some(it.1.now);
    assert_eq!(it.millis_until_dead(), 60_000);
}

#[test]
fn overloaded_node_waits_longer_but_only_while_it_is_overloaded() {
    let busy = || {
        let mut it = Connection::new(0);
        it.1.is_overloaded = true;
        it.run(1);
        it
    };
    assert_eq!(busy().millis_until_dead(), 10_500);
    let mut it = busy();
    assert!((0..20).all(|_| it.tick() != Some(Verdict::Dead)));
    it.1.is_overloaded = false;
    assert_eq!(it.tick(), Some(Verdict::Dead));
}

#[test]
fn new_neighbour_has_five_seconds_for_its_first_answer() {
    for (rtt, seconds) in [(None, 5), (Connection::new(0).1.rtt, 2)] {
        let mut it = Connection(Health::default(), Traffic { rtt, is_on_lan: true, ..Traffic::default() });
        (0..100).find(|_| it.tick() == Some(Verdict::Dead));
        assert_eq!(it.1.now, Duration::from_secs(seconds));
    }
}

/// Runs a connection that receives every `period` ms until `cut`. Returns its verdicts, and its checks before the cut.
fn cut_off(period: u64, cut: u64, skips: bool) -> (Vec<(u64, Verdict)>, usize) {
    let (Connection(mut health, mut traffic), ms) = (Connection::new(0), Duration::from_millis);
    let (mut verdicts, mut checks, mut now) = (Vec::new(), 0, 0);
    while verdicts.last().is_none_or(|(_, verdict)| *verdict != Verdict::Dead) {
        now += if skips && health.may_skip_tick() { 500 } else { 250 };
        (traffic.now, traffic.last_received) = (ms(now), ms(now.min(cut) / period * period));
        (traffic.longest_gap, traffic.unanswered) = (Some(ms(period)), (now > cut).then_some(ms(cut)));
        verdicts.extend(health.check(&traffic).map(|verdict| (now, verdict)));
        checks += usize::from(now <= cut);
    }
    (verdicts, checks)
}

#[test]
fn skipping_ticks_halves_the_checks_and_delays_no_verdict() {
    for period in [100, 400] {
        for cut in (10_000..12_000).step_by(30) {
            let [(expected, all), (verdicts, checks)] = [false, true].map(|skips| cut_off(period, cut, skips));
            assert_eq!(verdicts, expected, "every {period} ms until {cut}");
            assert!(checks <= all / 2 + 1, "{checks} of {all}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_neighbours_stay_connected() {
    let two = Node::start(2, free(), directory(&[(1, None)])).await;
    let mut one = Node::start(1, free(), directory(&[(2, Some(two.address))])).await;
    one.connected(two.id).await;
    assert!(tokio::time::timeout(2 * limits::SILENCE_TIMEOUT, one.events.recv()).await.is_err());
    let seen = two.mesh.surroundings().borrow().clone();
    assert_eq!((seen.neighbours, seen.remote.len(), seen.observed.len()), ([one.id].into(), 0, 0));
}
