//! The GC watermark: the cluster's progress in tombstone garbage collection, as decided by the leader.
//!
//! The quorum register `horizon` holds one [`Watermark`]. Each number h stands for one batch: the tombstones that an
//! elected leader held and that were in no earlier batch. The batch itself is a record (see `collect`), which the
//! register names by id.
//!
//! `floor` reaches h once every member has acked h, or h is [`RETAINED_WATERMARKS`] numbers old. The batch's tombstones
//! are then dropped. `cleared` reaches h once every member that is not too old has reported dropping them, or h is
//! twice as old. The batch itself is then discarded, and nothing remains.

use minicbor::{Decode, Encode};

use crate::store::record::RecordId;

/// The number of watermarks that a member may fall behind before it is too old.
pub const RETAINED_WATERMARKS: u64 = 30;
/// The number of recent watermarks whose batches the register names. It exceeds `2 * RETAINED_WATERMARKS`, so a member
/// that is not too old finds every batch that it still has to drop.
const NAMED_BATCHES: u64 = 96;
/// Maximum number of batch names accepted when decoding the register.
const MAX_NAMES: usize = 256;

/// The GC watermark, as stored in the quorum register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Watermark {
    /// The newest watermark number.
    #[n(0)]
    pub number: u64,
    /// Tombstones in batches up to this number are dropped. A member that has not acked it is too old.
    #[n(1)]
    pub floor: u64,
    /// Batches up to this number are discarded.
    #[n(2)]
    pub cleared: u64,
    /// The time elapsed toward the next watermark, in slices.
    #[n(3)]
    pub slices: u32,
    #[n(4)]
    names: Vec<BatchRef>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct BatchRef {
    #[n(0)]
    number: u64,
    #[cbor(n(1), with = "minicbor::bytes")]
    batch: [u8; 16],
}

/// A member's progress in tombstone garbage collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatermarkProgress {
    /// The member has every undropped tombstone in the batches up to this number, and none of the objects that they
    /// deleted.
    pub acked: u64,
    /// The `floor` that the member has applied.
    pub floor: u64,
    /// The `cleared` number that the member has applied.
    pub cleared: u64,
}

impl Watermark {
    /// Encodes the register's value.
    pub fn to_bytes(&self) -> Vec<u8> {
        crate::store::record::to_cbor(self)
    }

    /// Decodes the register's value. Returns `None` if it is invalid for this version.
    pub fn of_bytes(bytes: &[u8]) -> Option<Self> {
        let watermark: Self = crate::store::record::of_cbor(bytes).ok()?;
        let is_consistent = watermark.cleared <= watermark.floor && watermark.floor <= watermark.number;
        (is_consistent && watermark.names.len() <= MAX_NAMES).then_some(watermark)
    }

    /// Returns a key that only grows, so that the later of two register values compares higher.
    pub(super) fn age(&self) -> (u64, u64, u64) {
        (self.number, self.floor, self.cleared)
    }

    /// Returns the batch for watermark `number`, if the register names one.
    pub fn batch(&self, number: u64) -> Option<RecordId> {
        self.names.iter().find(|name| name.number == number).map(|name| RecordId(name.batch))
    }

    /// Returns the next watermark, with `batch` as its batch, as decided by a leader that has acknowledged `acked`.
    ///
    /// Batches that this leader has not acked become void, because it cannot vouch for their contents. For the same
    /// reason no member has dropped any of their tombstones, and those go into a later batch.
    #[must_use]
    pub fn advanced(&self, acked: u64, batch: RecordId) -> Self {
        let number = self.number + 1;
        let mut names = self.names.clone();
        names.retain(|name| name.number <= acked && name.number + NAMED_BATCHES > number);
        names.push(BatchRef { number, batch: batch.0 });
        let floor = self.floor.max(number.saturating_sub(RETAINED_WATERMARKS));
        let cleared = self.cleared.max(number.saturating_sub(2 * RETAINED_WATERMARKS));
        Self { number, floor, cleared, slices: 0, names }
    }

    /// Returns the watermark with `slices` more time elapsed toward the next one.
    #[must_use]
    pub fn later(&self, slices: u32) -> Self {
        Self { slices: self.slices.saturating_add(slices), ..self.clone() }
    }

    /// Returns the watermark with collection advanced. All members have acked `floor`, and all that are not too old
    /// have reported dropping up to `cleared`.
    #[must_use]
    pub fn collected(&self, floor: u64, cleared: u64) -> Self {
        let floor = self.floor.max(floor.min(self.number));
        let cleared = self.cleared.max(cleared.min(self.floor));
        Self { floor, cleared, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u64) -> RecordId {
        let mut bytes = [0; 16];
        bytes[8..].copy_from_slice(&n.to_be_bytes());
        RecordId(bytes)
    }

    #[test]
    fn watermark_round_trips() {
        let mut watermark = Watermark::default();
        for n in 1..=200 {
            watermark = watermark.advanced(n - 1, id(n));
        }
        assert_eq!(Watermark::of_bytes(&watermark.to_bytes()), Some(watermark.clone()));
        assert!(watermark.to_bytes().len() < 3_000, "the watermark must stay small: it is written to every disk");
        assert_eq!((watermark.number, watermark.floor, watermark.cleared), (200, 170, 140));
        assert_eq!((watermark.batch(105), watermark.batch(104)), (Some(id(105)), None));
        assert_eq!(Watermark::of_bytes(b"\xff"), None);
    }

    #[test]
    fn leader_voids_unacked_batches() {
        let watermark = Watermark::default().advanced(0, id(1)).advanced(1, id(2)).advanced(1, id(3));
        assert_eq!((watermark.batch(1), watermark.batch(2), watermark.batch(3)), (Some(id(1)), None, Some(id(3))));
    }

    #[test]
    fn collection_is_monotonic() {
        let watermark = Watermark::default().advanced(0, id(1)).advanced(1, id(2)).collected(2, 1);
        assert_eq!((watermark.floor, watermark.cleared), (2, 0), "cleared lags behind floor");
        let watermark = watermark.collected(1, 9);
        assert_eq!((watermark.floor, watermark.cleared), (2, 2));
        assert_eq!(watermark.collected(9, 0).floor, 2, "not beyond the newest");
    }
}
