//! Tombstone batches, and this node's progress in collecting them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};

use crate::store::record::{Draft, RecordId};

use super::watermark::{Watermark, WatermarkProgress};

/// A batch whose number is more than this far ahead of the known watermark is ignored.
const MAX_AHEAD: u64 = 64;

/// This node's view of the GC watermark and its batches.
#[derive(Debug, Default)]
pub(in crate::store) struct GcState {
    /// The newest known value of the register.
    watermark: Watermark,
    by_id: BTreeMap<RecordId, GcBatch>,
    /// The uids whose tombstones were dropped but whose batch is not cleared yet.
    collected: BTreeSet<Uid>,
    /// The highest watermark that this node has acknowledged.
    acked: u64,
    /// The latest record of this node's progress.
    ack: Option<Arc<[u8]>>,
    /// The progress in records that are not durable yet.
    unsaved: VecDeque<(PersistId, WatermarkProgress)>,
    /// The progress in the latest durable record.
    durable: WatermarkProgress,
}

/// A batch of tombstones.
#[derive(Debug)]
pub(super) struct GcBatch {
    /// The watermark number that the batch is proposed for.
    number: u64,
    /// The objects.
    pub uids: Vec<Uid>,
    /// The signed record.
    pub record: Arc<[u8]>,
    /// Whether the batch's tombstones have been dropped.
    dropped: bool,
}

/// The collection work that the current watermark allows.
pub(super) struct DueWork {
    /// The objects whose tombstones are to be dropped.
    pub dropped: Vec<Uid>,
    /// The batches that are to be discarded.
    pub obsolete: Vec<GcBatch>,
}

impl GcState {
    /// Adds a batch.
    pub fn insert(&mut self, number: u64, uids: Vec<Uid>, record: Arc<[u8]>) {
        self.by_id.insert(RecordId::of(&record), GcBatch { number, uids, record, dropped: false });
    }

    /// Restores this node's progress from a record on disk. The ack and the watermark only grow, so the highest record
    /// is the newest.
    pub fn restore_ack(&mut self, number: u64, watermark: &Watermark, record: &Arc<[u8]>) {
        if (number, watermark.age()) >= (self.acked, self.watermark.age()) {
            (self.acked, self.watermark, self.ack) = (number, watermark.clone(), Some(Arc::clone(record)));
            self.durable = self.progress();
        }
    }

    /// Removes batches and returns their records.
    pub fn remove(&mut self, ids: &[RecordId]) -> Vec<Arc<[u8]>> {
        ids.iter().filter_map(|id| self.by_id.remove(id)).map(|batch| batch.record).collect()
    }

    /// Learns a value of the register. Returns whether `floor` or `cleared` advanced, or `None` if the value is not
    /// newer.
    pub(super) fn learn(&mut self, watermark: Watermark) -> Option<bool> {
        let known = &self.watermark;
        if watermark.age() <= known.age() {
            return None;
        }
        let moved = watermark.floor > known.floor || watermark.cleared > known.cleared;
        self.watermark = watermark;
        Some(moved)
    }

    /// Records that this node has all tombstones up to watermark `number`. Returns whether that raises its ack.
    pub(super) fn ack(&mut self, number: u64) -> bool {
        let new = number > self.acked;
        self.acked = self.acked.max(number);
        new
    }

    /// Lowers the ack to the floor. Returns whether it was higher.
    pub(super) fn retract_ack(&mut self) -> bool {
        let retracted = self.acked > self.watermark.floor;
        if retracted {
            self.acked = self.watermark.floor;
            self.durable = self.progress();
        }
        retracted
    }

    /// Returns the draft of a record of this node's progress.
    pub(super) fn draft(&self) -> Draft<'_> {
        Draft::Acked(self.acked, &self.watermark)
    }

    /// Sets the latest progress record, and the WAL batch that it is written in.
    pub(super) fn set_progress_record(&mut self, record: Arc<[u8]>, batch: PersistId) {
        self.ack = Some(record);
        self.unsaved.push_back((batch, self.progress()));
    }

    /// Marks all WAL batches up to `id` as durable.
    pub fn persisted(&mut self, id: PersistId) {
        while let Some((_, progress)) = self.unsaved.pop_front_if(|(batch, _)| *batch <= id) {
            self.durable = progress;
        }
    }

    /// Returns this node's progress, whether durable or not.
    fn progress(&self) -> WatermarkProgress {
        let applied = !self.is_behind();
        let (floor, cleared) = if applied { (self.watermark.floor, self.watermark.cleared) } else { (0, 0) };
        WatermarkProgress { acked: self.acked, floor, cleared }
    }

    /// Returns this node's durable progress.
    pub(super) fn durable_progress(&self) -> WatermarkProgress {
        self.durable
    }

    /// Returns whether this node's ack is below the floor, so that other members have dropped tombstones it may lack.
    pub(super) fn is_behind(&self) -> bool {
        !self.has_acked(self.watermark.floor)
    }

    /// Returns whether this node has all tombstones up to watermark `number`.
    pub(super) fn has_acked(&self, number: u64) -> bool {
        self.acked >= number
    }

    /// Returns the watermark number up to which tombstones are dropped.
    pub fn floor(&self) -> u64 {
        self.watermark.floor
    }

    /// Returns the newest known GC watermark.
    pub(super) fn watermark(&self) -> &Watermark {
        &self.watermark
    }

    /// Returns the batch records, which are replicated.
    pub fn records(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.by_id.values().map(|batch| &batch.record)
    }

    /// Returns this node's progress record, which is not replicated.
    pub fn own_record(&self) -> Option<&Arc<[u8]>> {
        self.ack.as_ref()
    }

    /// Returns whether an object's tombstone was collected. Further records of the object are ignored.
    pub fn is_collected(&self, uid: Uid) -> bool {
        self.collected.contains(&uid)
    }

    /// Lists the collected uids whose batch is not cleared yet.
    pub(super) fn collected(&self) -> impl Iterator<Item = Uid> {
        self.collected.iter().copied()
    }

    /// Returns the uids in the batches that the register names and this node has acknowledged.
    pub(super) fn batched_uids(&self) -> BTreeSet<Uid> {
        let named = self.by_id.iter().filter(|(id, b)| b.number <= self.acked && self.is_named(**id, b.number));
        named.flat_map(|(_, batch)| batch.uids.iter().copied()).collect()
    }

    /// Returns whether a received batch should be stored.
    pub(super) fn wants(&self, id: RecordId, number: u64) -> bool {
        let ahead = number > self.watermark.number.saturating_add(MAX_AHEAD);
        !self.by_id.contains_key(&id) && !ahead && !self.is_obsolete(id, number)
    }

    /// Takes the work that is due. The caller must drop the listed tombstones; further records of those objects are
    /// ignored.
    pub(super) fn take_due(&mut self) -> DueWork {
        let mut dropped = Vec::new();
        for (id, batch) in self.by_id.iter_mut().filter(|(_, batch)| !batch.dropped) {
            if batch.number <= self.watermark.floor && self.watermark.batch(batch.number) == Some(*id) {
                batch.dropped = true;
                dropped.extend(batch.uids.iter().copied());
            }
        }
        let obsolete = self.by_id.iter().filter(|(id, batch)| self.is_obsolete(**id, batch.number));
        let obsolete: Vec<RecordId> = obsolete.map(|(id, _)| *id).collect();
        let obsolete: Vec<GcBatch> = obsolete.iter().filter_map(|id| self.by_id.remove(id)).collect();
        if !dropped.is_empty() || !obsolete.is_empty() {
            let remaining = self.by_id.values().filter(|batch| batch.dropped);
            self.collected = remaining.flat_map(|batch| batch.uids.iter().copied()).collect();
        }
        DueWork { dropped, obsolete }
    }

    #[cfg(test)]
    pub fn uids(&self, batch: RecordId) -> Vec<Uid> {
        self.by_id[&batch].uids.clone()
    }

    /// Returns whether the register names a batch. Only a named batch takes effect.
    fn is_named(&self, id: RecordId, number: u64) -> bool {
        self.watermark.batch(number) == Some(id)
    }

    /// Returns whether a batch is obsolete: it was cleared, or it can never take effect.
    fn is_obsolete(&self, id: RecordId, number: u64) -> bool {
        number <= self.watermark.cleared || number <= self.watermark.number && !self.is_named(id, number)
    }
}
