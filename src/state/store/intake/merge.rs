//! The CRDT merge: applies a peer's record to the local state.
//!
//! Each kind of record has its own rule. A change is added to the object's document once its dependencies are present.
//! A register keeps the value with the highest stamp. Deletion marks combine into the strictest one, and a tombstone
//! overrides everything else. Each rule is commutative and idempotent, so records may arrive in any order and any
//! number of times with the same result on every node.
//!
//! Merging never fences old terms: the highest stamp wins, whichever leader the node currently knows. Signatures are
//! checked before a record gets here ([`Verified`]), and `trust` decides whether its author is a member.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::{NodeId, Uid};
use skein_base::time::Now;
use skein_object::Key;

use crate::store::conflicts::materialize;
use crate::store::document::DocumentError;
use crate::store::epoch::{ChangeRecord, Placement};
use crate::store::parts::{Birth, ClientField, DeletionMark, Object, Parts, Register, Slot, Stamp, to_json};
use crate::store::record::{Body, Record, Verified, bounds};
use crate::store::state::Store;
use crate::store::tombstones::Tombstone;
use crate::store::view::PublishAction;

use super::rename::RenameOutcome;

/// The outcome of merging a peer's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// The record was new. It will be persisted and then published.
    New,
    /// The record adds nothing to the local state.
    Known,
    /// The record depends on one that has not arrived. The caller should request this object's records.
    Waiting {
        /// The object.
        uid: Uid,
    },
}

/// The reason a peer's record was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    /// The change does not apply to the object's document.
    #[error("object {uid}: {source}")]
    Document {
        /// The object.
        uid: Uid,
        /// The cause.
        source: DocumentError,
    },
    /// The change's dependencies are no longer known, because it arrived after the retained GC watermarks.
    #[error("object {uid}: a change by {author} arrived too late")]
    TooLate {
        /// The object.
        uid: Uid,
        /// The author of the change.
        author: NodeId,
    },
    /// An epoch decision does not match the history of the previous epoch.
    #[error("object {uid}: epoch {number} does not match the previous epoch")]
    Epoch {
        /// The object.
        uid: Uid,
        /// The epoch's number.
        number: u64,
    },
    /// The record holds an invalid Event.
    #[error("{key}: {reason}")]
    Event {
        /// The Event.
        key: Key,
        /// The reason the Event is invalid.
        reason: String,
    },
    /// The record exceeds a limit or cannot be parsed.
    #[error("{0}")]
    Bounds(String),
    /// The record gives the object a different name than it has.
    #[error("object {uid} is {known}, not {given}")]
    Name {
        /// The object.
        uid: Uid,
        /// The object's current key.
        known: Key,
        /// The key in the record.
        given: Key,
    },
}

impl Store {
    /// Merges a peer's record.
    ///
    /// # Errors
    /// [`MergeError`] if the record is invalid. The record is then quarantined and nothing else changes.
    pub fn merge(&mut self, now: Now, record: Verified) -> Result<Merged, MergeError> {
        self.advance(now);
        if self.is_refused(record.id()) {
            return Ok(Merged::Known);
        }
        let record = record.into_record();
        if self.commit_if_prepared(&record) {
            return Ok(Merged::New);
        }
        let uid = record.body.uid();
        let merged = self.apply_or_refuse(&record);
        if record.author == self.record_writer.node
            && matches!(record.body, Body::Change { .. })
            && merged != Ok(Merged::Known)
            && record.incarnation >= self.record_writer.incarnation
        {
            tracing::warn!(
                "received an unknown record from this node's current run; the machine may have been restored from \
                 a snapshot while running"
            );
            self.start_new_run(record.incarnation);
        }
        let merged = merged?;
        if let (Merged::New, Some(uid)) = (merged, uid) {
            self.retry(uid);
        }
        Ok(merged)
    }

    /// Switches to a new run (incarnation) unless `found` is older than the current one.
    ///
    /// This is needed when another writer may use this node's sequence numbers, as after a running machine is restored
    /// from a snapshot. It is also needed when one of this node's own changes is waiting, because later changes will
    /// not depend on it.
    pub(in crate::store) fn start_new_run(&mut self, found: u64) {
        if found < self.record_writer.incarnation {
            return;
        }
        let time = u64::try_from(self.now.wall.millis()).unwrap_or(0);
        self.begin_run(time.max(found.saturating_add(1)));
    }

    /// Retries the waiting records of an object until no more can be merged.
    pub(in crate::store) fn retry(&mut self, uid: Uid) {
        loop {
            let mut progressed = false;
            for record in self.waiting.take(uid) {
                progressed |= self.apply_or_refuse(&record) == Ok(Merged::New);
            }
            if !progressed {
                return;
            }
        }
    }

    pub(in crate::store) fn apply_or_refuse(&mut self, record: &Record) -> Result<Merged, MergeError> {
        let within = bounds::within(record).map_err(MergeError::Bounds);
        within.and_then(|()| self.apply_record(record.clone())).map_err(|error| self.refused(record, error))
    }

    fn apply_record(&mut self, record: Record) -> Result<Merged, MergeError> {
        if let Body::Event { .. } = &record.body {
            return self.merge_ephemeral(&record);
        }
        if let Body::Sealed { number, uids } = &record.body {
            return Ok(self.merge_batch(*number, uids, &record.raw));
        }
        if let Body::Manifest { .. } = &record.body {
            return Ok(self.merge_manifest(&record));
        }
        let Some(uid) = record.body.uid() else { return Ok(Merged::Known) };
        if self.batches.is_collected(uid) {
            return Ok(Merged::Known);
        }
        if let Body::Tombstone { birth, displaced, .. } = &record.body {
            return Ok(self.merge_tombstone(uid, birth.clone(), *displaced, &record.raw));
        }
        if self.tombstones.has(uid) {
            // A tombstone overrides every change.
            return Ok(Merged::Known);
        }
        match &record.body {
            Body::Epoch { .. } => self.merge_epoch(&record),
            Body::Change { birth, .. } if birth.is_some() || self.objects.contains_key(&uid) => {
                self.merge_change(uid, record)
            }
            _ if !self.objects.contains_key(&uid) => {
                self.waiting.push(uid, record);
                Ok(Merged::Waiting { uid })
            }
            _ => Ok(if self.merge_register(uid, &record) { Merged::New } else { Merged::Known }),
        }
    }

    fn merge_change(&mut self, uid: Uid, record: Record) -> Result<Merged, MergeError> {
        let refused = |source| MergeError::Document { uid, source };
        let Some(found) = ChangeRecord::of_peer(&record) else { return Ok(Merged::Known) };
        let found = found.map_err(refused)?;
        let birth = found.birth.clone();
        if birth.is_none() && found.chunk.parents().next().is_none() {
            return Err(MergeError::Bounds("a first change without creation metadata".into()));
        }
        if found.chunk.parents().any(|parent| self.quarantine.has_change(uid, parent)) {
            return Err(refused(DocumentError::Refused("it depends on a refused change".into())));
        }
        if self.has_change(uid, &found) {
            return Ok(Merged::Known);
        }
        if let (Some(birth), Some(object)) = (&birth, self.objects.get(&uid))
            && birth.key != object.working.birth.key
        {
            let (known, given) = (object.working.birth.key.clone(), birth.key.clone());
            match self.try_rename(uid, &found, birth) {
                RenameOutcome::Refused => return Err(MergeError::Name { uid, known, given }),
                RenameOutcome::Waiting => {
                    self.waiting.push(uid, record);
                    return Ok(Merged::Waiting { uid });
                }
                RenameOutcome::Renamed => {}
            }
        }
        let image = match self.placement_of(uid, &found)? {
            Placement::Known => return Ok(Merged::Known),
            Placement::Waiting => {
                self.waiting.push(uid, record);
                return Ok(Merged::Waiting { uid });
            }
            Placement::Duplicate => {
                self.store_duplicate(uid, record);
                return Ok(Merged::New);
            }
            Placement::Current => None,
            Placement::Late(image) => Some(*image),
        };
        let (document, merged) = self.merged_document(uid, &found, image.as_ref()).map_err(refused)?;
        let is_new = !self.objects.contains_key(&uid);
        if let (Some(birth), true) = (&birth, is_new) {
            let parts = Parts::new(birth.clone(), &Value::Object(serde_json::Map::new()));
            self.objects.insert(uid, Object::new(parts));
            self.register_birth(uid, birth);
        }
        let Some(object) = self.objects.get(&uid) else { return Ok(Merged::Known) };
        let mut after = object.working.clone();
        if let Some(birth) = birth {
            after.birth = Arc::new(earlier_birth(&after.birth, birth));
        }
        let (shape, key) = (self.shape(&after.birth.key), after.birth.key.clone());
        let repaired = materialize(shape, &key, &merged);
        if let Some(document) = document.filter(|_| merged.is_forked()) {
            let before = materialize(shape, &key, &document);
            self.note_losses(&key, uid, (&document, &before), (&merged, &repaired));
        }
        after.intent = to_json(&repaired.intent).into();
        after.spec_changes += u64::from(found.spec);
        if !is_new {
            self.documents.put(uid, merged);
        }
        self.reallocate(uid, &after.birth.key.clone(), Some(&after));
        if let Some(object) = self.objects.get_mut(&uid) {
            object.add_change(found.to_stored(image.as_ref()));
        }
        if let Some(image) = image {
            self.epochs.add_image(found.serial, image);
        }
        self.save(record.raw);
        self.commit_merged(uid, after, true);
        Ok(Merged::New)
    }

    /// Queues an object's merged parts for publication, and deletes the object if nothing blocks its deletion any more.
    pub(in crate::store) fn commit_merged(&mut self, uid: Uid, after: Parts, outdates_version: bool) {
        let key = after.birth.key.clone();
        let Some(object) = self.objects.get_mut(&uid) else { return };
        object.pending += u32::from(outdates_version);
        object.working = after.clone();
        let finished = self.is_finished(&after);
        let held = after.mark.as_ref().is_some_and(|mark| !mark.finalizers.is_empty());
        self.queue_publish_detached(&key, PublishAction::Parts { uid, parts: Box::new(after), outdates_version });
        if finished && held {
            // The finalizers may have been removed, or may not have arrived yet. The leader decides after syncing with
            // all members.
            self.mark_unresolved(&key);
        } else if finished {
            self.finish_deletion(uid);
        }
    }

    /// Writes the tombstone of an object whose deletion is no longer blocked. Does nothing on a worker.
    pub(in crate::store) fn finish_deletion(&mut self, uid: Uid) {
        let Some(object) = self.objects.get(&uid).filter(|_| !self.is_worker) else { return };
        let mut plan = self.plan_for(object.working.birth.key.clone(), uid, object);
        plan.delete();
        self.perform_detached(plan);
    }

    fn merge_tombstone(&mut self, uid: Uid, birth: Birth, displaced: bool, raw: &Arc<[u8]>) -> Merged {
        if !self.tombstones.wants(uid, raw) {
            return Merged::Known;
        }
        self.tombstones.note_incarnation(&birth);
        self.mark_namespace_unresolved(&birth.key, uid);
        let before = self.tombstones.insert(uid, Tombstone { birth, displaced, record: Arc::clone(raw) });
        self.held.remove_all(before.iter().map(|tombstone| &tombstone.record));
        if !self.objects.contains_key(&uid) {
            self.snapshot.set_gone(uid, displaced);
            self.queue_orphans(uid);
        }
        self.waiting.take(uid);
        self.save(Arc::clone(raw));
        if let (None, Some(object)) = (before, self.objects.get(&uid)) {
            let mut after = object.working.clone();
            let key = after.birth.key.clone();
            after.gone = true;
            self.reallocate(uid, &key, None);
            self.documents.take(uid);
            self.forget_observation(uid);
            if let Some(object) = self.objects.get_mut(&uid) {
                object.working.gone = true;
                object.pending += 1;
            }
            self.queue_publish_detached(
                &key,
                PublishAction::Parts { uid, parts: Box::new(after), outdates_version: true },
            );
        }
        Merged::New
    }

    /// Merges a register, client status or deletion mark. Returns whether the state changed.
    fn merge_register(&mut self, uid: Uid, record: &Record) -> bool {
        let Some(object) = self.objects.get(&uid) else { return false };
        let mut after = object.working.clone();
        match &record.body {
            Body::Register { slot, stamp, value, .. } => {
                let stamp = Stamp { major: stamp.0, minor: stamp.1, author: record.author };
                let packed = self.packer.pack_register(after.birth.key.kind, &record.raw);
                let register = Register::signed(stamp, packed, value.clone());
                if *slot == Slot::Observation {
                    return self.merge_observation(uid, register, &record.raw);
                }
                if !register.wins_over(after.registers.get(slot)) {
                    return false;
                }
                Arc::make_mut(&mut after.registers).insert(*slot, register);
            }
            Body::ClientStatus { time, fields, .. } => {
                self.clock.observe(*time, self.now.wall);
                self.note_lost_status(uid, &after, *time, fields);
                if !merge_client_status(&mut after, record, *time, fields) {
                    return false;
                }
            }
            Body::Mark { mark, .. } => {
                if !self.add_mark(uid, mark.clone(), &record.raw) {
                    return false;
                }
                merge_mark(&mut after, mark);
            }
            _ => return false,
        }
        let outdates_version = matches!(record.body, Body::Mark { .. });
        self.save(Arc::clone(&record.raw));
        self.commit_merged(uid, after, outdates_version);
        true
    }

    fn merge_observation(&mut self, uid: Uid, register: Register, record: &Arc<[u8]>) -> bool {
        let Some(object) = self.objects.get_mut(&uid) else { return false };
        let author = register.stamp.author;
        if !register.wins_over(object.observed.get(&author)) {
            return false;
        }
        // No caller waits for an observation, so it goes into the next batch without making it urgent.
        let before = object.observed.insert(author, register);
        self.outbox.save_lazily(Arc::clone(record));
        before.iter().for_each(|register| self.unindex_register(register));
        self.index_record(uid, record);
        let Some(object) = self.objects.get(&uid) else { return false };
        let published = object.published.as_ref().map(|published| published.birth.key.clone());
        if author == self.record_writer.node {
            self.forget_observation(uid);
        }
        if let Some(key) = published {
            self.publish_or_queue(&key);
        }
        true
    }
}

impl Body {
    /// Returns the uid of the durable object that the record belongs to.
    pub fn uid(&self) -> Option<Uid> {
        match self {
            Self::Change { uid, .. }
            | Self::Epoch { uid, .. }
            | Self::Register { uid, .. }
            | Self::ClientStatus { uid, .. }
            | Self::Mark { uid, .. }
            | Self::Tombstone { uid, .. } => Some(*uid),
            Self::Ceiling { .. }
            | Self::Sealed { .. }
            | Self::Manifest { .. }
            | Self::Acked { .. }
            | Self::Forgotten { .. }
            | Self::Event { .. }
            | Self::Unreadable { .. } => None,
        }
    }

    /// Returns the parse error of an unreadable body.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Unreadable { reason } => Some(reason),
            _ => None,
        }
    }
}

/// Merges client status field by field. Returns whether any field changed.
pub(in crate::store) fn merge_client_status(
    after: &mut Parts,
    record: &Record,
    time: u64,
    fields: &[(String, Option<Arc<[u8]>>)],
) -> bool {
    let stamp = Stamp { major: time, minor: 0, author: record.author };
    let mut new = false;
    for (part, value) in fields {
        let field = ClientField { stamp, value: value.clone(), record: Some(Arc::clone(&record.raw)) };
        if field.wins_over(after.client_status.get(part)) {
            Arc::make_mut(&mut after.client_status).insert(part.clone(), field);
            new = true;
        }
    }
    new
}

/// Merges `mark` into the object's deletion mark.
pub(in crate::store) fn merge_mark(after: &mut Parts, mark: &DeletionMark) {
    let merged = after.mark.as_ref().map_or_else(|| mark.clone(), |known| known.merge(mark));
    after.mark = Some(Arc::new(merged));
}

/// Returns the winner of two births of one uid: the earlier one.
pub(in crate::store) fn earlier_birth(one: &Birth, other: Birth) -> Birth {
    let rank = |b: &Birth| (b.created, b.incarnation, b.origin, b.namespace);
    if rank(&other) < rank(one) { other } else { one.clone() }
}
