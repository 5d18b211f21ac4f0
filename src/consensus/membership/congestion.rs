//! Congestion control for SWIM: measures by how much most members' acks are late.
//!
//! When many nodes are short of CPU time, their timeouts cause indirect probes, suspicions and refutations, which make
//! the next acks later still. A dead or partitioned member sends no ack at all, so it is not taken for congestion.

use std::collections::VecDeque;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

/// Number of members whose last round trip is kept. Most of them must be slow.
const SAMPLES: usize = 7;
const SAMPLE_TTL: Duration = Duration::from_secs(10);
/// The longest round trip that is not late.
const NORMAL_ROUND_TRIP: Duration = Duration::from_millis(100);
/// Limits the time that is added to a timeout.
const MAX_SLACK: Duration = Duration::from_secs(5);

/// The latest round trips, each with its member and the time of its ack.
#[derive(Debug, Default)]
pub(super) struct Congestion(VecDeque<(NodeId, Mono, Duration)>);

impl Congestion {
    pub fn record(&mut self, now: Mono, from: NodeId, round_trip: Duration) {
        self.0.retain(|(peer, ..)| *peer != from);
        self.0.truncate(SAMPLES - 1);
        self.0.push_front((from, now, round_trip));
    }

    /// Returns the time to add to timeouts: a multiple of the median lateness, since round trips vary widely under load.
    pub fn slack(&self, now: Mono) -> Duration {
        let mut round_trips = [Duration::ZERO; SAMPLES];
        let recent = self.0.iter().filter(|(_, at, _)| now.since(*at) < SAMPLE_TTL);
        round_trips.iter_mut().zip(recent).for_each(|(slot, (.., round_trip))| *slot = *round_trip);
        round_trips.sort_unstable();
        (round_trips[SAMPLES / 2].saturating_sub(NORMAL_ROUND_TRIP) * 8).min(MAX_SLACK)
    }
}
