//! Ranges of record ids and their sums, for range-based set reconciliation.

use std::ops::RangeInclusive;

use crate::store::record::RecordId;

/// The number of subranges that a range splits into: one per hex digit.
pub const PARTS: usize = 16;

/// All ids with a common prefix of hex digits. The empty prefix matches every id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    /// The prefix, left-aligned and padded with zeros.
    path: u64,
    depth: u8,
}

/// The fingerprint of a set of ids. Different sets have the same sum with probability 2^-128.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// The number of ids.
    pub count: u64,
    /// The sum of the ids modulo 2^128.
    pub total: u128,
}

impl Range {
    /// The range of all ids.
    pub const ALL: Self = Self { path: 0, depth: 0 };
    /// Maximum prefix length, in hex digits.
    pub const MAX_DEPTH: u8 = 16;

    /// Creates the range for the first `depth` digits of `path`. Returns `None` if `depth` is too large or the
    /// remaining digits are not zero.
    pub fn new(path: u64, depth: u8) -> Option<Self> {
        let suffix_mask = u64::MAX.checked_shr(4 * u32::from(depth)).unwrap_or(0);
        (depth <= Self::MAX_DEPTH && path & suffix_mask == 0).then_some(Self { path, depth })
    }

    /// Returns the left-aligned prefix.
    pub fn path(self) -> u64 {
        self.path
    }

    /// Returns the prefix length in hex digits.
    pub fn depth(self) -> u8 {
        self.depth
    }

    /// Returns the subranges in order, or `None` at the maximum depth.
    pub fn parts(self) -> Option<[Self; PARTS]> {
        let shift = 60_u32.checked_sub(4 * u32::from(self.depth))?;
        let mut digit = 0;
        Some([(); PARTS].map(|()| {
            let part = Self { path: self.path | digit << shift, depth: self.depth + 1 };
            digit += 1;
            part
        }))
    }

    /// Returns the enclosing range, or `None` for [`Self::ALL`].
    pub fn parent(self) -> Option<Self> {
        let depth = self.depth.checked_sub(1)?;
        let suffix_mask = u64::MAX.checked_shr(4 * u32::from(depth)).unwrap_or(0);
        Some(Self { path: self.path & !suffix_mask, depth })
    }

    /// Returns the smallest and largest id in the range.
    pub fn ends(self) -> RangeInclusive<RecordId> {
        let suffix_mask = u64::MAX.checked_shr(4 * u32::from(self.depth)).unwrap_or(0);
        let end = |high: u64, low: u64| RecordId((u128::from(high) << 64 | u128::from(low)).to_be_bytes());
        end(self.path, 0)..=end(self.path | suffix_mask, u64::MAX)
    }

    /// Returns the index of the subrange that contains `id`.
    pub(super) fn part_of(self, id: &RecordId) -> usize {
        digit(id, self.depth)
    }
}

/// Returns the hex digit of `id` at the zero-based position `at`.
pub(super) fn digit(id: &RecordId, at: u8) -> usize {
    let byte = id.0.get(usize::from(at / 2)).copied().unwrap_or(0);
    usize::from(if at.is_multiple_of(2) { byte >> 4 } else { byte & 15 })
}

impl Sum {
    /// Adds an id to the sum.
    pub fn add(&mut self, id: &RecordId) {
        self.count += 1;
        self.total = self.total.wrapping_add(u128::from_be_bytes(id.0));
    }

    /// Removes an id that was added before.
    pub fn remove(&mut self, id: &RecordId) {
        self.count = self.count.saturating_sub(1);
        self.total = self.total.wrapping_sub(u128::from_be_bytes(id.0));
    }
}

impl<'a> FromIterator<&'a RecordId> for Sum {
    fn from_iter<I: IntoIterator<Item = &'a RecordId>>(ids: I) -> Self {
        let mut sum = Self::default();
        ids.into_iter().for_each(|id| sum.add(id));
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subranges_partition_their_parent() {
        let mut range = Range::ALL;
        assert_eq!((range.parent(), range.ends()), (None, RecordId([0; 16])..=RecordId([255; 16])));
        for depth in 1..=Range::MAX_DEPTH {
            let parts = range.parts().unwrap();
            assert_eq!(parts[0].ends().start(), range.ends().start());
            assert_eq!(parts[15].ends().end(), range.ends().end());
            for (part, next) in parts.iter().zip(&parts[1..]) {
                let end = u128::from_be_bytes(part.ends().end().0);
                assert_eq!(u128::from_be_bytes(next.ends().start().0), end + 1);
            }
            assert!(parts.iter().enumerate().all(|(n, part)| range.part_of(part.ends().start()) == n));
            assert!(parts.iter().all(|part| part.parent() == Some(range) && part.depth() == depth));
            range = parts[usize::from(depth) % 16];
        }
        assert_eq!(range.parts(), None);
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        assert_eq!(Range::new(0, 0), Some(Range::ALL));
        assert_eq!(Range::new(1 << 60, 0), None, "digit beyond the depth");
        assert_eq!(Range::new(1 << 60, 1), Some(Range::ALL.parts().unwrap()[1]));
        assert!(Range::new(u64::MAX, 16).is_some() && Range::new(0, 17).is_none() && Range::new(0, 255).is_none());
    }
}
