//! The live records of this node, from which the WAL is rewritten and which peers compare and transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_packed::Packed;

use crate::store::parts::{DeletionMark, Form, Object, Parts, Register};
use crate::store::record::{Record, RecordId};
use crate::store::state::Store;

use super::index::Index;

impl Store {
    /// Returns every live record, including those that are not durable yet. The WAL is rewritten from these, and a
    /// store opened from them has the same state.
    pub fn packed_records(&self) -> Vec<Packed> {
        let mut records: Vec<Packed> = self.revisions.record().into_iter().map(Packed::from).collect();
        for (uid, object) in self.objects.iter().filter(|(_, object)| !object.working.gone) {
            visit_documents(object, &mut |record| records.push(record));
            records.extend(object.former.iter().cloned());
            visit_parts(&object.working, &mut |record| records.push(record));
            records.extend(object.observed.values().map(|register| self.observation_record(*uid, register)));
        }
        let tombstones = self.tombstones.iter().map(|(_, tombstone)| &tombstone.record);
        let lists = self.batches.records().chain(self.batches.own_record()).chain(self.manifests.records());
        records.extend(tombstones.chain(lists).chain(&self.unknown_records).map(Packed::from));
        records
    }

    /// Decompresses the [live records](Store::packed_records) one at a time.
    pub fn live_records(&self) -> impl Iterator<Item = Arc<[u8]>> + use<> {
        self.packed_records().into_iter().map(|record| record.shared())
    }

    /// Returns owned copies of the live records, in the form read from disk.
    #[cfg(test)]
    pub fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.live_records().map(|record| record.to_vec())
    }

    /// Returns the index of the records that peers should have. Stores with the same state have the same index.
    ///
    /// It contains all live records except the revision ceiling, Events, records from a newer version, and records that
    /// are not durable on this node. Observations are included before they are durable, since they are also sent early.
    pub fn held(&self) -> &Index {
        &self.held
    }

    /// Lists the ids that [`Store::held`] should contain, by walking all objects.
    pub fn record_ids(&self) -> Vec<RecordId> {
        let mut ids = Vec::with_capacity(3 * self.objects.len() + self.tombstones.count());
        self.visit_held(&mut |record| ids.push(RecordId::of(&record.get())));
        ids
    }

    /// Returns the held records among `ids`, in an order in which they can be merged.
    pub fn records_of(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>> {
        let mut by_object: BTreeMap<Uid, Vec<Arc<[u8]>>> = BTreeMap::new();
        for record in ids.iter().filter_map(|id| self.held.get(id)).map(Packed::shared) {
            by_object.entry(subject(&record)).or_default().push(record);
        }
        for (uid, records) in by_object.iter_mut().filter(|(_, records)| records.len() > 1) {
            let object = self.objects.get(uid);
            let epoch = object.and_then(|object| object.epoch.as_ref()).map(|epoch| RecordId::of(&epoch.record.get()));
            let changes = object.map(|object| &*object.changes).unwrap_or_default();
            let changes = changes.iter().map(|stored| RecordId::of(&stored.record.get()));
            let positions: BTreeMap<_, usize> = epoch.into_iter().chain(changes).zip(0..).into_map();
            records.sort_by_cached_key(|record| positions.get(&RecordId::of(record)).copied().unwrap_or(usize::MAX));
        }
        by_object.into_values().flatten().collect()
    }

    fn visit_held(&self, visit: &mut dyn FnMut(Packed)) {
        for uid in self.objects.keys() {
            self.visit_held_of(*uid, visit);
        }
        let tombstones = self.tombstones.iter().map(|(_, tombstone)| &tombstone.record);
        let lists = self.batches.records().chain(self.manifests.records());
        tombstones.chain(lists).filter(|record| self.is_saved(record)).map(Packed::from).for_each(visit);
    }

    /// Visits the records of an object that belong in the index, except for its tombstone.
    fn visit_held_of(&self, uid: Uid, visit: &mut dyn FnMut(Packed)) {
        let Some(object) = self.objects.get(&uid) else { return };
        // Skip an object whose first change is not durable.
        let Some(published) = &object.published else { return };
        let mut saved = |record: Packed| {
            if self.is_saved(&record.get()) {
                visit(record);
            }
        };
        visit_documents(object, &mut saved);
        visit_parts(published, &mut saved);
        object.observed.values().filter_map(Register::record).cloned().for_each(saved);
    }

    fn is_saved(&self, record: &[u8]) -> bool {
        !self.outbox.may_lose(RecordId::of(record))
    }

    /// Adds an object's records to the index. When replacing much of an object, call [`Store::unindex_object`] before
    /// and this afterwards.
    pub(in crate::store) fn index_object(&mut self, uid: Uid) {
        let mut records = Vec::new();
        self.visit_held_of(uid, &mut |record| records.push(record));
        records.into_iter().for_each(|record| self.held.insert(record));
    }

    /// Compresses the durable changes of an object that is not in the index.
    pub(in crate::store) fn pack_saved_changes(&mut self, uid: Uid) {
        let Some(object) = self.objects.get_mut(&uid) else { return };
        for stored in &mut object.changes {
            if !self.outbox.may_lose(RecordId::of(&stored.record.get())) {
                self.packer.pack(object.working.birth.key.kind, Form::Change, &mut stored.record);
            }
        }
    }

    /// Removes an object's records from the index, except for its tombstone.
    pub(in crate::store) fn unindex_object(&mut self, uid: Uid) {
        let mut records = Vec::new();
        self.visit_held_of(uid, &mut |record| records.push(record));
        records.iter().for_each(|record| self.held.remove(&record.get()));
    }

    /// Removes from the index the register and client status records that are in `before` but not in `now`.
    pub(in crate::store) fn unindex_replaced(&mut self, before: &Parts, now: &Parts) {
        for (slot, register) in before.registers.iter() {
            if now.registers.get(slot).and_then(Register::record) != register.record() {
                self.unindex_register(register);
            }
        }
        if !Arc::ptr_eq(&before.client_status, &now.client_status) {
            let remaining: BTreeSet<_> = client_records(now).map(address).collect();
            self.held.remove_all(client_records(before).filter(|record| !remaining.contains(&address(record))));
        }
    }

    /// Removes a register's record from the index.
    pub(in crate::store) fn unindex_register(&mut self, register: &Register) {
        if let Some(record) = register.record() {
            self.held.remove(&record.get());
        }
    }

    /// Indexes records that have become durable, if they are still live.
    pub(in crate::store) fn index_saved(&mut self, records: &[Arc<[u8]>]) {
        for record in records {
            self.index_record(subject(record), record);
        }
    }

    /// Indexes one record of an object, if it is live and durable.
    pub(in crate::store) fn index_record(&mut self, uid: Uid, record: &Arc<[u8]>) {
        if !self.is_saved(record) {
            return;
        }
        if self.is_live(uid, record) {
            let packed = self.pack_change(uid, record);
            self.held.insert(packed.unwrap_or_else(|| record.into()));
        } else if let Some(packed) = self.find_packed(uid, record) {
            self.held.insert(packed.clone());
        }
    }

    /// Returns the stored form of `record` if it is a published register, the epoch decision or a change of the object.
    fn find_packed(&self, uid: Uid, record: &Arc<[u8]>) -> Option<&Packed> {
        let object = self.objects.get(&uid)?;
        let registers = object.published.as_ref()?.registers.values().chain(object.observed.values());
        let decision = object.epoch.as_ref().map(|epoch| &epoch.record);
        // A change loses its address if one epoch covers it and the next does not.
        let changes = object.changes.iter().rev().map(|stored| &stored.record);
        registers.filter_map(Register::record).chain(decision).chain(changes).find(|known| record == *known)
    }

    /// Compresses `record` if it is a change of the object. It must be durable: until then its address identifies it.
    fn pack_change(&mut self, uid: Uid, record: &Arc<[u8]>) -> Option<Packed> {
        let object = self.objects.get_mut(&uid)?;
        let stored = object.changes.iter_mut().rfind(|stored| stored.record.ptr_eq(record))?;
        self.packer.pack(object.working.birth.key.kind, Form::Change, &mut stored.record);
        Some(stored.record.clone())
    }

    /// Returns whether `record` is a live record of the object, other than a register's or an epoch decision.
    fn is_live(&self, uid: Uid, record: &Arc<[u8]>) -> bool {
        let is = |known: &Arc<[u8]>| Arc::ptr_eq(known, record);
        let mut lists = self.batches.records().chain(self.manifests.records());
        if self.tombstones.get(uid).is_some_and(|tombstone| is(&tombstone.record)) || lists.any(is) {
            return true;
        }
        let Some(object) = self.objects.get(&uid) else { return false };
        let Some(published) = &object.published else { return false };
        object.changes.iter().rev().any(|stored| stored.record.ptr_eq(record))
            || object.marks.iter().any(|stored| is(&stored.record))
            || client_records(published).any(is)
    }

    /// Rebuilds the index from all objects.
    pub(in crate::store) fn rebuild_index(&mut self) {
        let mut records = Vec::with_capacity(3 * self.objects.len() + self.tombstones.count());
        self.visit_held(&mut |record| records.push(record));
        self.held = records.into_iter().collect();
    }

    /// Stores a deletion mark for an object. Returns `false` if the mark is redundant.
    pub(in crate::store) fn add_mark(&mut self, uid: Uid, mark: DeletionMark, record: &Arc<[u8]>) -> bool {
        let stored = self.objects.get_mut(&uid).and_then(|object| object.add_mark(mark, Arc::clone(record)));
        self.held.remove_all(stored.iter().flatten().map(|replaced| &replaced.record));
        stored.is_some()
    }
}

/// Returns the uid of the object that a record belongs to, or the all-zero uid if it belongs to none or several.
fn subject(record: &Arc<[u8]>) -> Uid {
    let uid = Record::read(Arc::clone(record)).ok().and_then(|record| record.body.uid());
    uid.unwrap_or(Uid([0; 16]))
}

/// Returns a record's address in memory, which identifies it within the store.
fn address(record: &Arc<[u8]>) -> usize {
    Arc::as_ptr(record).cast::<u8>().addr()
}

/// Visits an object's epoch decision, its changes (parents first) and its deletion marks.
pub(in crate::store) fn visit_documents(object: &Object, visit: &mut dyn FnMut(Packed)) {
    object.epoch.iter().for_each(|epoch| visit(epoch.record.clone()));
    object.changes.iter().for_each(|stored| visit(stored.record.clone()));
    object.marks.iter().for_each(|stored| visit(Packed::from(&stored.record)));
}

/// Visits the records of an object's decision registers and client status.
pub(in crate::store) fn visit_parts(parts: &Parts, visit: &mut dyn FnMut(Packed)) {
    let registers = parts.registers.values().filter_map(Register::record).cloned();
    registers.chain(client_records(parts).map(Packed::from)).for_each(visit);
}

/// Lists the records of an object's client status. One may hold several fields, but is listed once.
fn client_records(parts: &Parts) -> impl Iterator<Item = &Arc<[u8]>> {
    let mut seen = BTreeSet::new();
    let records = parts.client_status.values().filter_map(|field| field.record.as_ref());
    records.filter(move |record| seen.insert(address(record)))
}
