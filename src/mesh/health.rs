//! The sans-IO timers of one connection: when to ping it, and when to give it up.
//!
//! An idle connection is pinged only rarely. A ping also follows when data goes unanswered, or when regular traffic
//! stops. The time allowed for the answer grows with the round-trip time.

use std::time::Duration;

use super::limits;

/// Measured round-trip times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rtt {
    pub(super) min: Duration,
    pub(super) smoothed: Duration,
}

impl Rtt {
    pub(super) fn with_sample(known: Option<Self>, sample: Duration) -> Self {
        let Self { min, smoothed } = known.unwrap_or(Self { min: sample, smoothed: sample });
        Self { min: min.min(sample), smoothed: (smoothed + sample) / 2 }
    }

    /// Returns the time allowed for an answer: enough for TCP to retransmit a segment three times.
    fn answer_timeout(self) -> Duration {
        let retransmissions = limits::RETRANSMISSION_BASE + self.min * 12 + self.smoothed * 4;
        retransmissions.clamp(limits::MIN_ANSWER_TIMEOUT, limits::MAX_ANSWER_TIMEOUT)
    }
}

/// A connection's traffic. Times count from its start.
#[derive(Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) now: Duration,
    pub(super) last_received: Duration,
    /// The longest pause before any data that was received since the last check, if that is known.
    pub(super) longest_gap: Option<Duration>,
    /// The time of the first data that was sent since then, other than a reply.
    pub(super) unanswered: Option<Duration>,
    pub(super) rtt: Option<Rtt>,
    pub(super) is_on_lan: bool,
    /// Whether the cluster runs at the slow pace.
    pub(super) is_slow: bool,
    /// Whether this node is short of CPU time.
    pub(super) is_overloaded: bool,
}

/// The next step for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ping,
    /// The answer is late, so another path should be prepared.
    Overdue,
    Dead,
}

#[derive(Default)]
pub(super) struct Health {
    last_received: Duration,
    /// The longest recent pause in the incoming traffic.
    usual_gap: Duration,
    pinged: Option<Duration>,
    is_overdue: bool,
    is_suspect: bool,
    has_time_to_spare: bool,
}

impl Health {
    /// Makes the next check ping, because something else suggests that the connection is dead.
    pub(super) fn suspect(&mut self) {
        self.is_suspect = true;
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.pinged.is_some()
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Returns whether no step can be due at the next tick, whatever is sent or received until then.
    pub(super) fn may_skip_tick(&self) -> bool {
        self.has_time_to_spare && self.pinged.is_none() && !self.is_suspect
    }

    /// Returns the step that is due. Call it every [`limits::TICK_INTERVAL`], unless [`Self::may_skip_tick`].
    pub(super) fn check(&mut self, traffic: &Traffic) -> Option<Verdict> {
        let &Traffic { now, last_received, is_slow, .. } = traffic;
        if last_received > self.last_received {
            // A gap of up to one tick counts as continuous traffic.
            let gap =
                traffic.longest_gap.unwrap_or(last_received - self.last_received).saturating_sub(limits::TICK_INTERVAL);
            let usual_gap = gap.max(self.usual_gap * 9 / 10);
            *self = Self { last_received, usual_gap, is_suspect: self.is_suspect, ..Self::default() };
        }
        let assumed = if traffic.is_on_lan { Duration::ZERO } else { limits::ASSUMED_RTT };
        let rtt = traffic.rtt.unwrap_or_else(|| Rtt::with_sample(None, assumed));
        let is_suspect = std::mem::take(&mut self.is_suspect);
        let Some(pinged) = self.pinged else {
            let next_ping = self.next_ping(traffic, rtt);
            self.pinged = (is_suspect || now >= next_ping).then_some(now);
            // A long usual gap needs every tick to decay.
            self.has_time_to_spare = next_ping > now + limits::TICK_INTERVAL && self.usual_gap < limits::TICK_INTERVAL;
            return self.pinged.map(|_| Verdict::Ping);
        };
        let timeout = if is_slow {
            limits::SLOW_ANSWER_TIMEOUT
        } else if traffic.is_overloaded {
            limits::MAX_ANSWER_TIMEOUT
        } else if traffic.is_on_lan && traffic.rtt.is_none() && now < limits::OPEN_TIMEOUT {
            // The handshake has just proved the path. A member that has started may be busy with many more.
            return None;
        } else {
            rtt.answer_timeout()
        };
        if now >= pinged + timeout && now >= last_received + limits::SILENCE_TIMEOUT {
            return Some(Verdict::Dead);
        }
        (now >= pinged + timeout / 3 && !std::mem::replace(&mut self.is_overdue, true)).then_some(Verdict::Overdue)
    }

    fn next_ping(&self, traffic: &Traffic, rtt: Rtt) -> Duration {
        let (idle, unanswered) = if traffic.is_slow {
            (limits::SLOW_KEEP_ALIVE_INTERVAL, limits::SLOW_ANSWER_TIMEOUT)
        } else {
            let longest = if traffic.is_on_lan { limits::LAN_KEEP_ALIVE_INTERVAL } else { limits::KEEP_ALIVE_INTERVAL };
            ((limits::PING_DELAY + self.usual_gap * 3).min(longest), limits::PING_DELAY + rtt.min)
        };
        (traffic.last_received + idle).min(traffic.unanswered.map_or(Duration::MAX, |sent| sent + unanswered))
    }
}
