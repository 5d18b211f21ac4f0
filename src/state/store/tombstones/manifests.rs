//! Manifests: the lists by which a removal names the records of a lost member that stay valid.
//!
//! The signer of a record chooses its run and sequence number, so those cannot separate the records from before a theft
//! from the ones after it. Record ids can. They do not fit into a quorum register, so the list is a record of its own,
//! which is replicated like any other, and the removal holds that record's id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::NodeId;

use crate::store::intake::Merged;
use crate::store::record::{Body, Draft, Record, RecordId};
use crate::store::state::Store;

/// Maximum number of ids in a manifest: as many as fit into one record.
const MAX_MANIFEST_IDS: usize = 250_000;

/// The manifests that a store holds, by the ids of their records.
#[derive(Debug, Default)]
pub(in crate::store) struct Manifests(BTreeMap<RecordId, Manifest>);

#[derive(Debug)]
struct Manifest {
    member: NodeId,
    ids: BTreeSet<RecordId>,
    record: Arc<[u8]>,
}

impl Manifests {
    /// Adds a record if it is a manifest. Returns whether it is a new one.
    pub fn insert(&mut self, record: &Record) -> bool {
        let (id, Body::Manifest { member, ids }) = (RecordId::of(&record.raw), &record.body) else { return false };
        let is_new = !self.0.contains_key(&id);
        if is_new {
            let ids = ids.iter().copied().collect();
            self.0.insert(id, Manifest { member: *member, ids, record: Arc::clone(&record.raw) });
        }
        is_new
    }

    /// Lists the manifests' records.
    pub fn records(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.0.values().map(|manifest| &manifest.record)
    }
}

impl Store {
    /// Writes a manifest of all records of `member` that this store holds, and returns its id. Returns `None` if they are
    /// more than one record can list.
    pub fn write_manifest(&mut self, member: NodeId) -> Option<RecordId> {
        let records = self.live_records().filter_map(|raw| Record::read(raw).ok());
        let ids: BTreeSet<_> = records.filter(|it| it.author == member).map(|it| RecordId::of(&it.raw)).collect();
        // A removal that was declined is tried again, and must not add a manifest each time.
        if let Some((id, _)) = self.manifests.0.iter().find(|(_, known)| known.member == member && known.ids == ids) {
            return Some(*id);
        }
        if ids.len() > MAX_MANIFEST_IDS {
            tracing::warn!(%member, records = ids.len(), "too many records for a manifest; the removal names them by number");
            return None;
        }
        let record = self.record_writer.write(Draft::Manifest(member, &Vec::from_iter(ids.iter().copied())));
        let id = RecordId::of(&record);
        self.manifests.0.insert(id, Manifest { member, ids, record: Arc::clone(&record) });
        self.save_and_announce(record);
        Some(id)
    }

    /// Returns the ids that a manifest lists, or `None` if this store does not hold it.
    pub fn manifest(&self, id: RecordId) -> Option<&BTreeSet<RecordId>> {
        self.manifests.0.get(&id).map(|manifest| &manifest.ids)
    }

    pub(in crate::store) fn merge_manifest(&mut self, record: &Record) -> Merged {
        if !self.manifests.insert(record) {
            return Merged::Known;
        }
        self.save(Arc::clone(&record.raw));
        Merged::New
    }

    /// Drops the records that `accepts` rejects and that no object depends on: waiting records and manifests. Returns
    /// whether objects have rejected records too, which requires [`Store::disown`].
    pub fn drop_unused(&mut self, accepts: impl Fn(&Record) -> bool) -> bool {
        self.waiting.retain(&accepts);
        let is_void = |raw: &Arc<[u8]>| Record::read(Arc::clone(raw)).is_ok_and(|record| !accepts(&record));
        for (_, manifest) in self.manifests.0.extract_if(.., |_, manifest| is_void(&manifest.record)) {
            self.held.remove(&manifest.record);
        }
        self.live_records().any(|raw| is_void(&raw))
    }
}
