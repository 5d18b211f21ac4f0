//! The slow probe rate (`agent pace slow`) for metered links: the election and the failure detector run on a slowed
//! clock.

use std::time::Duration;

use super::Cluster;

/// Slowdown of the election: a heartbeat every 12 s and a leader timeout of 40 s.
const ELECTION_SLOWDOWN: u32 = 120;
/// Slowdown of the failure detector: a probe every 12 s, and a member is unreachable after a minute.
const MEMBERSHIP_SLOWDOWN: u32 = 30;
/// Slowdown of piggybacked and repeated messages.
const OTHER_SLOWDOWN: u32 = 10;

/// The slowdown factor of each protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub election: u32,
    pub membership: u32,
    other: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { election: 1, membership: 1, other: 1 }
    }
}

impl Pace {
    pub fn scale(self, time: Duration) -> Duration {
        time * self.other
    }
}

impl Cluster {
    /// Sets the pace.
    pub fn set_pace(&mut self, slow: bool) {
        let pace = if slow {
            Pace { election: ELECTION_SLOWDOWN, membership: MEMBERSHIP_SLOWDOWN, other: OTHER_SLOWDOWN }
        } else {
            Pace::default()
        };
        (self.leadership.pace, self.peers.pace, self.watermarks.pace, self.caretaker.pace) = (pace, pace, pace, pace);
        self.peers.membership.set_slowdown(pace.membership);
        self.dissemination.set_slow(slow);
    }
}
