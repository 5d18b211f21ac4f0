//! The live records of this node, from which the WAL is rewritten and which peers compare and transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::Uid;

use crate::store::parts::{DeletionMark, Object, Parts, Register};
use crate::store::record::{Record, RecordId};
use crate::store::state::Store;

use super::index::Index;

impl Store {
    /// Returns every live record, including those that are not durable yet. The WAL is rewritten from these, and a
    /// store opened from them has the same state.
    pub fn live_records(&self) -> Vec<Arc<[u8]>> {
        let mut records: Vec<Arc<[u8]>> = self.revisions.record().into_iter().cloned().collect();
        for (uid, object) in self.objects.iter().filter(|(_, object)| !object.working.gone) {
            visit_documents(object, &mut |record| records.push(Arc::clone(record)));
            records.extend(object.former.iter().cloned());
            visit_parts(&object.working, &mut |record| records.push(Arc::clone(record)));
            records.extend(object.observed.values().map(|register| self.observed_record(*uid, register)));
        }
        records.extend(self.tombstones.iter().map(|(_, tombstone)| Arc::clone(&tombstone.record)));
        records.extend(self.batches.records().chain(self.batches.own_record()).cloned());
        records.extend(self.manifests.records().cloned());
        records.extend(self.unknown_records.iter().cloned());
        records
    }

    /// Returns owned copies of the live records, in the form read from disk.
    #[cfg(test)]
    pub fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.live_records().into_iter().map(|record| record.to_vec())
    }

    fn observed_record(&self, uid: Uid, register: &Register) -> Arc<[u8]> {
        register.record.clone().unwrap_or_else(|| self.observation_record(uid, register))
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
        self.visit_held(&mut |record| ids.push(RecordId::of(record)));
        ids
    }

    /// Returns the held records among `ids`, in an order in which they can be merged.
    pub fn records_of(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>> {
        let mut by_object: BTreeMap<Uid, Vec<Arc<[u8]>>> = BTreeMap::new();
        for record in ids.iter().filter_map(|id| self.held.get(id)) {
            by_object.entry(subject(record)).or_default().push(Arc::clone(record));
        }
        for (uid, records) in by_object.iter_mut().filter(|(_, records)| records.len() > 1) {
            let object = self.objects.get(uid);
            let epoch = object.and_then(|object| object.epoch.as_ref()).map(|epoch| address(&epoch.record));
            let changes = object.map(|object| &*object.changes).unwrap_or_default();
            let changes = changes.iter().map(|stored| address(&stored.record));
            let positions: BTreeMap<_, usize> = epoch.into_iter().chain(changes).zip(0..).collect();
            records.sort_by_key(|record| positions.get(&address(record)).copied().unwrap_or(usize::MAX));
        }
        by_object.into_values().flatten().collect()
    }

    fn visit_held(&self, visit: &mut dyn FnMut(&Arc<[u8]>)) {
        for uid in self.objects.keys() {
            self.visit_held_of(*uid, visit);
        }
        let tombstones = self.tombstones.iter().map(|(_, tombstone)| &tombstone.record);
        let lists = self.batches.records().chain(self.manifests.records());
        tombstones.chain(lists).filter(|record| self.is_saved(record)).for_each(visit);
    }

    /// Visits the records of an object that belong in the index, except for its tombstone.
    fn visit_held_of(&self, uid: Uid, visit: &mut dyn FnMut(&Arc<[u8]>)) {
        let Some(object) = self.objects.get(&uid) else { return };
        // Skip an object whose first change is not durable.
        let Some(published) = &object.published else { return };
        let mut saved = |record: &Arc<[u8]>| {
            if self.is_saved(record) {
                visit(record);
            }
        };
        visit_documents(object, &mut saved);
        visit_parts(published, &mut saved);
        object.observed.values().filter_map(|register| register.record.as_ref()).for_each(saved);
    }

    fn is_saved(&self, record: &Arc<[u8]>) -> bool {
        !self.outbox.may_lose(RecordId::of(record))
    }

    /// Adds an object's records to the index. When replacing much of an object, call [`Store::unindex_object`] before
    /// and this afterwards.
    pub(in crate::store) fn index_object(&mut self, uid: Uid) {
        let mut records = Vec::new();
        self.visit_held_of(uid, &mut |record| records.push(Arc::clone(record)));
        records.iter().for_each(|record| self.held.insert(record));
    }

    /// Removes an object's records from the index, except for its tombstone.
    pub(in crate::store) fn unindex_object(&mut self, uid: Uid) {
        let mut records = Vec::new();
        self.visit_held_of(uid, &mut |record| records.push(Arc::clone(record)));
        self.held.remove_all(&records);
    }

    /// Removes from the index the register and client status records that are in `before` but not in `now`.
    pub(in crate::store) fn unindex_replaced(&mut self, before: &Parts, now: &Parts) {
        if Arc::ptr_eq(&before.registers, &now.registers) && Arc::ptr_eq(&before.client_status, &now.client_status) {
            return;
        }
        let mut remaining: BTreeSet<_> = BTreeSet::new();
        visit_parts(now, &mut |record| {
            remaining.insert(address(record));
        });
        visit_parts(before, &mut |record| {
            if !remaining.contains(&address(record)) {
                self.held.remove(record);
            }
        });
    }

    /// Indexes records that have become durable, if they are still live.
    pub(in crate::store) fn index_saved(&mut self, records: &[Arc<[u8]>]) {
        for record in records {
            self.index_record(subject(record), record);
        }
    }

    /// Indexes one record of an object, if it is live and durable.
    pub(in crate::store) fn index_record(&mut self, uid: Uid, record: &Arc<[u8]>) {
        if self.is_live(uid, record) && self.is_saved(record) {
            self.held.insert(record);
        }
    }

    /// Returns whether `record` is a live record of the object.
    fn is_live(&self, uid: Uid, record: &Arc<[u8]>) -> bool {
        let is = |known: &Arc<[u8]>| Arc::ptr_eq(known, record);
        let mut lists = self.batches.records().chain(self.manifests.records());
        if self.tombstones.get(uid).is_some_and(|tombstone| is(&tombstone.record)) || lists.any(is) {
            return true;
        }
        let Some(object) = self.objects.get(&uid) else { return false };
        let Some(published) = &object.published else { return false };
        let mut found = object.observed.values().any(|register| register.record.as_ref().is_some_and(is))
            || object.epoch.as_ref().is_some_and(|epoch| is(&epoch.record))
            || object.changes.iter().rev().any(|stored| is(&stored.record))
            || object.marks.iter().any(|stored| is(&stored.record));
        visit_parts(published, &mut |known| found |= is(known));
        found
    }

    /// Rebuilds the index from all objects.
    pub(in crate::store) fn rebuild_index(&mut self) {
        let mut records = Vec::with_capacity(3 * self.objects.len() + self.tombstones.count());
        self.visit_held(&mut |record| records.push(Arc::clone(record)));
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
pub(in crate::store) fn visit_documents(object: &Object, visit: &mut dyn FnMut(&Arc<[u8]>)) {
    object.epoch.iter().for_each(|epoch| visit(&epoch.record));
    object.changes.iter().for_each(|stored| visit(&stored.record));
    object.marks.iter().for_each(|stored| visit(&stored.record));
}

/// Visits the records of an object's decision registers and client status.
pub(in crate::store) fn visit_parts(parts: &Parts, visit: &mut dyn FnMut(&Arc<[u8]>)) {
    parts.registers.values().filter_map(|register| register.record.as_ref()).for_each(&mut *visit);
    let mut client_records: Vec<&Arc<[u8]>> = Vec::new();
    for record in parts.client_status.values().filter_map(|field| field.record.as_ref()) {
        // One record may hold several fields.
        if !client_records.iter().any(|known| Arc::ptr_eq(known, record)) {
            client_records.push(record);
            visit(record);
        }
    }
}
