//! Records that this node has rejected. They count as held during anti-entropy, so that two nodes which differ only in
//! those have nothing to transfer.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::store::{PARTS, Range, RecordId, Sum};

use super::RecordSet;

/// Maximum number of remembered ids. Beyond that, the oldest are forgotten and requested again.
const MAX_REFUSED: usize = 1_024;

/// The ids of rejected records.
#[derive(Debug, Default)]
pub(super) struct RefusedIds {
    ids: BTreeSet<RecordId>,
    /// The same ids, oldest first.
    order: VecDeque<RecordId>,
}

impl RefusedIds {
    /// Adds an id.
    pub fn add(&mut self, id: RecordId) {
        if !self.ids.insert(id) {
            return;
        }
        self.order.push_back(id);
        if self.order.len() > MAX_REFUSED
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
    }

    /// Removes the given ids.
    pub fn forget(&mut self, ids: &BTreeSet<RecordId>) {
        if !ids.is_empty() {
            self.ids.retain(|id| !ids.contains(id));
            self.order.retain(|id| !ids.contains(id));
        }
    }
}

/// The union of the held and the rejected records.
pub(super) struct KnownRecords<'a> {
    pub holdings: &'a dyn RecordSet,
    pub refused: &'a RefusedIds,
}

impl KnownRecords<'_> {
    /// Lists the rejected ids in a range.
    pub fn refused(&self, range: Range) -> impl Iterator<Item = &RecordId> {
        // A record that was rejected once may have been accepted since.
        self.refused.ids.range(range.ends()).filter(|id| !self.holdings.has(id))
    }

    /// Counts `ids`, excluding those that are only known as rejected.
    pub fn count_held(&self, ids: &BTreeSet<RecordId>) -> usize {
        ids.len() - ids.iter().filter(|id| self.refused.ids.contains(*id) && !self.holdings.has(id)).count()
    }
}

impl RecordSet for KnownRecords<'_> {
    fn sum(&self) -> Sum {
        let mut sum = self.holdings.sum();
        self.refused(Range::ALL).for_each(|id| sum.add(id));
        sum
    }

    fn sums(&self, range: Range) -> [Sum; PARTS] {
        let mut sums = self.holdings.sums(range);
        for (sum, part) in sums.iter_mut().zip(range.parts().into_iter().flatten()) {
            self.refused(part).for_each(|id| sum.add(id));
        }
        sums
    }

    fn ids(&self, range: Range) -> Vec<RecordId> {
        let mut ids = self.holdings.ids(range);
        ids.extend(self.refused(range));
        ids
    }

    fn has(&self, id: &RecordId) -> bool {
        self.holdings.has(id) || self.refused.ids.contains(id)
    }

    fn removed(&self) -> &[u64; 256] {
        self.holdings.removed()
    }

    fn records(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>> {
        self.holdings.records(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_are_remembered() {
        let id = |n: usize| {
            let mut bytes = [0; 16];
            bytes[8..].copy_from_slice(&n.to_be_bytes());
            RecordId(bytes)
        };
        let mut refused = RefusedIds::default();
        (0..2 * MAX_REFUSED).chain(0..2 * MAX_REFUSED).for_each(|n| refused.add(id(n)));
        assert!(refused.ids.len() == MAX_REFUSED && refused.order.len() == MAX_REFUSED);
        assert!(refused.ids.iter().eq((MAX_REFUSED..2 * MAX_REFUSED).map(id).collect::<Vec<_>>().iter()));
        refused.forget(&refused.ids.clone());
        assert!(refused.ids.is_empty() && refused.order.is_empty());
    }
}
