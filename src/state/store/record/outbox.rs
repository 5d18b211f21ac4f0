//! Records on their way to this node's disk, in batches that become durable one after the other.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use skein_base::ids::PersistId;

use crate::store::state::Batch;

use super::envelope::RecordId;

/// A record of more bytes is a large one: a few of them are worth looking after soon.
const LARGE: usize = 64 << 10;

/// What is not on disk yet.
#[derive(Debug, Default)]
pub(in crate::store) struct Outbox {
    /// Records since the last batch.
    records: Vec<Arc<[u8]>>,
    /// Whether somebody waits for them.
    urgent: bool,
    /// The last batch taken.
    taken: PersistId,
    /// The last batch that is durable.
    durable: PersistId,
    unsaved: Unsaved,
}

impl Outbox {
    /// Hands a record to the next batch. Until that is durable it counts as one that may be lost.
    pub fn save(&mut self, record: Arc<[u8]>) {
        self.unsaved.add(self.next(), &record);
        self.records.push(record);
        self.urgent = true;
    }

    /// Hands a record to the next batch whose loss is no harm: nobody waits for it, and it counts at once.
    pub fn save_sometime(&mut self, record: Arc<[u8]>) {
        self.records.push(record);
    }

    /// Takes records back that no batch has yet.
    pub fn take_back(&mut self, ids: &BTreeSet<RecordId>) {
        self.records.retain(|record| !ids.contains(&RecordId::of(record)));
    }

    /// Returns the batch that is taken next: what is handed over now is in it.
    pub fn next(&self) -> PersistId {
        self.taken.next()
    }

    /// Returns the batch with which all is durable that was handed over.
    pub fn last(&self) -> PersistId {
        // With nothing to write there may be no next batch.
        if self.records.is_empty() && self.taken > self.durable { self.taken } else { self.next() }
    }

    /// Takes the next batch; `None` if there is nothing to write. `first` goes before all that was handed over, so that
    /// whatever is durable, it is; and somebody waits for it. `more` goes behind.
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

    /// Every batch up to this one is durable. Returns the records that may not be lost any more.
    pub fn persisted(&mut self, batch: PersistId) -> Vec<Arc<[u8]>> {
        self.durable = self.durable.max(batch);
        self.unsaved.saved(batch)
    }

    /// Tells whether a batch is durable.
    pub fn has_persisted(&self, batch: PersistId) -> bool {
        batch <= self.durable
    }

    /// Tells whether a record may still be lost.
    pub fn may_lose(&self, id: RecordId) -> bool {
        self.unsaved.ids.contains(&id)
    }

    /// Returns how many records may still be lost, and how many bytes they have.
    pub fn unsaved(&self) -> (usize, usize) {
        (self.unsaved.order.len(), self.unsaved.bytes)
    }

    /// Returns how many large records there ever were.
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
            self.large += u64::from(record.len() > LARGE);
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
