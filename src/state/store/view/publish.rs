//! Publishes changes to the snapshot, each with its own revision. A write is published once its batch is durable, and
//! everything else immediately.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::{PersistId, Revision, Uid};
use skein_object::{Key, json, kinds};

use crate::store::change::Committed;
use crate::store::parts::{Form, Parts, observation, render};
use crate::store::record::Draft;
use crate::store::state::{Batch, Receipt, Store, Ticket, entry_of};

use super::entry::Entry;
use super::publish_queue::{Publication, PublishAction};

impl Store {
    /// Takes the records added since the last call, or returns `None` if there is nothing to write. The caller must
    /// persist batches in order.
    pub fn take_batch(&mut self) -> Option<Batch> {
        let wanted = self.revisions.wanted(self.now.wall, 2 * self.publish_queue.count() as u64);
        let ceiling = wanted.map(|ceiling| {
            let record = self.record_writer.write(Draft::Ceiling(ceiling));
            self.revisions.ceiling_submitted(self.outbox.next(), ceiling, Arc::clone(&record));
            record
        });
        let observations = self.news.take_unwritten();
        let observations = observations.into_iter().filter_map(|uid| self.signed_observation(uid)).collect();
        self.outbox.take(ceiling, observations)
    }

    /// Marks all batches up to `id` as durable, publishes their changes, and returns the responses that were waiting
    /// for them.
    pub fn persisted(&mut self, id: PersistId) -> Vec<(Ticket, Committed)> {
        self.revisions.persisted(id);
        let saved = self.outbox.persisted(id);
        self.batches.persisted(id);
        let mut responses = Vec::new();
        while let Some(publication) = self.publish_queue.pop(id) {
            let response = self.run_publication(&publication);
            responses.extend(publication.ticket.zip(response));
        }
        self.index_saved(&saved);
        responses
    }

    /// Executes a queued publication. Returns the response for its ticket, which exists whatever happened to the
    /// object.
    fn run_publication(&mut self, publication: &Publication) -> Option<Committed> {
        let last = self.snapshot.get(&publication.key).cloned();
        let gone = |entry| Committed { entry, removed: true };
        match &publication.action {
            PublishAction::Parts { uid, parts, outdates_version } => {
                let hidden = parts.gone.then(|| self.committed(&publication.key, *uid)).flatten();
                self.apply_durable(*uid, parts, *outdates_version);
                self.publish(&publication.key);
                publication.ticket?;
                let published =
                    hidden.map(|hidden| gone(hidden.entry)).or_else(|| self.committed(&publication.key, *uid));
                published.or_else(|| {
                    let value =
                        self.reachability.project(&publication.key, self.decrypted(parts, render(*uid, parts, None)));
                    let entry = last.filter(|last| last.uid == *uid);
                    Some(gone(entry.unwrap_or_else(|| entry_of(&publication.key, self.snapshot.revision(), value))))
                })
            }
            PublishAction::Current { uid, last: before } => {
                self.publish(&publication.key);
                let last = last.filter(|last| last.uid == *uid).or_else(|| before.clone());
                self.committed(&publication.key, *uid).or_else(|| last.map(gone))
            }
            PublishAction::Ephemeral(before) => {
                self.publish(&publication.key);
                let published = self.snapshot.get(&publication.key).cloned();
                let published = published.map(|entry| Committed { entry, removed: false });
                published.or_else(|| Some(gone(last.unwrap_or_else(|| Arc::clone(before)))))
            }
            PublishAction::Respond(committed) => Some(committed.clone()),
            PublishAction::Refresh => {
                self.publish(&publication.key);
                None
            }
        }
    }

    /// Makes newly durable parts the object's published state.
    fn apply_durable(&mut self, uid: Uid, parts: &Parts, outdates_version: bool) {
        if parts.gone {
            self.unindex_object(uid);
        }
        let Some(object) = self.objects.get_mut(&uid) else { return };
        object.pending -= u32::from(outdates_version);
        if !parts.gone {
            let before = object.published.replace(parts.clone());
            self.packer.pack_published(object, before.as_ref().map(|before| &before.intent));
            match before {
                Some(before) => self.unindex_replaced(&before, parts),
                None => self.index_object(uid),
            }
            return;
        }
        self.objects.remove(&uid);
        self.snapshot.set_gone(uid, self.tombstones.get(uid).is_some_and(|tombstone| tombstone.displaced));
        let key = &parts.birth.key;
        self.remove_name(key, uid);
        if self.snapshot.get(key).is_none_or(|entry| entry.uid != uid) {
            self.queue_orphans(uid);
        }
    }

    /// Queues a change for publication once it is durable.
    pub(in crate::store) fn queue_publish(&mut self, key: &Key, publish_action: PublishAction) -> Ticket {
        self.publish_queue.push(self.outbox.last(), key, publish_action)
    }

    /// Queues a merged record for publication once it is durable, without a waiting caller.
    pub(in crate::store) fn queue_publish_detached(&mut self, key: &Key, publish_action: PublishAction) {
        self.publish_queue.push_detached(self.outbox.last(), key, publish_action);
    }

    /// Defers the response until all pending writes are durable.
    pub(in crate::store) fn respond_when_durable(&mut self, key: &Key, uid: Uid) -> Receipt {
        let last = self.committed(key, uid).map(|committed| committed.entry);
        Receipt::Pending(self.queue_publish(key, PublishAction::Current { uid, last }))
    }

    /// Defers the response for an ephemeral object until revisions are available again.
    pub(super) fn defer_ephemeral(&mut self, key: &Key, fallback: Arc<Entry>) -> Receipt {
        Receipt::Pending(self.queue_publish(key, PublishAction::Ephemeral(fallback)))
    }

    /// Publishes the current state of `key`: immediately if revisions are available, otherwise with the next batch.
    pub(in crate::store) fn publish_or_queue(&mut self, key: &Key) {
        if self.revisions.has(2) {
            self.publish(key);
        } else {
            self.queue_publish_detached(key, PublishAction::Refresh);
        }
    }

    /// Updates the snapshot to the current state of `key`. Uses up to two revisions.
    pub(in crate::store) fn publish(&mut self, key: &Key) {
        let old = self.snapshot.get(key).cloned();
        let visible = self.visible(key);
        if let Some((uid, _)) = &visible {
            self.note_hidden(key, *uid);
        }
        let Some((uid, value)) = visible else {
            self.snapshot.set_undecryptable(key, false);
            if old.is_some() {
                let revision = self.revisions.next(self.now.wall);
                self.snapshot.publish(key, None, revision);
            }
            return;
        };
        let Some(value) = self.decrypt_visible(key, uid, value) else {
            // Keep the last published state, unless it belongs to a different object or the key was revoked.
            if old.is_some_and(|old| old.uid != uid || self.is_revoked(key)) {
                let revision = self.revisions.next(self.now.wall);
                self.snapshot.publish(key, None, revision);
            }
            return;
        };
        if let Some(old) = old {
            if old.uid == uid {
                return self.publish_update(&old, value);
            }
            let revision = self.revisions.next(self.now.wall);
            self.snapshot.publish(key, None, revision);
        }
        let revision = self.revisions.next(self.now.wall);
        self.publish_value(key, revision, value);
    }

    /// Publishes `value` in place of `old`, unless they are equal.
    fn publish_update(&mut self, old: &Entry, mut value: Value) {
        value["metadata"]["resourceVersion"] = old.revision.to_string().into();
        let json = json::write(&value);
        if json.len() == old.json.len() && json == *old.json.get() {
            return;
        }
        let revision = self.revisions.next(self.now.wall);
        match replace_revision(json, old.revision, revision) {
            Some(json) => self.publish_entry(&old.key, Entry::with_json(old.key.clone(), revision, &value, json)),
            None => self.publish_value(&old.key, revision, value),
        }
    }

    /// Publishes `value` as the object at `key`.
    pub(in crate::store) fn publish_value(&mut self, key: &Key, revision: Revision, mut value: Value) {
        value["metadata"]["resourceVersion"] = revision.to_string().into();
        self.publish_entry(key, Entry::of(key.clone(), revision, &value));
    }

    fn publish_entry(&mut self, key: &Key, mut entry: Entry) {
        if let Some(object) = self.objects.get(&entry.uid) {
            let micros = object.working.birth.created.0.rem_euclid(1_000_000);
            entry.created_micros = u32::try_from(micros).unwrap_or_default();
        }
        self.packer.pack(key.kind, Form::Served, &mut entry.json);
        let revision = entry.revision;
        let find_key = || self.names.shared(key).or_else(|| self.ephemerals.shared(key)).cloned();
        self.snapshot.publish_sharing(key, find_key, Some(Arc::new(entry)), revision);
    }

    /// Decrypts the visible object at `key`, and records in the snapshot whether that failed.
    pub(in crate::store) fn decrypt_visible(&mut self, key: &Key, uid: Uid, value: Value) -> Option<Value> {
        // An Event may have the uid of a Secret, and must not be decrypted with that Secret's key.
        let parts = self.objects.get(&uid).and_then(|object| object.published.as_ref());
        let Some(parts) = parts.filter(|parts| parts.birth.key == *key) else { return Some(value) };
        let decrypted = self.try_decrypt(parts, value);
        self.snapshot.set_undecryptable(key, decrypted.is_none());
        decrypted
    }

    /// Records which objects the visible one at `key` hides.
    pub(in crate::store) fn note_hidden(&mut self, key: &Key, visible: Uid) {
        if *key.kind == kinds::EVENT {
            return;
        }
        self.snapshot.set_displaced(visible, false);
        for uid in self.names.of(key).filter(|uid| *uid != visible) {
            let published = self.objects.get(&uid).is_some_and(|object| object.published.is_some());
            self.snapshot.set_displaced(uid, published);
        }
    }

    /// Returns the object to publish at `key`. In order of precedence: a quorum object, the oldest durable object, an
    /// ephemeral object, a projection.
    pub(in crate::store) fn visible(&self, key: &Key) -> Option<(Uid, Value)> {
        if let Some(decided) = self.decided.get(key) {
            let value: Value = serde_json::from_slice(decided).ok()?;
            let uid = value["metadata"]["uid"].as_str()?.parse().ok()?;
            return Some((uid, value));
        }
        let durable = self.names.of(key).filter_map(|uid| {
            let object = self.objects.get(&uid)?;
            let published = object.published.as_ref()?;
            Some(((published.birth.created, uid), published, object))
        });
        if let Some(((_, uid), published, object)) = durable.min_by_key(|(seniority, ..)| *seniority) {
            let value = self.projections.overrides.apply(uid, render(uid, published, observation(object)));
            return Some((uid, self.reachability.project(key, value)));
        }
        if let Some(found) = self.ephemerals.get(key) {
            return Some(found);
        }
        self.projections.get(key)
    }
}

/// Replaces the `resourceVersion` of a serialized object. Returns `None` if another field looks the same.
fn replace_revision(json: Vec<u8>, old: Revision, new: Revision) -> Option<Vec<u8>> {
    let field = |revision: Revision| format!(r#""resourceVersion":"{revision}""#);
    let (json, old) = (String::from_utf8(json).ok()?, field(old));
    let (before, after) = json.split_once(&old)?;
    (!after.contains(&old)).then(|| [before, &field(new), after].concat().into_bytes())
}
