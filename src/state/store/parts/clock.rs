//! A hybrid logical clock that orders client status writes. It follows wall time but never falls behind an earlier
//! write.
//!
//! A write that the leader decides has to win whatever the clocks say, so it takes a time beyond all clocks. The high
//! bits of such a time count the object's decided writes. Its low bits count the local ones, each of which adds one.

use skein_base::time::Wall;

/// Maximum distance by which a peer's timestamp can advance this clock beyond local time, in microseconds.
const MAX_DRIFT_MICROS: u64 = 60_000_000;

/// The time of an object's first decided write, some 36,000 years from now.
pub(in crate::store) const FIRST_DECIDED: u64 = 1 << 60;
/// The bits of a later time that count local writes.
const LOCAL_WRITES: u64 = (1 << 24) - 1;

/// Returns the time for a decided write to a status whose fields have the times `known`.
pub(in crate::store) fn decided_time(known: impl Iterator<Item = u64>) -> u64 {
    let next = known
        .filter(|time| *time >= FIRST_DECIDED)
        .map(|time| ((time | LOCAL_WRITES).saturating_add(1), time & LOCAL_WRITES));
    let (decided, local) = next.fold((FIRST_DECIDED, 0), |max, it| (max.0.max(it.0), max.1.max(it.1)));
    decided | local
}

/// Returns whether the write at `later` is known to have been made without seeing the local one at `time`.
pub(in crate::store) fn is_unseen_by(time: u64, later: u64) -> bool {
    (FIRST_DECIDED..later).contains(&time) && time & LOCAL_WRITES > later & LOCAL_WRITES
}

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
        if time < FIRST_DECIDED {
            self.0 = self.0.max(time);
        }
    }

    /// Advances the clock to a peer's timestamp, limited to `MAX_DRIFT_MICROS` ahead of `now`.
    pub fn observe(&mut self, time: u64, now: Wall) {
        if time < FIRST_DECIDED {
            self.advance(time.min(micros(now).saturating_add(MAX_DRIFT_MICROS)));
        }
    }
}

fn micros(now: Wall) -> u64 {
    u64::try_from(now.0).unwrap_or(0)
}
