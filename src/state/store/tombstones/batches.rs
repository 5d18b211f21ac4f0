//! Batches of tombstones, and how far this node has come with them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};

use crate::store::record::{Draft, RecordId};

use super::horizon::{Horizon, HorizonProgress};

/// A batch of a horizon further ahead than this is nobody's.
const AHEAD: u64 = 64;

/// What is known of the cluster's horizon and its batches.
#[derive(Debug, Default)]
pub(in crate::store) struct Batches {
    /// The newest value of the register that is known.
    horizon: Horizon,
    by_id: BTreeMap<RecordId, Sealed>,
    /// Uids of what is dropped and not forgotten.
    collected: BTreeSet<Uid>,
    /// The horizon that this node has acked.
    acked: u64,
    /// The record that says how far this node has come.
    ack: Option<Arc<[u8]>>,
    /// What such records say that are not durable yet.
    arriving: VecDeque<(PersistId, HorizonProgress)>,
    /// What the newest says that is.
    durable: HorizonProgress,
}

/// A batch of tombstones.
#[derive(Debug)]
pub(super) struct Sealed {
    /// The horizon that it is to be.
    number: u64,
    /// The objects.
    pub uids: Vec<Uid>,
    /// The signed record.
    pub record: Arc<[u8]>,
    /// Whether its tombstones are dropped.
    dropped: bool,
}

/// What is due by the horizon.
pub(super) struct Due {
    /// Objects whose tombstones go.
    pub dropped: Vec<Uid>,
    /// Batches that are forgotten.
    pub over: Vec<Sealed>,
}

impl Batches {
    /// Puts a batch in that was found on disk.
    pub fn found(&mut self, number: u64, uids: Vec<Uid>, record: Arc<[u8]>) {
        self.by_id.insert(RecordId::of(&record), Sealed { number, uids, record, dropped: false });
    }

    /// Takes in how far this node had come, as found on disk. Both grow, so the most is the newest.
    pub fn found_ack(&mut self, number: u64, horizon: &Horizon, record: &Arc<[u8]>) {
        if (number, horizon.age()) >= (self.acked, self.horizon.age()) {
            (self.acked, self.horizon, self.ack) = (number, horizon.clone(), Some(Arc::clone(record)));
            self.durable = self.progress();
        }
    }

    /// Takes batches out that are forgotten. Returns their records.
    pub fn unfound(&mut self, ids: &[RecordId]) -> Vec<Arc<[u8]>> {
        ids.iter().filter_map(|id| self.by_id.remove(id)).map(|batch| batch.record).collect()
    }

    /// Learns a value of the register. Returns whether more is dropped or forgotten than before; `None` if it is no newer
    /// one.
    pub(super) fn learn(&mut self, horizon: Horizon) -> Option<bool> {
        let known = &self.horizon;
        if horizon.age() <= known.age() {
            return None;
        }
        let moved = horizon.floor > known.floor || horizon.cleared > known.cleared;
        self.horizon = horizon;
        Some(moved)
    }

    /// Notes that this node has all tombstones up to a horizon. Returns whether that is new.
    pub(super) fn ack(&mut self, number: u64) -> bool {
        let new = number > self.acked;
        self.acked = self.acked.max(number);
        new
    }

    /// Takes back what was acked, down to the floor. Returns whether that was anything.
    pub(super) fn doubt_ack(&mut self) -> bool {
        let doubted = self.acked > self.horizon.floor;
        if doubted {
            self.acked = self.horizon.floor;
            self.durable = self.progress();
        }
        doubted
    }

    /// Returns what is to be on disk of how far this node has come.
    pub(super) fn draft(&self) -> Draft<'_> {
        Draft::Acked(self.acked, &self.horizon)
    }

    /// Notes which record says how far this node has come, and the batch that it is written with.
    pub(super) fn writes(&mut self, record: Arc<[u8]>, batch: PersistId) {
        self.ack = Some(record);
        self.arriving.push_back((batch, self.progress()));
    }

    /// Every batch of records up to this one is durable.
    pub fn persisted(&mut self, id: PersistId) {
        while let Some((_, progress)) = self.arriving.pop_front_if(|(batch, _)| *batch <= id) {
            self.durable = progress;
        }
    }

    /// Returns how far this node has come, durable or not.
    fn progress(&self) -> HorizonProgress {
        let applied = !self.is_behind();
        let (floor, cleared) = if applied { (self.horizon.floor, self.horizon.cleared) } else { (0, 0) };
        HorizonProgress { acked: self.acked, floor, cleared }
    }

    /// Returns how far this node has come, as its disk says.
    pub(super) fn durable_progress(&self) -> HorizonProgress {
        self.durable
    }

    /// Tells whether this node has not acked what all others have dropped.
    pub(super) fn is_behind(&self) -> bool {
        !self.has_acked(self.horizon.floor)
    }

    /// Tells whether this node has all tombstones up to a horizon.
    pub(super) fn has_acked(&self, number: u64) -> bool {
        self.acked >= number
    }

    /// Returns the horizon up to which tombstones are dropped.
    pub fn floor(&self) -> u64 {
        self.horizon.floor
    }

    /// Returns the horizon.
    pub(super) fn horizon(&self) -> &Horizon {
        &self.horizon
    }

    /// Returns the records that peers should have.
    pub fn records(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.by_id.values().map(|batch| &batch.record)
    }

    /// Returns the record that says how far this node has come: nobody else's business.
    pub fn own_record(&self) -> Option<&Arc<[u8]>> {
        self.ack.as_ref()
    }

    /// Tells whether an object was collected: whatever is said of it is not heard.
    pub fn is_collected(&self, uid: Uid) -> bool {
        self.collected.contains(&uid)
    }

    /// Lists what was collected and is not forgotten.
    pub(super) fn collected(&self) -> impl Iterator<Item = Uid> {
        self.collected.iter().copied()
    }

    /// Returns what is in batches in effect that this node answers for.
    pub(super) fn sealed(&self) -> BTreeSet<Uid> {
        let named = self.by_id.iter().filter(|(id, b)| b.number <= self.acked && self.is_named(**id, b.number));
        named.flat_map(|(_, batch)| batch.uids.iter().copied()).collect()
    }

    /// Tells whether a batch that came is to be kept.
    pub(super) fn wants(&self, id: RecordId, number: u64) -> bool {
        let ahead = number > self.horizon.number.saturating_add(AHEAD);
        !self.by_id.contains_key(&id) && !ahead && !self.is_over(id, number)
    }

    /// Takes out what is due. The tombstones of what is dropped are to go, and nothing more to be heard of it.
    pub(super) fn take_due(&mut self) -> Due {
        let mut dropped = Vec::new();
        for (id, batch) in self.by_id.iter_mut().filter(|(_, batch)| !batch.dropped) {
            if batch.number <= self.horizon.floor && self.horizon.batch(batch.number) == Some(*id) {
                batch.dropped = true;
                dropped.extend(batch.uids.iter().copied());
            }
        }
        let over = self.by_id.iter().filter(|(id, batch)| self.is_over(**id, batch.number));
        let over: Vec<RecordId> = over.map(|(id, _)| *id).collect();
        let over: Vec<Sealed> = over.iter().filter_map(|id| self.by_id.remove(id)).collect();
        if !dropped.is_empty() || !over.is_empty() {
            let still = self.by_id.values().filter(|batch| batch.dropped);
            self.collected = still.flat_map(|batch| batch.uids.iter().copied()).collect();
        }
        Due { dropped, over }
    }

    #[cfg(test)]
    pub fn uids(&self, batch: RecordId) -> Vec<Uid> {
        self.by_id[&batch].uids.clone()
    }

    /// Tells whether the register names a batch: only then it is in effect.
    fn is_named(&self, id: RecordId, number: u64) -> bool {
        self.horizon.batch(number) == Some(id)
    }

    /// Tells whether a batch is of no use any more: forgotten, or never to be in effect.
    fn is_over(&self, id: RecordId, number: u64) -> bool {
        number <= self.horizon.cleared || number <= self.horizon.number && !self.is_named(id, number)
    }
}
