//! Congestion control for SWIM: measures by how much most members' acks are late.
//!
//! When many nodes are short of CPU time, their timeouts cause indirect probes, suspicions and refutations, which make
//! the next acks later still. A dead or partitioned member sends no ack at all, so it is not taken for congestion.
//! Neither is a distant member, whose round trip is long but steady and causes no timeout.
//!
//! Above 17 members, a node whose acks are mostly late probes up to five times less often, and allows up to 5 s more
//! for an ack and for a refutation. So does a node that keeps stalling, whose acks may not have been read yet.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::swim::ACK_TIMEOUT;

/// Number of members whose last ack counts. Most of them must be slow.
const SAMPLES: usize = 7;
/// Number of stalls within [`SAMPLE_TTL`] that show this node to be short of CPU time.
const STALLS: usize = 3;
const SAMPLE_TTL: Duration = Duration::from_secs(10);
/// The longest round trip that is never late.
const NORMAL_ROUND_TRIP: Duration = Duration::from_millis(100);
/// The largest difference between a member's consecutive round trips that counts as steady.
const MAX_JITTER: Duration = Duration::from_millis(100);
/// Limits the time that is added to a timeout.
const MAX_SLACK: Duration = Duration::from_secs(5);

/// The lateness of recent acks.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// The latest acks, each with its member, its time and its lateness.
    samples: VecDeque<(NodeId, Mono, Duration)>,
    last_round_trips: BTreeMap<NodeId, Duration>,
    /// The end and the length of this node's latest stalls, oldest first.
    stalls: [(Mono, Duration); STALLS],
}

impl Congestion {
    pub fn record(&mut self, now: Mono, from: NodeId, round_trip: Duration) {
        let previous = self.last_round_trips.insert(from, round_trip);
        let is_steady = previous.is_some_and(|previous| round_trip.abs_diff(previous) <= MAX_JITTER);
        let is_healthy = is_steady && round_trip < ACK_TIMEOUT;
        let lateness = if is_healthy { Duration::ZERO } else { round_trip.saturating_sub(NORMAL_ROUND_TRIP) };
        self.samples.retain(|(peer, ..)| *peer != from);
        self.samples.truncate(SAMPLES - 1);
        self.samples.push_front((from, now, lateness));
    }

    pub fn record_stall(&mut self, now: Mono, length: Duration) {
        self.stalls[0] = (now, length);
        self.stalls.rotate_left(1);
    }

    /// Drops the round trips of former members.
    pub fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.last_round_trips.retain(|id, _| is_member(id));
    }

    /// Returns the time to add to timeouts: a multiple of the median lateness, since round trips vary widely under load.
    pub fn slack(&self, now: Mono) -> Duration {
        let mut lateness = [Duration::ZERO; SAMPLES];
        let recent = self.samples.iter().filter(|(_, at, _)| now.since(*at) < SAMPLE_TTL);
        lateness.iter_mut().zip(recent).for_each(|(slot, (.., late))| *slot = *late);
        lateness.sort_unstable();
        let stalls = self.stalls.iter().map(|(at, length)| (now.since(*at) < SAMPLE_TTL).then_some(*length));
        (lateness[SAMPLES / 2].max(stalls.min().flatten().unwrap_or_default()) * 8).min(MAX_SLACK)
    }
}
