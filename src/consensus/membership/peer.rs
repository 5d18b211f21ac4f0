//! The state of one directly probed member.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::alert_budget::AlertBudget;
use super::round_trip::RoundTrip;
use super::{Config, State};

/// Silence after which a member is probed indirectly. That repeats every [`INDIRECT_PROBE_INTERVAL`], and a helper's
/// confirmation is valid for [`VOUCH_TTL`].
const INDIRECT_PROBE_DELAY: Duration = Duration::from_millis(1_500);
const INDIRECT_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const VOUCH_TTL: Duration = Duration::from_millis(3_500);
/// Interval between indirect probes of a lost member where they cross uplinks. It may be away for days.
const LOST_INDIRECT_PROBE_INTERVAL: Duration = Duration::from_secs(120);
/// Silence that is assumed to precede an alert, so that all nodes detect a failure as soon as its watcher.
const ALERT_HEAD_START: Duration = Duration::from_millis(600);
/// An alert waits this long for its probe at most, unless this node was stalled.
const MAX_ALERT_AGE: Duration = Duration::from_millis(400);
/// Number of helpers that must reach a member to keep it from being lost.
const MIN_VOUCHERS: usize = 2;
/// A link is flapping once it has failed this often while helpers reached the member, each time within
/// [`STABLE_PERIOD`] of the last.
const FLAP_THRESHOLD: u32 = 3;
/// Time without a failure after which a flapping link is used again.
const STABLE_PERIOD: Duration = Duration::from_secs(30);
/// Maximum interval between probes of a link that is known to work. They still measure its round trip.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(2);
/// Maximum number of outstanding probes. An ack to an older one is ignored.
const MAX_OUTSTANDING_PROBES: usize = 32;

/// A directly probed member.
#[derive(Debug)]
pub(super) struct Peer {
    /// The last reported state.
    pub state: State,
    /// Whether the member is at another site.
    pub is_remote: bool,
    /// Whether this node is the one to alert the others when the member falls silent.
    pub is_watched: bool,
    /// Interval between probes while the member answers, if that is not [`Config::probe_interval`].
    pub idle_interval: Option<Duration>,
    pub round_trip: RoundTrip,
    /// Limits the alerts from the member, if it is a worker.
    pub alert_budget: AlertBudget,
    /// The link's retransmission timeout, by multiples of which its timers are extended. Zero on a LAN.
    pub rto: Duration,
    /// The earliest time of the next probe, and the time of the last.
    next: Mono,
    last_probe: Mono,
    /// The time of the last ack.
    last_acked: Mono,
    /// Number of probes to send regardless of `idle_interval`.
    requested: usize,
    /// The time of the first alert that has concerned the member since its last ack.
    alerted: Option<Mono>,
    /// The time at which the agent of a remote member was known to have stopped, until it answers again.
    stopped: Option<Mono>,
    /// Number and send time of each unanswered probe, oldest first.
    waiting: VecDeque<(u64, Mono)>,
    /// The send time of the first probe since the last ack.
    silent_since: Option<Mono>,
    /// The time of the last refused connection since the last ack.
    refused: Option<Mono>,
    /// The time of the last indirect probe, and the numbers of the last two.
    last_indirect: Option<Mono>,
    indirect_numbers: [u64; 2],
    /// The helpers that reached the member, and when.
    vouchers: BTreeMap<NodeId, Mono>,
    /// The number of recent link failures, the time of the last, and whether the link is failing now.
    failures: (u32, Mono, bool),
}

impl Peer {
    /// Creates a peer that counts as having just responded and is first probed at `next`.
    pub fn new(next: Mono) -> Self {
        let (waiting, vouchers) = (VecDeque::new(), BTreeMap::new());
        let (silent_since, refused) = (None, None);
        Self {
            state: State::Alive,
            is_remote: false,
            is_watched: false,
            idle_interval: None,
            round_trip: RoundTrip::default(),
            alert_budget: AlertBudget::default(),
            rto: Duration::ZERO,
            next,
            last_probe: Mono::default(),
            last_acked: Mono::default(),
            requested: 1,
            alerted: None,
            stopped: None,
            waiting,
            silent_since,
            refused,
            last_indirect: None,
            indirect_numbers: [0; 2],
            vouchers,
            failures: Default::default(),
        }
    }

    /// Carries over the `state` that SWIM has reported.
    pub fn with_state(self, state: State, now: Mono, config: &Config) -> Self {
        let silence = match state {
            State::Alive => return self,
            State::Unreachable => config.unreachable_after,
            State::Lost => config.unreachable_after + config.lost_after,
        };
        Self { state, silent_since: Some(now - silence), ..self }
    }

    /// Returns the time for which the link stalls when one segment is lost three times. TCP doubles its timeout each time.
    pub fn slack(&self) -> Duration {
        self.rto * 7
    }

    /// Has the next `count` probes sent at the full rate.
    pub fn request_probes(&mut self, count: usize) {
        self.requested = self.requested.max(count);
    }

    /// Has the member probed because another node misses it, or one near it.
    pub fn alert(&mut self, now: Mono) {
        self.alerted.get_or_insert(now);
        self.request_probes(1);
    }

    /// Returns whether an alert has concerned the member since its last ack.
    pub fn was_alerted(&self) -> bool {
        self.alerted.is_some()
    }

    /// Records that the member's agent has stopped. At the same site, refused connections are the better evidence.
    pub fn stopped(&mut self, now: Mono) {
        if self.is_remote {
            self.stopped = Some(now);
            self.alert(now);
        }
    }

    /// Returns whether the agent of a remote member is known to have stopped.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Returns whether a probe is due, and if so schedules the next one.
    pub fn is_due(&mut self, now: Mono, period: Duration) -> bool {
        let pause = match self.idle_interval {
            Some(interval) if self.requested == 0 && self.silent_since.is_none() => interval,
            Some(_) if self.requested == 0 => self.rto * 3,
            _ => Duration::ZERO,
        };
        if now < self.next.max(self.last_probe + pause) {
            return false;
        }
        // If less than a period late, keep the original schedule so that probes stay spread out.
        let due = if now.since(self.next) < period { self.next } else { now };
        self.next = due + period;
        true
    }

    /// Puts off a routine probe on a LAN by half a `period`, which is how long a failure waits for one on average.
    pub fn postpone_probe(&mut self, now: Mono, period: Duration) {
        let is_routine = self.requested == 0 && self.silent_since.is_none() && self.idle_interval.is_none();
        if is_routine && self.round_trip.was_fast() && self.rto.is_zero() {
            self.next = self.next.max((now + period / 2).min(self.last_probe + MAX_POSTPONEMENT));
        }
    }

    /// Records a sent probe.
    pub fn probed(&mut self, now: Mono, number: u64) {
        if self.waiting.len() == MAX_OUTSTANDING_PROBES {
            self.waiting.pop_front();
        }
        self.waiting.push_back((number, now));
        let since = match self.alerted.filter(|_| self.idle_interval.is_some()) {
            Some(at) => (at.max(now - MAX_ALERT_AGE) - ALERT_HEAD_START - self.rto * 2).max(self.last_acked),
            None => now,
        };
        self.silent_since = Some(self.silent_since.map_or(since, |known| known.min(since)));
        self.last_probe = now;
        self.requested = self.requested.saturating_sub(1);
    }

    /// Records an ack. An ack that matches no outstanding probe is ignored.
    pub fn on_ack(&mut self, now: Mono, number: u64, slowdown: u32) {
        if let Some(&(_, sent)) = self.waiting.iter().find(|(waiting, _)| *waiting == number) {
            self.round_trip.record(sent, now, slowdown);
            self.request_probes(usize::from(self.round_trip.needs_samples()));
            self.stopped.take_if(|stopped| *stopped <= sent);
            (self.alerted, self.last_acked) = (None, now);
            self.waiting.retain(|(waiting, _)| *waiting > number);
            self.silent_since = self.waiting.front().map(|(_, sent)| *sent);
            self.refused = None;
        }
    }

    /// Returns whether the member has ever acked a probe.
    pub fn has_acked(&self) -> bool {
        self.last_acked != Mono::default()
    }

    /// Records that the member's host refused a connection.
    pub fn refused(&mut self, now: Mono) {
        self.refused = Some(now);
    }

    /// Returns the time of the last refused connection, if there was no ack since.
    pub fn refusal(&self) -> Option<Mono> {
        self.refused
    }

    /// Returns the time for which the member has not responded.
    pub fn silence(&self, now: Mono) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Returns the send time of the first unanswered probe.
    pub fn silent_since(&self) -> Option<Mono> {
        self.silent_since
    }

    /// Returns whether an indirect probe is due.
    pub fn needs_indirect_probe(&self, now: Mono, has_several_sites: bool) -> bool {
        let is_rare = has_several_sites && self.state == State::Lost;
        let interval = if is_rare { LOST_INDIRECT_PROBE_INTERVAL } else { INDIRECT_PROBE_INTERVAL };
        self.silence(now) >= INDIRECT_PROBE_DELAY + self.slack()
            && self.last_indirect.is_none_or(|sent_at| now.since(sent_at) >= interval)
    }

    /// Records a sent indirect probe.
    pub fn probed_indirectly(&mut self, now: Mono, number: u64) {
        self.last_indirect = Some(now);
        self.indirect_numbers = [number, self.indirect_numbers[0]];
        let ttl = VOUCH_TTL + self.slack();
        self.vouchers.retain(|_, at| now.since(*at) < ttl);
    }

    /// Returns whether `number` belongs to one of the last two indirect probes.
    pub fn awaits_indirect_ack(&self, number: u64) -> bool {
        number != 0 && self.indirect_numbers.contains(&number)
    }

    /// Records that a helper reached the member.
    pub fn vouched(&mut self, voucher: NodeId, now: Mono) {
        self.vouchers.insert(voucher, now);
    }

    /// Returns whether enough helpers reach the member.
    pub fn is_vouched_for(&self, now: Mono) -> bool {
        self.vouchers.values().filter(|at| now.since(**at) < VOUCH_TTL + self.slack()).count() >= MIN_VOUCHERS
    }

    /// Records whether the member is `silent`, and returns whether the link is flapping and should not be used.
    pub fn is_degraded(&mut self, now: Mono, silent: bool) -> bool {
        let (mut count, mut last, was_failing) = self.failures;
        let fails = silent && (was_failing || self.is_vouched_for(now));
        if now.since(last) >= STABLE_PERIOD {
            count = 0;
        }
        if fails {
            (count, last) = (count + u32::from(!was_failing), now);
        }
        self.failures = (count, last, fails);
        count >= FLAP_THRESHOLD
    }

    /// Moves all timers forward by `missed`, the time for which this node was stalled.
    pub fn shift(&mut self, missed: Duration) {
        self.next = self.next + missed;
        self.silent_since = self.silent_since.map(|since| since + missed);
        self.refused = self.refused.map(|at| at + missed);
        for (_, sent) in &mut self.waiting {
            *sent = *sent + missed;
        }
        self.vouchers.values_mut().for_each(|at| *at = *at + missed);
    }
}
