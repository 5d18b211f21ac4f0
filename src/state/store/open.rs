//! Loads a store from the records on disk.
//!
//! Signatures are not checked again: each record was verified when it was accepted, and the WAL's checksums protect it
//! since. An unreadable record is reported but never prevents startup.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use skein_base::ids::Uid;
use skein_base::order::Order as _;
use skein_base::time::Now;
use skein_object::Key;
use skein_packed::{Packed, Packer};

use super::conflicts::materialize;
use super::document::{DocumentError, Shape, inflate};
use super::epoch::{ChangeRecord, Epoch, ImageError, assemble};
use super::intake::{merge_client_status, merge_mark};
use super::parts::{Object, Parts, Register, Slot, Stamp, to_json};
use super::record::{Body, Record, RecordError, bounds};
use super::secrets::SecretKeys;
use super::state::{Config, Store};
use super::tombstones::{GcState, Manifests, Tombstone, Tombstones};
use super::view::Revisions;

/// A summary of the records loaded from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The number of records read.
    pub records: usize,
    /// The number of live objects.
    pub objects: usize,
    /// The number of tombstones.
    pub tombstones: usize,
    /// The records that were rejected.
    pub refused: Vec<Refusal>,
}

/// A record that was rejected while loading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The zero-based position of the record in the input.
    pub index: usize,
    /// The reason.
    pub reason: String,
}

/// The records of all objects, with their positions in the input. They wait compressed: parsed all at once, they would
/// take more memory than the store itself, and leave the heap full of holes.
#[derive(Default)]
struct Grouped {
    records: BTreeMap<Uid, Vec<(usize, Packed)>>,
    packer: Packer<()>,
}

impl Grouped {
    fn add(&mut self, index: usize, record: Record) {
        let Some(uid) = record.body.uid() else { return };
        let mut raw = record.raw.into();
        self.packer.pack((), &mut raw);
        self.records.entry(uid).or_default().push((index, raw));
    }
}

/// The records of one object.
#[derive(Default)]
struct ObjectRecords {
    epochs: Vec<Epoch>,
    indexes: Vec<usize>,
    changes: Vec<ChangeRecord>,
    others: Vec<(usize, Record)>,
}

impl ObjectRecords {
    fn parse(uid: Uid, records: Vec<(usize, Packed)>, report: &mut OpenReport) -> Self {
        let mut loaded = Self::default();
        for (index, raw) in records {
            let record = Record::read(raw.shared()).expect("the record was read before");
            if let Err(error) = loaded.add(index, record) {
                report.refused.push(Refusal { index, reason: format!("object {uid}: {error}") });
            }
        }
        loaded
    }

    fn add(&mut self, index: usize, record: Record) -> Result<(), DocumentError> {
        if let Some((_, epoch)) = Epoch::of(&record) {
            self.epochs.push(epoch?);
        } else if let Some(found) = ChangeRecord::of(&record) {
            self.changes.push(found?);
            self.indexes.push(index);
        } else {
            self.others.push((index, record));
        }
        Ok(())
    }

    /// Returns the object's key according to the first record that has one.
    fn key(&self) -> Option<&Key> {
        let changes = self.changes.iter().filter_map(|found| found.birth.as_ref());
        self.epochs.iter().map(|epoch| &epoch.birth).chain(changes).map(|birth| &birth.key).next()
    }
}

impl Store {
    /// Opens a store from the records of all durable batches, or creates an empty one if there are none. Order matters
    /// only for `Forgotten` records, which cancel the records before them.
    ///
    /// The first batch carries a new revision ceiling. Changes made before that batch is durable are published with it.
    pub fn open(config: Config, records: impl IntoIterator<Item = Vec<u8>>, now: Now) -> (Self, OpenReport) {
        Self::open_with(config, SecretKeys::default(), false, records, now)
    }

    /// Like [`Store::open`], but with the keys for Secrets. A worker's store never completes a deletion itself; it
    /// waits for a trusted member's tombstone.
    pub fn open_with(
        mut config: Config,
        keys: SecretKeys,
        is_worker: bool,
        records: impl IntoIterator<Item = Vec<u8>>,
        now: Now,
    ) -> (Self, OpenReport) {
        let mut report = OpenReport::default();
        let (mut by_object, mut unknown_records) = (Grouped::default(), Vec::new());
        let (mut ceiling, mut ceiling_record) = (0, None);
        let (mut tombstones, mut batches_found) = (Tombstones::default(), GcState::default());
        let mut manifests = Manifests::default();
        for (index, raw) in records.into_iter().enumerate() {
            report.records += 1;
            let raw: Arc<[u8]> = raw.into();
            let parsed = Record::read(Arc::clone(&raw)).map_err(|e| {
                if matches!(e, RecordError::Version(_) | RecordError::Kind(_)) {
                    unknown_records.push(raw);
                }
                e.to_string()
            });
            if let Ok(record) = &parsed
                && record.author == config.node
            {
                // Never reuse the number of an earlier run, even if the clock went backwards.
                config.incarnation = config.incarnation.max(record.incarnation.saturating_add(1));
            }
            let within = |record: Record| bounds::within(&record).map(|()| record);
            let parsed = parsed.and_then(within).map(|record| match &record.body {
                Body::Ceiling { ceiling: found } => {
                    if *found > ceiling {
                        ceiling = *found;
                        ceiling_record = Some(Arc::clone(&record.raw));
                    }
                }
                Body::Tombstone { uid, birth, displaced } => {
                    if tombstones.wants(*uid, &record.raw) {
                        let (birth, displaced) = (birth.clone(), *displaced);
                        tombstones.insert(*uid, Tombstone { birth, displaced, record: Arc::clone(&record.raw) });
                    }
                }
                Body::Sealed { number, uids } => {
                    batches_found.insert(*number, uids.clone(), Arc::clone(&record.raw));
                }
                Body::Manifest { .. } => {
                    manifests.insert(&record);
                }
                Body::Acked { number, watermark } => {
                    if record.author == config.node {
                        batches_found.restore_ack(*number, watermark, &record.raw);
                    }
                }
                Body::Forgotten { uids, batches } => {
                    for uid in uids {
                        by_object.records.remove(uid);
                        tombstones.forget(*uid);
                    }
                    batches_found.remove(batches);
                }
                // Events are not persisted, so this node never writes these.
                Body::Event { .. } => {}
                _ => by_object.add(index, record),
            });
            if let Err(reason) = parsed {
                report.refused.push(Refusal { index, reason });
            }
        }
        let tag = config.tag;
        let mut store = Self::empty(config, now, Revisions::new(tag, ceiling, ceiling_record));
        (store.keys, store.is_worker) = (keys, is_worker);
        store.unknown_records = unknown_records;
        store.batches = batches_found;
        store.manifests = manifests;
        report.tombstones = tombstones.count();
        tombstones.recount_incarnations(std::iter::empty());
        tombstones.iter().for_each(|(uid, tombstone)| store.snapshot.set_gone(uid, tombstone.displaced));
        store.tombstones = tombstones;
        for (uid, records) in by_object.records {
            if !store.tombstones.has(uid) {
                let loaded = ObjectRecords::parse(uid, records, &mut report);
                store.open_object(uid, loaded, &mut report);
            }
        }
        report.objects = store.objects.len();
        report.refused.order_by_key(|refusal| refusal.index);
        store.publish_loaded();
        store.rebuild_index();
        // The WAL may still contain records that were collected after its last rewrite.
        store.collect();
        if !report.refused.is_empty() {
            store.mark_records_lost();
        }
        (store, report)
    }

    /// Records that some records were lost on disk, so an object missing from the snapshot may still exist.
    pub fn mark_records_lost(&mut self) {
        self.snapshot.set_lost(true);
        self.retract_ack();
    }

    /// Sets whether the snapshot is complete. Pass `false` while other members may hold records that this node lacks.
    pub fn set_complete(&mut self, complete: bool) {
        self.snapshot.set_complete(complete);
    }

    /// Records that the lost records were recovered or are known to be unrecoverable.
    pub fn clear_records_lost(&mut self) {
        self.snapshot.set_lost(false);
    }

    fn open_object(&mut self, uid: Uid, loaded: ObjectRecords, report: &mut OpenReport) {
        let name = loaded.key().map(ToString::to_string);
        let mut refuse = |index: usize, reason: &str| {
            let reason = format!("object {}: {reason}", name.as_ref().unwrap_or(&uid.to_string()));
            report.refused.push(Refusal { index, reason });
        };
        let indexes: Vec<usize> =
            loaded.indexes.iter().copied().chain(loaded.others.iter().map(|other| other.0)).collect();
        let mut assembled = assemble(uid, loaded.epochs, &loaded.changes);
        let Some(birth) = assembled.birth.take() else {
            indexes.into_iter().for_each(|index| refuse(index, "its first change is missing"));
            return;
        };
        for (at, cause) in &assembled.unplaced {
            let found = &loaded.changes[*at];
            match cause {
                // The change is obsolete, but the WAL has not been rewritten since.
                ImageError::TooLate => {}
                ImageError::Missing if found.base < assembled.epoch.as_ref().map(|epoch| epoch.name) => {
                    // A late change that was already waiting before the restart.
                    assembled.former.push(Packed::from(&found.record));
                    if let Ok(record) = Record::read(Arc::clone(&found.record)) {
                        self.waiting.push(uid, record);
                    }
                }
                ImageError::Missing => refuse(loaded.indexes[*at], "a change that it depends on is missing or invalid"),
                ImageError::Unreadable => refuse(loaded.indexes[*at], "it has an unreadable operation"),
            }
        }
        let shape = Shape { kind: birth.key.kind, list_keys: self.list_keys };
        let intent = match &assembled.sole {
            Some(leaves) => inflate(shape, leaves),
            None => materialize(shape, &birth.key, &assembled.document).intent,
        };
        let mut parts = Parts::new(birth, &Value::Object(Map::new()));
        parts.intent = to_json(&intent).into();
        parts.spec_changes = assembled.spec_changes;
        let mut object = Object::new(parts);
        object.epoch = assembled.epoch;
        object.changes = assembled.changes;
        object.former = assembled.former;
        for (_, record) in &loaded.others {
            self.open_other(&mut object, record);
        }
        self.packer.pack_loaded(&mut object);
        object.published = Some(object.working.clone());
        let birth = Arc::clone(&object.working.birth);
        self.register_birth(uid, &birth);
        self.objects.insert(uid, object);
        let parts = self.objects[&uid].working.clone();
        self.reallocate(uid, &birth.key, Some(&parts));
    }

    fn open_other(&mut self, object: &mut Object, record: &Record) {
        let parts = &mut object.working;
        match &record.body {
            Body::Register { slot, stamp, value, .. } => {
                let stamp = Stamp { major: stamp.0, minor: stamp.1, author: record.author };
                let packed = self.packer.pack_register(parts.birth.key.kind, &record.raw);
                let register = Register::signed(stamp, packed, value.clone());
                if *slot == Slot::Observation {
                    if register.wins_over(object.observed.get(&record.author)) {
                        object.observed.insert(record.author, register);
                    }
                } else if register.wins_over(parts.registers.get(slot)) {
                    Arc::make_mut(&mut parts.registers).insert(*slot, register);
                }
            }
            Body::ClientStatus { time, fields, .. } => {
                self.clock.observe(*time, self.now.wall);
                merge_client_status(parts, record, *time, fields);
            }
            Body::Mark { mark, .. } => {
                merge_mark(parts, mark);
                object.add_mark(mark.clone(), Arc::clone(&record.raw));
            }
            _ => {}
        }
    }

    /// Publishes the loaded objects in key order, and completes deletions that a crash interrupted.
    fn publish_loaded(&mut self) {
        let keys: Vec<_> = self.names.all().cloned().collect();
        for key in keys {
            if let Some((uid, value)) = self.visible(&key) {
                self.note_hidden(&key, uid);
                let Some(value) = self.decrypt_visible(&key, uid, value) else { continue };
                let revision = self.revisions.next_loaded();
                self.publish_value(&key, revision, value);
            }
        }
        let finished = self.objects.iter().filter(|(_, object)| self.is_finished(&object.working));
        let finished: Vec<(Uid, bool, Key)> = finished
            .map(|(uid, object)| {
                let held = object.working.mark.as_ref().is_some_and(|mark| !mark.finalizers.is_empty());
                (*uid, held, object.working.birth.key.clone())
            })
            .collect();
        for (uid, held, key) in finished {
            if held { self.mark_unresolved(&key) } else { self.finish_deletion(uid) }
        }
    }
}
