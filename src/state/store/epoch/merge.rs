//! Merges epoch decisions, and changes written in other epochs.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Map, Value};

use skein_base::ids::{NodeId, Uid};
use skein_packed::Packed;

use crate::store::conflicts::materialize;
use crate::store::document::{Chunk, DocumentError, Leaves};
use crate::store::intake::{MergeError, Merged};
use crate::store::parts::{Object, Parts, StoredChange, to_json};
use crate::store::record::Record;
use crate::store::state::Store;

use super::assemble::assemble;
use super::base::compute_base;
use super::decision::{Coverage, Epoch, MAX_EPOCH};
use super::ids::Serial;
use super::images::{ChangeRecord, ImageError};

/// The way an incoming change fits into an object's history.
pub(in crate::store) enum Placement {
    /// The current epoch already covers the change.
    Known,
    /// A dependency has not arrived yet.
    Waiting,
    /// The document already has this change from a different record. Both records are stored.
    Duplicate,
    /// The change belongs to the current epoch and applies as it is.
    Current,
    /// The change is late and applies as this image.
    Late(Box<Chunk>),
}

impl Store {
    /// Returns whether a record is among an object's stored changes.
    pub(in crate::store) fn has_change(&self, uid: Uid, found: &ChangeRecord) -> bool {
        let written = found.chunk.hash();
        let is = |stored: &StoredChange| stored.original_hash() == written && found.record == stored.record;
        self.objects.get(&uid).is_some_and(|object| object.changes.iter().any(is))
    }

    /// Determines the placement of a change that is not stored yet.
    pub(in crate::store) fn placement_of(&mut self, uid: Uid, found: &ChangeRecord) -> Result<Placement, MergeError> {
        let Some(object) = self.objects.get(&uid) else {
            // The object is unknown, so only its first change can be applied.
            let first = found.base.is_none() && found.chunk.parents().next().is_none();
            return Ok(if first { Placement::Current } else { Placement::Waiting });
        };
        let epoch = object.epoch.clone();
        if found.base == epoch.as_ref().map(|epoch| epoch.name) {
            return Ok(place_current(object, found));
        }
        let Some(epoch) = epoch.filter(|epoch| found.base < Some(epoch.name)) else { return Ok(Placement::Waiting) };
        match epoch.coverage(found.serial) {
            Coverage::Covered => return Ok(Placement::Known),
            Coverage::TooLate => return Err(self.too_late(uid, found.serial.author)),
            Coverage::Late => {}
        }
        match self.epochs.images(uid, epoch, &object.changes).image(found) {
            Ok(image) => Ok(Placement::Late(Box::new(image))),
            Err(ImageError::Missing) => Ok(Placement::Waiting),
            Err(ImageError::TooLate) => Err(self.too_late(uid, found.serial.author)),
            Err(ImageError::Unreadable) => {
                let source = DocumentError::Unreadable("unreadable operation".into());
                Err(MergeError::Document { uid, source })
            }
        }
    }

    /// Rejects a change whose dependencies can no longer be determined, and queues a warning Event for the user.
    fn too_late(&mut self, uid: Uid, author: NodeId) -> MergeError {
        if let Some(object) = self.objects.get(&uid) {
            let message = format!(
                "a change by node {author} was dropped because it arrived long after its history was compacted; \
                 apply it again if it is still needed"
            );
            self.notices.add(&object.working.birth.key, uid, String::new(), "ChangeTooLate", message);
        }
        MergeError::TooLate { uid, author }
    }

    /// Merges an epoch decision.
    pub(in crate::store) fn merge_epoch(&mut self, record: &Record) -> Result<Merged, MergeError> {
        let Some((uid, epoch)) = Epoch::of(record) else { return Ok(Merged::Known) };
        let epoch = epoch.map_err(|source| MergeError::Document { uid, source })?;
        if let Some(object) = self.objects.get(&uid) {
            if object.working.birth.key != epoch.birth.key {
                if !self.has_better_name(uid, &epoch.birth) {
                    let (known, given) = (object.working.birth.key.clone(), epoch.birth.key);
                    return Err(MergeError::Name { uid, known, given });
                }
                self.rename(uid, &epoch.birth);
            } else if object.epoch.as_ref().is_some_and(|known| !epoch.wins_over(known)) {
                return Ok(Merged::Known);
            }
        }
        let number = epoch.name.number;
        let refused = number <= self.epochs.refused(uid);
        // The highest epoch number leaves no room for a correction, so such a decision is always accepted.
        if number < MAX_EPOCH && (refused || self.contradicts(uid, &epoch)) {
            // Nodes that cannot verify the decision adopt it. A further epoch, computed from this node's state,
            // corrects them.
            self.epochs.refuse(uid, number);
            return Err(MergeError::Epoch { uid, number });
        }
        self.adopt(uid, epoch);
        Ok(Merged::New)
    }

    /// Returns whether a decision contradicts the changes held here. Returns `false` if some covered changes are
    /// missing, because the decision cannot be verified then.
    fn contradicts(&self, uid: Uid, epoch: &Epoch) -> bool {
        let Some(object) = self.objects.get(&uid) else { return false };
        if self.covers_unwritten(epoch) {
            return true;
        }
        if object.epoch.as_ref().map(|e| e.name.hash) != epoch.decision.former {
            return false;
        }
        let held: BTreeSet<Serial> = object.changes.iter().map(StoredChange::serial).collect();
        let is_held = |serial: Serial| {
            let before = object.epoch.as_ref().is_some_and(|e| e.coverage(serial) == Coverage::Covered);
            before || held.contains(&serial)
        };
        let last = |((author, incarnation), (seq, _)): (&(NodeId, u64), &(u64, u64))| {
            is_held(Serial { author: *author, incarnation: *incarnation, seq: *seq })
        };
        if !epoch.decision.clock.runs.iter().all(last) {
            return false;
        }
        let decided: Vec<StoredChange> =
            object.changes.iter().filter(|k| epoch.coverage(k.serial()) == Coverage::Covered).cloned().collect();
        let Some(base) = compute_base(uid, epoch.name.number, object.epoch.as_deref(), &decided) else { return true };
        base.chunk != *epoch.record.slice(epoch.decision.chunk.clone())
            || base.heads != epoch.decision.heads
            || base.generation != epoch.decision.generation
    }

    /// Returns whether a decision covers records that this node has not written yet. If it were adopted, this node's
    /// future changes would be ignored as already covered.
    fn covers_unwritten(&self, epoch: &Epoch) -> bool {
        let (node, run, next) =
            (self.record_writer.node, self.record_writer.incarnation, self.record_writer.peek_seq());
        let clock = &epoch.decision.clock;
        let mut runs = clock.runs.range((node, run)..=(node, u64::MAX));
        runs.any(|((_, of), (seq, _))| *of > run || *seq >= next) || clock.ended.get(&node).is_some_and(|at| *at >= run)
    }

    /// Makes a winning decision the object's epoch, and rebases the changes that it does not cover.
    pub(super) fn adopt(&mut self, uid: Uid, epoch: Epoch) {
        if let std::collections::btree_map::Entry::Vacant(free) = self.objects.entry(uid) {
            let parts = Parts::new(epoch.birth.clone(), &Value::Object(Map::new()));
            free.insert(Object::new(parts));
            self.register_birth(uid, &epoch.birth);
        }
        // A record rejected in one epoch may be valid in the next.
        self.quarantine.forget_object(uid);
        let raw = epoch.record.shared();
        let key = epoch.birth.key.clone();
        self.rebuild(uid, vec![epoch], Vec::new());
        // Only a late change can still have this node as its author, so no loss is reported at every compaction.
        let document = self.document(uid);
        self.note_outranked(&key, uid, &Leaves::new(), &document);
        self.documents.put(uid, document);
        self.save(raw);
        self.publish_rebuilt(uid);
    }

    /// Stores an additional record for a change that the document already contains.
    pub(in crate::store) fn store_duplicate(&mut self, uid: Uid, record: Record) {
        let raw = Arc::clone(&record.raw);
        self.rebuild(uid, Vec::new(), vec![record]);
        self.save(raw);
        self.publish_rebuilt(uid);
    }

    /// Rebuilds an object from its stored records plus `epochs` and `more`.
    fn rebuild(&mut self, uid: Uid, mut epochs: Vec<Epoch>, more: Vec<Record>) {
        let Some(object) = self.objects.get(&uid) else { return };
        epochs.extend(object.epoch.as_deref().cloned());
        let raws = object.former.iter().chain(object.changes.iter().map(|stored| &stored.record)).map(Packed::shared);
        let mut records: Vec<Record> = raws.filter_map(|raw| Record::read(raw).ok()).collect();
        records.extend(more);
        epochs.extend(records.iter().filter_map(|record| Epoch::of(record)?.1.ok()));
        let found = |record: Record| Some((ChangeRecord::of(&record)?.ok()?, record));
        let (found, records): (Vec<ChangeRecord>, Vec<Record>) = records.into_iter().filter_map(found).unzip();
        let mut assembled = assemble(uid, epochs, &found);
        for (at, reason) in assembled.unplaced {
            match reason {
                ImageError::Missing | ImageError::Unreadable => {
                    // Retain the record so that it keeps waiting after a restart.
                    assembled.former.push(Packed::from(&records[at].raw));
                    self.waiting.push(uid, records[at].clone());
                    if records[at].author == self.record_writer.node {
                        // Later changes won't depend on this one, but a vector clock needs each run's changes to form a
                        // chain.
                        self.start_new_run(records[at].incarnation);
                    }
                }
                ImageError::TooLate => {
                    self.too_late(uid, records[at].author);
                }
            }
        }
        self.unindex_object(uid);
        let Some(object) = self.objects.get_mut(&uid) else { return };
        if let Some(replaced) = std::mem::replace(&mut object.epoch, assembled.epoch) {
            // A decision is indexed before it is durable, and `unindex_object` finds only durable records.
            self.held.remove(&replaced.record.get());
        }
        object.changes = assembled.changes;
        object.former = assembled.former;
        if let Some(birth) = assembled.birth {
            object.working.birth = Arc::new(birth);
        }
        object.working.spec_changes = assembled.spec_changes;
        self.packer.pack_epochs(object);
        self.pack_saved_changes(uid);
        self.index_object(uid);
        self.epochs.forget_images();
        self.documents.take(uid);
        if assembled.sole.is_none() {
            self.documents.put(uid, assembled.document);
        }
    }

    /// Queues the rebuilt object for publication.
    fn publish_rebuilt(&mut self, uid: Uid) {
        let document = self.document(uid);
        let Some(object) = self.objects.get(&uid) else { return };
        let mut after = object.working.clone();
        let key = after.birth.key.clone();
        let intent = to_json(&materialize(self.shape(&key), &key, &document).intent);
        self.documents.put(uid, document);
        let changes_intent = intent != after.intent;
        after.intent = intent.into();
        self.reallocate(uid, &key, Some(&after));
        self.commit_merged(uid, after, changes_intent);
    }
}

/// Determines the placement of a change from the current epoch. The record's list of parents must be accurate, because
/// rebasing relies on it if the change turns out to be late.
fn place_current(object: &Object, found: &ChangeRecord) -> Placement {
    let written = found.chunk.hash();
    if object.changes.iter().any(|stored| stored.hash == written) {
        return Placement::Duplicate;
    }
    let mut expected: BTreeSet<Serial> = BTreeSet::new();
    for parent in found.chunk.parents() {
        let records: Vec<Serial> =
            object.changes.iter().filter(|stored| stored.hash == parent).map(StoredChange::serial).collect();
        match object.epoch.as_ref().filter(|epoch| epoch.begins_with(parent)) {
            Some(epoch) => expected.extend(&epoch.decision.heads),
            None if records.is_empty() => return Placement::Waiting,
            None => {}
        }
        let is_listed = |serial: &Serial| found.parents.as_ref().is_none_or(|parents| parents.contains(serial));
        if !records.is_empty() && !records.iter().any(is_listed) {
            return Placement::Waiting;
        }
        expected.extend(records);
    }
    let is_accurate = found.parents.iter().flatten().all(|parent| expected.contains(parent));
    if is_accurate { Placement::Current } else { Placement::Waiting }
}
