//! The clock by which it is known what clients said last: real time, and never behind what was said before.

use skein_base::time::Wall;

/// How far ahead of this node's clock a peer's may pull it.
const MAX_PULL_MICROS: u64 = 60_000_000;

/// A hybrid clock: the highest time that is known, in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct HybridClock(u64);

impl HybridClock {
    /// Returns the time to stamp with what is said now.
    pub fn time(self, now: Wall) -> u64 {
        micros(now).max(self.0.saturating_add(1))
    }

    /// Notes when this node said something.
    pub fn said(&mut self, time: u64) {
        self.0 = self.0.max(time);
    }

    /// Notes when somebody else said something, by that one's clock.
    pub fn heard(&mut self, time: u64, now: Wall) {
        self.said(time.min(micros(now).saturating_add(MAX_PULL_MICROS)));
    }
}

fn micros(now: Wall) -> u64 {
    u64::try_from(now.0).unwrap_or(0)
}
