//! Rejoining after a long absence: the store adopts the cluster's state and discards the records that only it holds.
//!
//! Some of those may belong to objects that were deleted and collected elsewhere. That can no longer be determined, so
//! they are returned for the user to review.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use skein_base::ids::{NodeId, Uid};
use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_object::Key;

use crate::store::epoch::{Coverage, Epoch, Serial};
use crate::store::intake::WaitQueue;
use crate::store::parts::{Object, observation, render};
use crate::store::peers::{visit_documents, visit_parts};
use crate::store::record::{Body, Draft, Record, RecordId, Verified};
use crate::store::state::Store;
use crate::store::view::PublishAction;

/// Maximum number of ids in one `Forgotten` record.
const MAX_IDS: usize = 100_000;

/// A change that only this node held and that was discarded.
#[derive(Clone, Debug, PartialEq)]
pub struct Displaced {
    /// The object's key.
    pub key: Key,
    /// The kind of the discarded change.
    pub kind: DisplacedKind,
    /// The object's local state without server-managed fields, or only its type and name if it was deleted.
    pub object: Value,
}

/// The kind of change that only one node knew about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisplacedKind {
    /// The object was created.
    Created,
    /// The object's intent was modified.
    Changed,
    /// The object was deleted.
    Deleted,
}

impl Store {
    /// Replaces this node's state with `cluster`, which must be all of the cluster's records in an order in which they
    /// can be merged. Returns the discarded changes to intent; discarded status is not reported.
    ///
    /// The change is durable with the next batch that [`Store::take_batch`] returns.
    pub fn rejoin(&mut self, now: Now, cluster: Vec<Verified>) -> Vec<Displaced> {
        self.advance(now);
        let keep: BTreeSet<RecordId> = cluster.iter().map(Verified::id).collect();
        let epochs = cluster.iter().filter_map(|record| Epoch::of(record.record()));
        let epochs = epochs.filter_map(|(uid, epoch)| Some((uid, epoch.ok()?))).into_map();
        let mut lost = LocalOnly { keep: &keep, epochs, forgotten: BTreeSet::new(), displaced: Vec::new() };
        let objects = self.objects.iter();
        let mut affected: BTreeSet<Uid> =
            objects.filter(|(uid, o)| lost.scan(self, **uid, o)).map(|(uid, _)| *uid).collect();
        let tombstones = self.tombstones.iter().filter(|(_, tombstone)| lost.forgets(&tombstone.record));
        let tombstones: BTreeMap<Uid, Key> =
            tombstones.map(|(uid, tombstone)| (uid, tombstone.birth.key.clone())).into_map();
        let batches: Vec<RecordId> =
            self.batches.records().filter(|r| lost.forgets(r)).map(|r| RecordId::of(r)).collect();
        let LocalOnly { forgotten, mut displaced, .. } = lost;
        displaced.extend(tombstones.values().map(|key| Displaced {
            key: key.clone(),
            kind: DisplacedKind::Deleted,
            object: identity(key),
        }));
        // An object whose deletion is pending on a discarded tombstone must be restored.
        affected.extend(tombstones.keys());
        self.forget(&forgotten, &affected, &batches);
        self.replace(now, &affected, cluster);
        displaced
    }

    /// Discards the records that `accepts` rejects, and everything that depends on them. Returns the discarded changes
    /// to intent, or `None` if no record was rejected.
    pub fn disown(&mut self, now: Now, accepts: impl Fn(&Record) -> bool) -> Option<Vec<Displaced>> {
        self.waiting.retain(&accepts);
        let all = self.live_records().filter_map(Verified::held);
        let shared =
            all.filter(|held| held.record().body.uid().is_some() || matches!(held.record().body, Body::Sealed { .. }));
        let (accepted, rejected): (Vec<_>, Vec<_>) = shared.partition(|held| accepts(held.record()));
        (!rejected.is_empty()).then(|| self.rejoin(now, accepted))
    }

    /// Returns the run and sequence number of the latest stored record by `author`.
    pub fn last_of(&self, author: NodeId) -> (u64, u64) {
        let records = self.live_records().filter_map(|raw| Record::read(raw).ok());
        records
            .filter(|record| record.author == author)
            .map(|record| (record.incarnation, record.seq))
            .max()
            .unwrap_or_default()
    }

    /// Discards records. The disk forgets the affected objects entirely, so that old records of a deleted object cannot
    /// resurrect it once its tombstone is gone. The cluster's records of those objects are written again afterwards.
    fn forget(&mut self, forgotten: &BTreeSet<RecordId>, affected: &BTreeSet<Uid>, batches: &[RecordId]) {
        self.outbox.retract(forgotten);
        self.news.forget(forgotten);
        let gone = self.batches.remove(batches);
        self.held.remove_all(&gone);
        self.waiting = WaitQueue::default();
        self.quarantine.forget();
        for uid in affected {
            if let Some(tombstone) = self.tombstones.forget(*uid) {
                self.held.remove(&tombstone.record);
                self.snapshot.forget_gone(*uid);
            }
        }
        let uids: Vec<Uid> = affected.iter().copied().collect();
        for uids in uids.chunks(MAX_IDS) {
            let record = self.record_writer.write(Draft::Forgotten(uids, &[]));
            self.save(record);
        }
        for batches in batches.chunks(MAX_IDS) {
            let record = self.record_writer.write(Draft::Forgotten(&[], batches));
            self.save(record);
        }
        // The sequence numbers of discarded changes must not be reused.
        self.begin_run(self.record_writer.incarnation + 1);
    }

    /// Rebuilds the affected objects from the cluster's records. Their published state stays until the result is
    /// durable.
    fn replace(&mut self, now: Now, affected: &BTreeSet<Uid>, cluster: Vec<Verified>) {
        let me = self.record_writer.node;
        let observed = |uid: &Uid| Some((*uid, self.objects.get(uid)?.observed.get(&me)?.value().to_vec()));
        let observed: Vec<(Uid, Vec<u8>)> = affected.iter().filter_map(observed).collect();
        let keys: BTreeSet<Key> = affected.iter().filter_map(|uid| self.remove_object(*uid)).collect();
        self.tombstones.recount_incarnations(self.objects.values().map(|object| &*object.working.birth));
        for record in cluster {
            // The other members hold this record even though it is refused here, and they report it themselves.
            if let Err(error) = self.merge(now, record) {
                tracing::warn!(%error, "refused a record from the cluster's state");
            }
        }
        for (uid, value) in observed {
            self.observe(uid, value);
        }
        keys.iter().for_each(|key| self.queue_publish_detached(key, PublishAction::Refresh));
    }

    /// Returns the number of the run that this node writes under.
    pub fn incarnation(&self) -> u64 {
        self.record_writer.incarnation
    }
}

/// Collects the records that this node holds and the cluster does not.
struct LocalOnly<'a> {
    keep: &'a BTreeSet<RecordId>,
    /// The cluster's epoch for each compacted object.
    epochs: BTreeMap<Uid, Epoch>,
    forgotten: BTreeSet<RecordId>,
    displaced: Vec<Displaced>,
}

impl LocalOnly<'_> {
    fn forgets(&mut self, record: &[u8]) -> bool {
        let id = RecordId::of(record);
        let forgets = !self.keep.contains(&id);
        self.forgotten.extend(forgets.then_some(id));
        forgets
    }

    /// Collects the records of an object that only this node holds. Returns whether there are any.
    fn scan(&mut self, store: &Store, uid: Uid, object: &Object) -> bool {
        let before = self.forgotten.len();
        let (mut is_created, mut has_intent_change) = (false, false);
        visit_documents(object, &mut |record| {
            let Ok(read) = Record::read(record.shared()) else { return };
            let accepts = |epoch: &Epoch| epoch.coverage(Serial::of(&read)) == Coverage::Covered;
            if self.forgets(&read.raw) && !self.epochs.get(&uid).is_some_and(accepts) {
                has_intent_change |= !matches!(read.body, Body::Epoch { .. });
                is_created |= matches!(read.body, Body::Change { birth: Some(_), .. });
            }
        });
        visit_parts(&object.working, &mut |record| {
            self.forgets(&record.get());
        });
        // An unsigned observation was never sent, and stays as it is.
        for record in object.observed.values().filter_map(|register| register.record()) {
            self.forgets(&record.get());
        }
        if has_intent_change && !object.working.gone {
            let key = object.working.birth.key.clone();
            let kind = if is_created { DisplacedKind::Created } else { DisplacedKind::Changed };
            let object = strip_server_fields(
                &key,
                store.decrypted(&object.working, render(uid, &object.working, observation(object))),
            );
            self.displaced.push(Displaced { key, kind, object });
        }
        self.forgotten.len() > before
    }
}

/// Returns an object as a user would write it, without server-managed fields.
fn strip_server_fields(key: &Key, mut object: Value) -> Value {
    if let Some(all) = object.as_object_mut() {
        all.remove("status");
    }
    if let Some(meta) = object["metadata"].as_object_mut() {
        for given in ["uid", "resourceVersion", "generation", "creationTimestamp", "deletionTimestamp"] {
            meta.remove(given);
        }
        meta.remove("deletionGracePeriodSeconds");
        // Owner references use uids that may no longer exist.
        meta.remove("ownerReferences");
    }
    for (field, value) in identity(key).as_object().into_iter().flatten() {
        if field != "metadata" {
            object[field] = value.clone();
        }
    }
    object
}

/// Returns a manifest with only the object's type and name.
fn identity(key: &Key) -> Value {
    let mut meta = BTreeMap::from([("name", key.name.clone())]);
    if key.kind.namespaced {
        meta.insert("namespace", key.namespace.clone());
    }
    json!({"apiVersion": key.kind.api_version(), "kind": key.kind.kind, "metadata": meta})
}
