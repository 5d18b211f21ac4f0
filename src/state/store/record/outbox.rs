//! Records waiting to be written to this node's disk, in batches that become durable in order.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use skein_base::ids::PersistId;

use crate::store::state::Batch;

use super::id::RecordId;

/// A record above this size counts as large. A few large records are enough to make an early cleanup worthwhile.
const LARGE_RECORD_BYTES: usize = 64 << 10;

/// The records that are not on disk yet.
#[derive(Debug, Default)]
pub(in crate::store) struct Outbox {
    /// Records added since the last batch was taken.
    records: Vec<Arc<[u8]>>,
    /// Whether a caller is waiting for them.
    urgent: bool,
    /// The last batch taken.
    taken: PersistId,
    /// The last batch that is durable.
    durable: PersistId,
    unsaved: Unsaved,
}

impl Outbox {
    /// Adds a record to the next batch. It counts as unsaved until that batch is durable.
    pub fn save(&mut self, record: Arc<[u8]>) {
        self.unsaved.add(self.next(), &record);
        self.records.push(record);
        self.urgent = true;
    }

    /// Adds a record whose loss is harmless to the next batch. No caller waits for it, and it never counts as unsaved.
    pub fn save_lazily(&mut self, record: Arc<[u8]>) {
        self.records.push(record);
    }

    /// Removes records that have not been taken into a batch yet.
    pub fn retract(&mut self, ids: &BTreeSet<RecordId>) {
        self.records.retain(|record| !ids.contains(&RecordId::of(record)));
    }

    /// Returns the id of the next batch, which will contain any record added now.
    pub fn next(&self) -> PersistId {
        self.taken.next()
    }

    /// Returns the id of the batch that makes all records added so far durable.
    pub fn last(&self) -> PersistId {
        // With nothing to write, there may never be a next batch.
        if self.records.is_empty() && self.taken > self.durable { self.taken } else { self.next() }
    }

    /// Takes the next batch, or returns `None` if there is nothing to write. `first` is placed before all other
    /// records, so it is durable whenever any of them is, and it makes the batch urgent. `more` is appended.
    pub fn take(&mut self, first: Option<Arc<[u8]>>, more: Vec<Arc<[u8]>>) -> Option<Batch> {
        let urgent = std::mem::take(&mut self.urgent) || first.is_some();
        let records = first.into_iter().chain(self.records.drain(..)).chain(more);
        let records: Vec<Vec<u8>> = records.map(|record| record.to_vec()).collect();
        if records.is_empty() {
            return None;
        }
        self.taken = self.taken.next();
        Some(Batch { id: self.taken, records, urgent })
    }

    /// Marks all batches up to `batch` as durable. Returns the records that are no longer unsaved.
    pub fn persisted(&mut self, batch: PersistId) -> Vec<Arc<[u8]>> {
        self.durable = self.durable.max(batch);
        self.unsaved.saved(batch)
    }

    /// Returns whether a batch is durable.
    pub fn has_persisted(&self, batch: PersistId) -> bool {
        batch <= self.durable
    }

    /// Returns whether a record could still be lost in a crash.
    pub fn may_lose(&self, id: RecordId) -> bool {
        self.unsaved.ids.contains(&id)
    }

    /// Returns the number and total size in bytes of the unsaved records.
    pub fn unsaved(&self) -> (usize, usize) {
        (self.unsaved.order.len(), self.unsaved.bytes)
    }

    /// Returns the batch of the newest unsaved record.
    pub fn last_unsaved(&self) -> Option<PersistId> {
        self.unsaved.order.back().map(|(batch, _)| *batch)
    }

    /// Returns the number of large records added so far.
    pub fn large_records(&self) -> u64 {
        self.unsaved.large
    }
}

/// The records of batches that are not durable yet.
#[derive(Debug, Default)]
struct Unsaved {
    order: VecDeque<(PersistId, Arc<[u8]>)>,
    ids: BTreeSet<RecordId>,
    bytes: usize,
    large: u64,
}

impl Unsaved {
    fn add(&mut self, batch: PersistId, record: &Arc<[u8]>) {
        if self.ids.insert(RecordId::of(record)) {
            self.bytes += record.len();
            self.large += u64::from(record.len() > LARGE_RECORD_BYTES);
            self.order.push_back((batch, Arc::clone(record)));
        }
    }

    fn saved(&mut self, batch: PersistId) -> Vec<Arc<[u8]>> {
        let mut records = Vec::new();
        while let Some((_, record)) = self.order.pop_front_if(|(b, _)| *b <= batch) {
            self.ids.remove(&RecordId::of(&record));
            self.bytes -= record.len();
            records.push(record);
        }
        records
    }
}
