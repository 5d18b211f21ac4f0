//! The anti-entropy index: the ids of all replicated records, with lookup by id and sums by id range.
//!
//! The records are in an ordered map. On top of it is a tree of sums, like a Merkle tree with addition in place of
//! hashing. The tree branches on hex digits wherever a range holds many ids, and sums of smaller ranges are computed on
//! demand. So inserting an id, removing one and summing a range each take a few steps, however many ids there are.
//!
//! Two different sets have the same sum by accident with probability 2^-128. The sums do not resist an attacker:
//! members can sign anything, and about 2^30 attempts produce a set of records with the same sum as another. The hidden
//! difference is found as soon as anything else differs in the same range, because ids are then compared individually.
//! So the attack has to be sustained, and it leaves signed evidence.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_packed::Packed;

use crate::store::record::RecordId;

use super::range::{PARTS, Range, Sum, digit};

/// A range with more ids than this is split.
const SPLIT_THRESHOLD: u64 = 128;
/// A split range with fewer ids than this is merged again.
const MERGE_THRESHOLD: u64 = 64;

/// The replicated records by id, with sums over id ranges.
#[derive(Debug)]
pub struct Index {
    records: BTreeMap<RecordId, Packed>,
    sums: Node,
    removed: Box<[u64; 256]>,
}

/// The sum of a range and, if the range is split, its subranges.
#[derive(Debug, Default)]
struct Node {
    sum: Sum,
    parts: Option<Box<[Node; PARTS]>>,
}

impl Default for Index {
    fn default() -> Self {
        Self { records: BTreeMap::new(), sums: Node::default(), removed: Box::new([0; 256]) }
    }
}

impl Index {
    /// Inserts a record, or replaces the index's copy of it.
    pub fn insert(&mut self, record: impl Into<Packed>) {
        let record = record.into();
        let id = RecordId::of(&record.get());
        if self.records.insert(id, record).is_none() {
            self.sums.insert(&id, Range::ALL, &self.records);
        }
    }

    /// Removes a record if it is present.
    pub fn remove(&mut self, record: &[u8]) {
        let id = RecordId::of(record);
        if self.records.remove(&id).is_some() {
            self.sums.remove(&id);
            let removed = &mut self.removed[usize::from(id.0[0])];
            *removed = removed.wrapping_add(1);
        }
    }

    /// Removes those of `records` that are present.
    pub fn remove_all<'a>(&mut self, records: impl IntoIterator<Item = &'a Arc<[u8]>>) {
        records.into_iter().for_each(|record| self.remove(record));
    }

    /// Returns the record with this id.
    pub fn get(&self, id: &RecordId) -> Option<&Packed> {
        self.records.get(id)
    }

    /// Lists the ids in a range, in order.
    pub fn ids(&self, range: Range) -> impl Iterator<Item = &RecordId> {
        self.records.range(range.ends()).map(|(id, _)| id)
    }

    /// Returns the sum of all ids.
    pub fn sum(&self) -> Sum {
        self.sums.sum
    }

    /// Returns the sum of each subrange. All sums are zero for a range of maximum depth, which has no subranges.
    pub fn sums(&self, range: Range) -> [Sum; PARTS] {
        let mut node = &self.sums;
        for depth in 0..range.depth() {
            match &node.parts {
                Some(parts) => node = &parts[digit(range.ends().start(), depth)],
                None => return self.recount(range),
            }
        }
        match &node.parts {
            Some(parts) => std::array::from_fn(|part| parts[part].sum),
            None => self.recount(range),
        }
    }

    fn recount(&self, range: Range) -> [Sum; PARTS] {
        let mut sums = [Sum::default(); PARTS];
        if range.depth() < Range::MAX_DEPTH {
            self.ids(range).for_each(|id| sums[range.part_of(id)].add(id));
        }
        sums
    }

    /// Returns the number of records removed so far, by the first byte of their id.
    pub fn removed(&self) -> &[u64; 256] {
        &self.removed
    }
}

impl<R: Into<Packed>> FromIterator<R> for Index {
    fn from_iter<I: IntoIterator<Item = R>>(records: I) -> Self {
        let records: BTreeMap<_, _> =
            records.into_iter().map(R::into).map(|record| (RecordId::of(&record.get()), record)).collect();
        let mut sums = Node { sum: records.keys().collect(), parts: None };
        sums.divide(Range::ALL, &records);
        Self { records, sums, ..Self::default() }
    }
}

impl Node {
    /// Adds an id to the sums. It must already be in `records`.
    fn insert(&mut self, id: &RecordId, range: Range, records: &BTreeMap<RecordId, Packed>) {
        self.sum.add(id);
        match (&mut self.parts, range.parts()) {
            (Some(parts), Some(ranges)) => {
                let part = range.part_of(id);
                parts[part].insert(id, ranges[part], records);
            }
            _ => self.divide(range, records),
        }
    }

    /// Splits the range if it holds more than `SPLIT_THRESHOLD` ids.
    fn divide(&mut self, range: Range, records: &BTreeMap<RecordId, Packed>) {
        let Some(ranges) = range.parts().filter(|_| self.sum.count > SPLIT_THRESHOLD) else { return };
        let mut parts: Box<[Self; PARTS]> = Box::default();
        for (id, _) in records.range(range.ends()) {
            parts[range.part_of(id)].sum.add(id);
        }
        parts.iter_mut().zip(ranges).for_each(|(part, range)| part.divide(range, records));
        self.parts = Some(parts);
    }

    fn remove(&mut self, id: &RecordId) {
        let (mut node, mut depth) = (self, 0);
        loop {
            node.sum.remove(id);
            if node.sum.count < MERGE_THRESHOLD {
                node.parts = None;
            }
            let Some(parts) = &mut node.parts else { return };
            node = &mut parts[digit(id, depth)];
            depth += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Returns a fake record whose signature bytes end in `n`.
    fn record(n: u32) -> Arc<[u8]> {
        let mut bytes = vec![7; 80];
        bytes[76..].copy_from_slice(&n.to_be_bytes());
        bytes.into()
    }

    fn check(index: &Index, ids: &BTreeSet<RecordId>) {
        let all: Sum = ids.iter().collect();
        assert_eq!(index.sum(), all);
        let mut ranges = vec![Range::ALL];
        while let Some(range) = ranges.pop() {
            let within = || ids.range(range.ends());
            assert!(index.ids(range).eq(within()));
            let Some(parts) = range.parts() else { continue };
            let sums = index.sums(range);
            for (part, sum) in parts.iter().zip(sums) {
                assert_eq!(sum, ids.range(part.ends()).collect(), "{range:?}");
                ranges.extend((sum.count > 1 && part.depth() < 5).then_some(*part));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn sums_match_recount_after_inserts_and_removes(
            first in 0..1_500_u32,
            steps in prop::collection::vec((any::<bool>(), 0..2_000_u32, 1..400_u32), 0..12),
        ) {
            let mut index: Index = (0..first).map(record).collect();
            let mut ids: BTreeSet<_> = (0..first).map(|n| RecordId::of(&record(n))).collect();
            check(&index, &ids);
            for (insert, from, count) in steps {
                for record in (from..from + count).map(record) {
                    let id = RecordId::of(&record);
                    if insert {
                        index.insert(&record);
                        ids.insert(id);
                    } else {
                        index.remove(&record);
                        ids.remove(&id);
                    }
                }
                check(&index, &ids);
            }
        }
    }

    #[test]
    fn splits_only_full_ranges_and_counts_removals() {
        let mut index: Index = (0..5_000).map(record).collect();
        assert!(index.sums.parts.is_some());
        (0..4_990).for_each(|n| index.remove(&record(n)));
        index.remove(&record(0));
        assert!(index.sums.parts.is_none());
        assert_eq!(index.removed().iter().sum::<u64>(), 4_990);
        let one = record(4_999);
        assert_eq!((index.get(&RecordId::of(&one)), index.get(&RecordId([0; 16]))), (Some(&Packed::from(&one)), None));
    }

    #[test]
    fn memory_per_id_is_small() {
        // A B-tree leaf holds 11 entries and is two thirds full on average. Inner nodes add an eighth.
        let id = (size_of::<RecordId>() + size_of::<Packed>()) * 3 / 2 * 9 / 8;
        let sums = size_of::<Node>() as u64 * 2 / MERGE_THRESHOLD;
        println!("an id in the index: about {id} bytes, of sums {sums}");
        assert!(id as u64 + sums <= 64);
    }
}
