//! Round-trip measurement, from which the timers of each link are derived.

use std::collections::VecDeque;
use std::time::Duration;

use skein_base::time::Mono;

/// Number of samples kept. The shortest counts, because a busy machine or a lost packet only ever adds to one.
pub(super) const SAMPLES: usize = 6;
/// A link with a longer round trip is no LAN, whatever the site labels say.
const MAX_LAN_ROUND_TRIP: Duration = Duration::from_millis(60);
/// Upper bound of the estimate, so that a member cannot put off its own detection by answering late.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(800);
/// The round trip assumed to another site until it is measured.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(300);
/// Linux retransmits a segment this long after its acknowledgment was due (`TCP_RTO_MIN`).
const TCP_RTO_MIN: Duration = Duration::from_millis(200);

/// The recent round trips to one member.
#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    samples: VecDeque<Duration>,
    last_sampled: Mono,
}

impl RoundTrip {
    /// Records the ack to a probe that was `sent`, on a clock that runs `slowdown` times slower than real time.
    pub fn record(&mut self, sent: Mono, now: Mono, slowdown: u32) {
        // The acks that were held up by one stall make one sample.
        if sent < self.last_sampled {
            return;
        }
        self.last_sampled = now;
        self.samples.truncate(SAMPLES - 1);
        self.samples.push_front((now.since(sent) * slowdown).min(MAX_ROUND_TRIP));
    }

    /// Returns whether there are so few samples that stalls may have spoiled them all.
    pub fn needs_samples(&self) -> bool {
        self.samples.len() < SAMPLES
    }

    /// Returns whether the newest sample is that of a LAN.
    pub fn was_fast(&self) -> bool {
        self.samples.front().is_some_and(|newest| *newest <= MAX_LAN_ROUND_TRIP)
    }

    /// Estimates TCP's retransmission timeout: zero on a LAN, and `None` if nothing is known about the link.
    pub fn rto(&self, is_remote: bool) -> Option<Duration> {
        let round_trip = self.samples.iter().min().copied().or(is_remote.then_some(INITIAL_ROUND_TRIP))?;
        Some(if is_remote || round_trip > MAX_LAN_ROUND_TRIP { round_trip + TCP_RTO_MIN } else { Duration::ZERO })
    }
}
