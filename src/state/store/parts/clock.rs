//! A hybrid logical clock that orders client status writes. It follows wall time but never falls behind an earlier
//! write.

use skein_base::time::Wall;

/// Maximum distance by which a peer's timestamp can advance this clock beyond local time, in microseconds.
const MAX_DRIFT_MICROS: u64 = 60_000_000;

/// A hybrid logical clock: the highest known timestamp, in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct HybridClock(u64);

impl HybridClock {
    /// Returns the timestamp for a write at `now`.
    pub fn time(self, now: Wall) -> u64 {
        micros(now).max(self.0.saturating_add(1))
    }

    /// Advances the clock to the timestamp of a local write.
    pub fn advance(&mut self, time: u64) {
        self.0 = self.0.max(time);
    }

    /// Advances the clock to a peer's timestamp, limited to `MAX_DRIFT_MICROS` ahead of `now`.
    pub fn observe(&mut self, time: u64, now: Wall) {
        self.advance(time.min(micros(now).saturating_add(MAX_DRIFT_MICROS)));
    }
}

fn micros(now: Wall) -> u64 {
    u64::try_from(now.0).unwrap_or(0)
}
