//! Allocates `resourceVersion`s: max(last + 1, milliseconds since 2025) * 65,536 + this node's tag. None is ever
//! reused.
//!
//! A revision is published only after a *ceiling* that covers it is durable, and after a restart numbering continues
//! above that ceiling. Objects loaded at startup are numbered from there in key order, which gives the same numbers
//! again after an immediate crash. Everything else waits for the first batch, which carries a new ceiling.

use std::collections::VecDeque;
use std::sync::Arc;

use skein_base::ids::{PersistId, Revision};
use skein_base::time::Wall;

/// The number of revisions that one ceiling reserves: one per millisecond for an hour.
pub const RESERVATION_SIZE: u64 = 3_600_000;

/// The part of a reservation that the clock may not consume, so that a burst of changes always has revisions available.
const BURST_RESERVE: u64 = RESERVATION_SIZE / 4;

/// 2025-01-01T00:00:00Z in milliseconds since the Unix epoch.
const EPOCH_MILLIS: i64 = 1_735_689_600_000;

/// The revision allocator.
#[derive(Debug)]
pub struct Revisions {
    tag: u16,
    last: u64,
    /// The highest number that may be published.
    ceiling: u64,
    /// The highest ceiling submitted to the disk.
    requested: u64,
    /// Submitted ceilings that are not durable yet, with their batch.
    pending: VecDeque<(PersistId, u64)>,
    /// The record of the last ceiling.
    record: Option<Arc<[u8]>>,
}

impl Revisions {
    /// Creates an allocator that continues above `ceiling`, the highest one on disk, which is stored in `record`.
    pub fn new(tag: u16, ceiling: u64, record: Option<Arc<[u8]>>) -> Self {
        Self { tag, last: ceiling.max(1), ceiling: 0, requested: 0, pending: VecDeque::new(), record }
    }

    /// Returns the most recently allocated revision.
    pub fn last(&self) -> Revision {
        Revision((self.last << 16) | u64::from(self.tag))
    }

    /// Allocates a revision for an object loaded at startup.
    pub fn next_loaded(&mut self) -> Revision {
        self.last += 1;
        self.last()
    }

    /// Returns whether [`Revisions::next`] can allocate `count` more revisions.
    pub fn has(&self, count: u64) -> bool {
        self.ceiling.saturating_sub(self.last) >= count
    }

    /// Allocates a revision. The number follows the clock as far as the ceiling allows.
    ///
    /// # Panics
    /// If the ceiling is reached. Check [`Revisions::has`] first.
    pub fn next(&mut self, now: Wall) -> Revision {
        assert!(self.has(1), "a revision above the ceiling would be published");
        self.last = (self.last + 1).max(millis(now).min(self.ceiling.saturating_sub(BURST_RESERVE)));
        self.last()
    }

    /// Returns the new ceiling to persist so that `count` more revisions are available, or `None` if enough are left.
    pub fn wanted(&mut self, now: Wall, count: u64) -> Option<u64> {
        if self.requested.saturating_sub(self.last) >= RESERVATION_SIZE / 2 + count {
            return None;
        }
        self.requested = self.last.max(millis(now)) + RESERVATION_SIZE + count;
        Some(self.requested)
    }

    /// Records that `batch` contains the record of a new ceiling.
    pub fn ceiling_submitted(&mut self, batch: PersistId, ceiling: u64, record: Arc<[u8]>) {
        self.pending.push_back((batch, ceiling));
        self.record = Some(record);
    }

    /// Marks all batches up to `batch` as durable.
    pub fn persisted(&mut self, batch: PersistId) {
        while let Some((_, ceiling)) = self.pending.pop_front_if(|(requested, _)| *requested <= batch) {
            self.reserved(ceiling);
        }
    }

    /// Returns the record of the last ceiling.
    pub fn record(&self) -> Option<&Arc<[u8]>> {
        self.record.as_ref()
    }

    fn reserved(&mut self, ceiling: u64) {
        self.ceiling = self.ceiling.max(ceiling);
    }
}

fn millis(now: Wall) -> u64 {
    u64::try_from(now.millis() - EPOCH_MILLIS).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Wall {
        Wall((EPOCH_MILLIS + millis) * 1_000)
    }

    #[test]
    fn revisions_follow_time_within_the_ceiling_and_always_grow() {
        let mut r = Revisions::new(7, 0, None);
        assert!(!r.has(1));
        let ceiling = r.wanted(at(5_000), 0).unwrap();
        assert_eq!(ceiling, 5_000 + RESERVATION_SIZE);
        r.reserved(ceiling);
        assert_eq!(r.next(at(5_000)), Revision((5_000 << 16) | 7));
        assert_eq!(r.next(at(5_000)), Revision((5_001 << 16) | 7));
        assert_eq!(r.next(at(1)), Revision((5_002 << 16) | 7));
        let leap = ceiling - BURST_RESERVE;
        assert_eq!(r.next(at(i64::from(u32::MAX))), Revision((leap << 16) | 7));
        assert_eq!(r.next(at(i64::from(u32::MAX))), Revision(((leap + 1) << 16) | 7));
        assert!(r.has(BURST_RESERVE - 1) && !r.has(BURST_RESERVE));
    }

    #[test]
    fn new_ceiling_is_requested_when_half_is_used() {
        let mut r = Revisions::new(0, 0, None);
        let ceiling = r.wanted(at(10), 0).unwrap();
        r.reserved(ceiling);
        r.next(at(10));
        assert_eq!(r.wanted(at(10), 5), None);
        r.next(at(10 + RESERVATION_SIZE as i64 / 2 + 1));
        assert!(r.wanted(at(10 + RESERVATION_SIZE as i64 / 2), 0).is_some());
    }

    #[test]
    fn restart_continues_above_the_ceiling() {
        let mut r = Revisions::new(1, 9_000_000, None);
        assert_eq!(r.next_loaded(), Revision((9_000_001 << 16) | 1));
        assert!(r.wanted(at(10), 0).unwrap() > 9_000_001);
    }
}
