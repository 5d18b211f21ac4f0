//! Changed block tracking, with which a copy of a volume that is in use catches up without reading all of it again.

use std::collections::BTreeMap;
use std::ops::Range;

use minicbor::{Decode, Encode};

use crate::Disk;

/// The blocks in a group, which is one entry of the set.
const GROUP_BLOCKS: u64 = u64::BITS as u64;

/// A sparse set of [blocks](Disk::BLOCK_BYTES).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct Changes(#[n(0)] BTreeMap<u64, u64>);

impl Changes {
    /// Adds the blocks that a range of bytes touches.
    pub fn insert<D: Disk>(&mut self, bytes: &Range<u64>) {
        let mut block = bytes.start / D::BLOCK_BYTES;
        let end = bytes.end.div_ceil(D::BLOCK_BYTES);
        while block < end {
            let first = block % GROUP_BLOCKS;
            let count = (GROUP_BLOCKS - first).min(end - block);
            *self.0.entry(block / GROUP_BLOCKS).or_default() |= u64::MAX >> (GROUP_BLOCKS - count) << first;
            block += count;
        }
    }

    /// Returns whether the set has no block.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts the aligned groups of 64 blocks that have a change. Its memory is proportional to that.
    pub fn groups(&self) -> usize {
        self.0.len()
    }

    /// Returns the bytes of its blocks in ascending order. No range is longer than 64 blocks.
    pub fn ranges<D: Disk>(&self) -> impl Iterator<Item = Range<u64>> + use<'_, D> {
        self.0.iter().flat_map(|(group, bits)| {
            let mut left = *bits;
            std::iter::from_fn(move || {
                let first = u64::from(std::num::NonZeroU64::new(left)?.trailing_zeros());
                let count = u64::from((left >> first).trailing_ones());
                left &= !(u64::MAX >> (GROUP_BLOCKS - count) << first);
                let start = (group * GROUP_BLOCKS + first) * D::BLOCK_BYTES;
                Some(start..start + count * D::BLOCK_BYTES)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Memory;

    #[test]
    fn ranges_are_merged_within_a_group_and_split_between_groups() {
        let mut changes = Changes::default();
        for bytes in [0..1, 2..4, 4..5, 60..200, 255..256, 300..300] {
            changes.insert::<Memory>(&bytes);
        }
        let ranges = Vec::from_iter(changes.ranges::<Memory>());
        assert_eq!(ranges, [0..1, 2..5, 60..64, 64..128, 128..192, 192..200, 255..256]);
        assert_eq!(changes.groups(), 4);
    }
}
