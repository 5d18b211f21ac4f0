//! Fingerprints of a record set: the sum of all ids, the sums of 256 buckets by an id's first byte, and the sums of the
//! subranges of any range. See [`crate::store::Index`] for their collision resistance.

use minicbor::{Decode, Encode};

use crate::store::{PARTS, Range, Sum};

use super::RecordSet;

/// The number of buckets in the first comparison.
pub(super) const BUCKETS: usize = 256;

/// The fingerprint of a whole record set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Fingerprint {
    /// The number of records.
    #[n(0)]
    pub count: u64,
    /// The high half of the sum of their ids.
    #[n(1)]
    pub high: u64,
    /// The low half of the sum of their ids.
    #[n(2)]
    pub low: u64,
}

/// The low 8 bytes of each bucket's sum.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Buckets(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>);

/// A set of buckets, as a bitmap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Mask(#[cbor(n(0), with = "minicbor::bytes")] [u8; BUCKETS / 8]);

/// The low 8 bytes of the sum of each subrange of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The range.
    pub range: Range,
    /// The sums of its subranges.
    pub sums: [u64; PARTS],
}

/// A range whose contents differ between the two sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// The range.
    pub range: Range,
    /// The number of ids that this side holds in the range.
    pub count: u64,
    /// Whether the other side appears to hold none.
    pub lacking: bool,
}

impl Fingerprint {
    /// Computes the fingerprint of a record set.
    pub fn of(holdings: &dyn RecordSet) -> Self {
        let sum = holdings.sum();
        Self { count: sum.count, high: low(sum.total >> 64), low: low(sum.total) }
    }
}

impl Buckets {
    /// Computes the bucket sums of a record set.
    pub fn of(holdings: &dyn RecordSet) -> Self {
        Self(sums(holdings).flat_map(|(_, sum)| low(sum.total).to_be_bytes()).collect())
    }

    /// Returns the buckets that differ from the local set. If the list has the wrong length, all of them differ.
    pub(super) fn differing(&self, holdings: &dyn RecordSet) -> Vec<Difference> {
        let (theirs, _) = self.0.as_chunks::<8>();
        let whole = self.0.len() == BUCKETS * 8;
        let differing = sums(holdings).enumerate().filter_map(|(part, (range, sum))| {
            let theirs = theirs.get(part).filter(|_| whole).map(|sum| u64::from_be_bytes(*sum));
            difference(range, sum, theirs)
        });
        differing.collect()
    }
}

impl Probe {
    /// Computes the sums of the subranges of `range`.
    pub fn of(range: Range, holdings: &dyn RecordSet) -> Self {
        Self { range, sums: holdings.sums(range).map(|sum| low(sum.total)) }
    }

    /// Returns the subranges that differ from the local set.
    pub(super) fn differing(&self, holdings: &dyn RecordSet) -> impl Iterator<Item = Difference> {
        let sums = holdings.sums(self.range).into_iter().zip(self.sums);
        let parts = self.range.parts().into_iter().flatten().zip(sums);
        parts.filter_map(|(part, (ours, theirs))| difference(part, ours, Some(theirs)))
    }
}

/// Compares the two sums of a range. An unknown remote sum counts as different.
fn difference(range: Range, ours: Sum, theirs: Option<u64>) -> Option<Difference> {
    let differs = theirs != Some(low(ours.total));
    differs.then_some(Difference { range, count: ours.count, lacking: theirs == Some(0) })
}

/// Returns each bucket's range and sum.
fn sums(holdings: &dyn RecordSet) -> impl Iterator<Item = (Range, Sum)> {
    let halves = Range::ALL.parts().into_iter().flatten();
    halves.flat_map(|half| half.parts().into_iter().flatten().zip(holdings.sums(half)))
}

fn low(value: u128) -> u64 {
    u64::try_from(value & u128::from(u64::MAX)).expect("the value was masked to 64 bits")
}

impl Mask {
    /// Creates a mask from bucket ranges. Returns `None` if any range is not a bucket.
    pub fn of(ranges: &[Range]) -> Option<Self> {
        let mut mask = Self::default();
        for range in ranges {
            let part = usize::from(range.path().to_be_bytes()[0]);
            mask.0[part / 8] |= 1 << (part % 8);
            (range.depth() == 2).then_some(())?;
        }
        Some(mask)
    }

    /// Returns the ranges of the buckets in the mask.
    pub fn ranges(self) -> Vec<Range> {
        let set = |part: &u8| self.0[usize::from(part / 8)] & (1 << (part % 8)) != 0;
        (0..=255).filter(set).filter_map(|part| Range::new(u64::from(part) << 56, 2)).collect()
    }
}

/// Returns the index of the bucket that contains `range`.
pub(super) fn bucket(range: Range) -> usize {
    usize::from(range.path().to_be_bytes()[0])
}

#[cfg(test)]
mod tests {
    use crate::store::RecordId;

    use super::super::tests::world::TestRecords;
    use super::*;

    /// Returns a set of records whose ids start with these bytes.
    fn held(firsts: &[u8]) -> TestRecords {
        let mut held = TestRecords::default();
        for first in firsts {
            let record =
                |n: u32| -> std::sync::Arc<[u8]> { [[*first; 76].as_slice(), &n.to_be_bytes()].concat().into() };
            let record = (0..).map(record).find(|record| RecordId::of(record).0[0] == *first).unwrap();
            held.insert(skein_base::time::Mono::default(), &record);
        }
        held
    }

    #[test]
    fn sums_are_order_independent_and_locate_differences() {
        let (one, other) = (held(&[1, 200, 255]), held(&[255, 200, 1]));
        assert_eq!((Fingerprint::of(&one), Buckets::of(&one)), (Fingerprint::of(&other), Buckets::of(&other)));
        assert!(Buckets::of(&one).differing(&other).is_empty());
        let fewer = held(&[1, 255]);
        assert_ne!(Fingerprint::of(&one), Fingerprint::of(&fewer));
        let part = Range::new(200 << 56, 2).unwrap();
        let differing = |count, lacking| vec![Difference { range: part, count, lacking }];
        assert_eq!(Buckets::of(&one).differing(&fewer), differing(0, false));
        assert_eq!(Buckets::of(&fewer).differing(&one), differing(1, true));
        assert_eq!(Mask::of(&[part]).unwrap().ranges(), [part]);
        let found: Vec<Range> = Probe::of(part, &one).differing(&fewer).map(|found| found.range).collect();
        assert_eq!(found.iter().map(|found| found.parent()).collect::<Vec<_>>(), [Some(part)]);
        assert_eq!(Mask::of(&[part, found[0]]), None);
    }

    #[test]
    fn sums_of_another_length_differ_in_all_parts() {
        let none = held(&[]);
        for length in [0, 8, 2_047, 2_049, 4_096] {
            assert_eq!(Buckets(vec![0; length]).differing(&none).len(), 256, "{length} bytes");
        }
        assert!(Buckets(vec![0; 2_048]).differing(&none).is_empty());
    }
}
