//! The slow pace, for links that are paid by the byte: election and probes are told a time that runs slower.

use std::time::Duration;

use super::Cluster;

/// A beat every 12 s, and 40 s of patience with a leader.
const ELECTION: u32 = 120;
/// A probe every 12 s; a member is unreachable after a minute.
const MEMBERSHIP: u32 = 30;
/// What is said in passing, or again in case it was lost, is said so many times less often.
const REST: u32 = 10;

/// How many times slower each part is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub election: u32,
    pub membership: u32,
    rest: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { election: 1, membership: 1, rest: 1 }
    }
}

impl Pace {
    pub fn stretch(self, time: Duration) -> Duration {
        time * self.rest
    }
}

impl Cluster {
    /// Sets the pace.
    pub fn set_pace(&mut self, slow: bool) {
        let pace = if slow { Pace { election: ELECTION, membership: MEMBERSHIP, rest: REST } } else { Pace::default() };
        (self.leading.pace, self.peers.pace, self.horizons.pace, self.caretaking.pace) = (pace, pace, pace, pace);
    }
}
