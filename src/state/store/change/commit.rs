//! Commits local changes: plans them ([`super::plan`]), writes their records, and publishes them once durable.

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_base::ids::{Term, Uid};
use skein_base::time::Now;
use skein_object::kinds;

use crate::store::class::{self, Class};
use crate::store::conflicts::materialize;
use crate::store::document::{Chunk, Document, Hash, Leaves, LocalChange, MAX_PARENTS, ranked};
use crate::store::epoch::Serial;
use crate::store::parts::{
    Birth, DeletionMark, Object, Register, Slot, Stamp, StoredChange, observation, render, to_json,
};
use crate::store::record::{Attribution, Body, Draft, Record};
use crate::store::state::{Receipt, Store, entry_of};
use crate::store::tombstones::Tombstone;
use crate::store::view::{Entry, PublishAction, with_conditions};

use super::author::Author;
use super::plan::{Plan, Planned, Write};
use super::request::{Change, Committed, Rejected};

impl Store {
    /// Commits a change. `term` is the leader's term, which stamps decisions.
    ///
    /// # Errors
    /// Returns [`Rejected`] and leaves the store unchanged if the change is not allowed.
    pub fn commit(&mut self, now: Now, author: Author, term: Term, change: Change) -> Result<Receipt, Rejected> {
        self.commit_for(now, author, None, term, change)
    }

    /// Commits a change on behalf of the API `user`, whose name is recorded in the object's history.
    ///
    /// # Errors
    /// Same as [`Store::commit`].
    pub fn commit_for(
        &mut self,
        now: Now,
        author: Author,
        user: Option<String>,
        term: Term,
        change: Change,
    ) -> Result<Receipt, Rejected> {
        self.advance(now);
        let overrides = if user.is_some() { self.hidden_conditions(&change) } else { Vec::new() };
        self.record_writer.set_attribution(Attribution { at: Some(now.wall), author: Some(author), user, node: None });
        if let Some((key, when)) = self.renewal(&change) {
            return self.renew(key, when).map(Receipt::Published);
        }
        if self.edits_projection(author, &change) {
            return self.edit_projection(change).map(Receipt::Published);
        }
        let fresh = self.uid_for(&change);
        if class::of_object(change.key(), None) == Class::Ephemeral {
            return self.commit_ephemeral(fresh, change);
        }
        let planned = self.plan(author, term, fresh, change)?;
        match &planned {
            Planned::Same(key, uid) => self.override_conditions(key, *uid, overrides),
            Planned::Do(plan) => {
                self.check_reserved(author, plan)?;
                self.check_history(plan)?;
                self.override_conditions(&plan.key, plan.uid, overrides);
            }
        }
        match planned {
            Planned::Same(key, uid) => Ok(self.unchanged(&key, uid)),
            Planned::Do(plan) => Ok(self.perform_for(*plan, author == Author::Client)),
        }
    }

    /// Returns the uid for the object that `change` may create.
    pub(super) fn uid_for(&mut self, change: &Change) -> Uid {
        match change {
            Change::Create { object, .. } => self.fresh_uid(object),
            Change::Update { key, .. } if self.is_replaceable_projection(key) => self.random_uid(),
            _ => Uid([0; 16]),
        }
    }

    /// Returns the result that [`Store::commit`] would have, without modifying the store.
    ///
    /// # Errors
    /// Same as [`Store::commit`].
    pub fn dry_run(&self, now: Now, author: Author, term: Term, change: Change) -> Result<Committed, Rejected> {
        if let Some((key, when)) = self.renewal(&change) {
            return self.try_renewal(key, when);
        }
        if self.edits_projection(author, &change) {
            return self.try_projection_edit(change);
        }
        let at = now.wall.0.to_be_bytes();
        let fresh = Uid::derived(&[b"dry run", change.key().to_string().as_bytes(), &at]);
        if class::of_object(change.key(), None) == Class::Ephemeral {
            return self.dry_run_ephemeral(fresh, change);
        }
        let overrides = if author == Author::Client { self.hidden_conditions(&change) } else { Vec::new() };
        let mut committed = match self.plan(author, term, fresh, change)? {
            Planned::Same(key, uid) => self.committed(&key, uid).ok_or(Rejected::NotFound { key })?,
            Planned::Do(plan) => self.preview(*plan),
        };
        if !overrides.is_empty() {
            let entry = &committed.entry;
            committed.entry = entry_of(&entry.key, entry.revision, with_conditions(entry.value(), &overrides));
        }
        Ok(committed)
    }

    fn preview(&self, plan: Plan) -> Committed {
        let old = self.snapshot.get(&plan.key).filter(|entry| entry.uid == plan.uid);
        if let (true, Some(old)) = (plan.after.gone, old) {
            return Committed { entry: Arc::clone(old), removed: true };
        }
        let node = self.record_writer.node;
        let draft_observation =
            plan.observed.map(|value| Register::draft(Stamp { major: 0, minor: 0, author: node }, value));
        let seen = self.object(plan.uid).and_then(observation);
        let value = render(plan.uid, &plan.after, draft_observation.as_ref().or(seen));
        let value = self.reachability.project(&plan.key, self.decrypted(&plan.after, value));
        let entry = match old {
            Some(old) => entry_of(&plan.key, old.revision, value),
            // An object that was never created has no resourceVersion.
            None => Arc::new(Entry::of(plan.key, self.snapshot.revision(), &value)),
        };
        Committed { entry, removed: plan.after.gone }
    }

    pub(super) fn unchanged(&mut self, key: &skein_object::Key, uid: Uid) -> Receipt {
        let is_pending = self.publish_queue.has(uid);
        match self.committed(key, uid) {
            Some(committed) if !is_pending => Receipt::Unchanged(committed),
            // The matching state is not durable yet, so the response must wait for it.
            _ => self.respond_when_durable(key, uid),
        }
    }

    /// Rejects a plan whose change would have to name more concurrent changes than a record may.
    pub(in crate::store) fn check_history(&mut self, plan: &Plan) -> Result<(), Rejected> {
        // An epoch's base is one more change.
        let is_short = |changes: usize| changes + 1 < MAX_PARENTS;
        if plan.after.gone || self.objects.get(&plan.uid).is_none_or(|object| is_short(object.changes.len())) {
            return Ok(());
        }
        for write in &plan.writes {
            let Write::Intent { leaves, .. } = write else { continue };
            let document = self.document(plan.uid);
            let can_write = document.can_write(leaves);
            self.documents.put(plan.uid, document);
            if !can_write {
                let message = "has too many concurrent edits to merge: delete it and create it again".into();
                let (key, value) = (plan.key.clone(), plan.key.name.to_string());
                return Err(Rejected::Invalid { key, field: "metadata".into(), value, message });
            }
        }
        Ok(())
    }

    pub(super) fn perform(&mut self, plan: Plan) -> Receipt {
        self.perform_for(plan, false)
    }

    /// Executes a plan. Every write of a client uses up the published version. A controller's status does not, or a
    /// busy controller would starve the clients on a slow disk.
    fn perform_for(&mut self, plan: Plan, is_client: bool) -> Receipt {
        let Plan { key, uid, is_new, mut after, observed, writes } = plan;
        if is_new {
            self.objects.insert(uid, Object::new(after.clone()));
            self.register_birth(uid, &after.birth.clone());
        }
        self.reallocate(uid, &key, Some(&after));
        let outdates_version = writes.iter().any(|write| {
            is_client
                || !matches!(write, Write::Decide(Slot::Status | Slot::CaretakerStatus, ..) | Write::ClientStatus(..))
        });
        let durable = !writes.is_empty();
        for write in writes {
            self.write(uid, is_new, &mut after, write);
        }
        let object = self.objects.get_mut(&uid).expect("the planned object exists");
        object.working = after.clone();
        object.pending += u32::from(outdates_version);
        if let Some(value) = observed {
            self.observe(uid, value);
        }
        if durable {
            Receipt::Pending(
                self.queue_publish(&key, PublishAction::Parts { uid, parts: Box::new(after), outdates_version }),
            )
        } else {
            self.publish_now(&key, uid)
        }
    }

    fn publish_now(&mut self, key: &skein_object::Key, uid: Uid) -> Receipt {
        let is_published = self.objects.get(&uid).is_some_and(|object| object.published.is_some());
        if !is_published || !self.revisions.has(2) {
            return self.respond_when_durable(key, uid);
        }
        self.publish(key);
        let committed = self.committed(key, uid).expect("the object exists");
        Receipt::Published(committed)
    }

    /// Executes a plan without a waiting caller.
    pub(in crate::store) fn perform_detached(&mut self, plan: Plan) {
        if let Receipt::Pending(ticket) = self.perform(plan) {
            self.publish_queue.detach(ticket);
        }
    }

    /// Commits a change without a waiting caller.
    pub(in crate::store) fn commit_detached(
        &mut self,
        author: Author,
        term: Term,
        change: Change,
    ) -> Result<(), Rejected> {
        if let Receipt::Pending(ticket) = self.commit(self.now, author, term, change)? {
            self.publish_queue.detach(ticket);
        }
        Ok(())
    }

    /// Writes an empty change. A history needs at least one change before it can be compacted.
    pub(in crate::store) fn write_empty(&mut self, uid: Uid) {
        let mut document = self.document(uid);
        let written = document.write_empty(&self.actor_for(uid));
        self.store_written(uid, None, false, written);
        self.documents.put(uid, document);
    }

    /// Registers an object's name and incarnation.
    pub(in crate::store) fn register_birth(&mut self, uid: Uid, birth: &Birth) {
        let shared = self.names.add(&birth.key, uid);
        if shared || birth.namespace.is_some_and(|namespace| self.tombstones.has(namespace)) {
            self.mark_unresolved(&birth.key);
        }
        self.tombstones.note_incarnation(birth);
    }

    /// Updates the ClusterIP and NodePort table for a Service whose state is about to become `after`.
    pub(in crate::store) fn reallocate(
        &mut self,
        uid: Uid,
        key: &skein_object::Key,
        after: Option<&crate::store::parts::Parts>,
    ) {
        if *key.kind != kinds::SERVICE {
            return;
        }
        if let Some(object) = self.objects.get(&uid) {
            self.allocations.release(uid, &object.working.intent());
        }
        if let Some(after) = after.filter(|after| !after.gone)
            && self.allocations.claim(uid, &after.intent())
        {
            self.unresolved.touch(self.now.mono);
        }
    }

    fn write(&mut self, uid: Uid, is_new: bool, after: &mut crate::store::parts::Parts, write: Write) {
        match write {
            Write::Intent { leaves, spec } => {
                let birth = is_new.then(|| Arc::clone(&after.birth));
                self.write_intent(uid, birth.as_deref(), &leaves, spec);
            }
            Write::Decide(slot, stamp, value) => {
                let record = self.record_writer.write(Draft::Register(uid, slot, (stamp.major, stamp.minor), &value));
                let at = value_range(&record);
                let packed = self.packer.pack_register(after.birth.key.kind, &record);
                Arc::make_mut(&mut after.registers).insert(slot, Register::signed(stamp, packed, at));
                self.save_and_announce(record);
            }
            Write::ClientStatus(stamp, fields) => {
                self.clock.advance(stamp.major);
                let record = self.record_writer.write(Draft::ClientStatus(uid, stamp.major, &fields));
                let client_status = Arc::make_mut(&mut after.client_status);
                for (part, _) in fields {
                    if let Some(client_status) = client_status.get_mut(&part) {
                        client_status.record = Some(Arc::clone(&record));
                    }
                }
                self.save_and_announce(record);
            }
            Write::Mark => {
                let Some(mark) = &after.mark else { return };
                let record = self.record_writer.write(Draft::Mark(uid, mark));
                self.add_mark(uid, DeletionMark::clone(mark), &record);
                self.save_and_announce(record);
            }
            Write::Tombstone { displaced } => {
                let birth = Birth::clone(&after.birth);
                let draft = if displaced { Draft::Displaced(uid, &birth) } else { Draft::Tombstone(uid, &birth) };
                let record = self.record_writer.write(draft);
                self.mark_namespace_unresolved(&birth.key, uid);
                self.tombstones.insert(uid, Tombstone { birth, displaced, record: Arc::clone(&record) });
                self.documents.take(uid);
                self.forget_observation(uid);
                self.save_and_announce(record);
            }
        }
    }

    fn write_intent(&mut self, uid: Uid, birth: Option<&Birth>, leaves: &Leaves, mut spec: bool) {
        let mut document = self.document(uid);
        let delta = ranked::diff(document.leaves(), leaves, None);
        // An empty change creates an object without fields, or joins a fork that already has the desired state.
        if !delta.is_empty() || birth.is_some() || document.is_forked() {
            // A new object within the user limits always fits into one change.
            for written in document.write_all(&self.actor_for(uid), delta) {
                self.store_written(uid, birth, std::mem::take(&mut spec), written);
            }
        }
        // Most objects are never edited, so don't cache the document of a new one.
        if birth.is_none() {
            self.documents.put(uid, document);
        }
    }

    /// Joins a forked history with an empty change that depends on all heads, provided that the object stays the same.
    /// Returns whether the change was written.
    ///
    /// Only a joined history can be compacted, and late changes fork it until the next write.
    pub fn join(&mut self, uid: Uid) -> bool {
        let Some(parts) = self.objects.get(&uid).map(|object| object.working.clone()).filter(|parts| !parts.gone)
        else {
            return false;
        };
        let (mut document, key) = (self.document(uid), &parts.birth.key);
        if !document.is_forked() || !document.can_write(&ranked::resolve(document.leaves())) {
            return false;
        }
        let written = document.write_empty(&self.actor_for(uid));
        // Merge repairs apply only while the document is forked, so joining could undo them.
        let is_unchanged = to_json(&materialize(self.shape(key), key, &document).intent) == parts.intent;
        if is_unchanged {
            self.store_written(uid, None, false, written);
            self.documents.put(uid, document);
        }
        is_unchanged
    }

    fn store_written(&mut self, uid: Uid, birth: Option<&Birth>, spec: bool, written: LocalChange) {
        let LocalChange { chunk, hash, parents } = written;
        let parents = self.parents_of(uid, parents);
        let base = self.objects.get(&uid).and_then(|object| object.epoch.as_ref()).map(|epoch| epoch.name);
        let draft = Draft::Change { uid, birth, spec, chunk: &chunk, base, parents: Some(&parents) };
        let record = self.record_writer.write(draft);
        let stored =
            StoredChange { hash, chunk: value_range(&record), record: Arc::clone(&record).into(), spec, image: None };
        self.objects.get_mut(&uid).expect("the document's object exists").add_change(stored);
        self.save_and_announce(record);
    }

    /// Lists the records that a local change depends on.
    ///
    /// A dependency on the start of an epoch is replaced by the epoch's heads, but only by those that this node held. A
    /// faulty decision can name a record that was never written, and new changes must not wait for it.
    pub(super) fn parents_of(&self, uid: Uid, hashes: Vec<Hash>) -> Vec<Serial> {
        let Some(object) = self.objects.get(&uid) else { return Vec::new() };
        let mut parents = BTreeSet::new();
        for hash in hashes {
            match &object.epoch {
                Some(epoch) if epoch.begins_with(hash) => {
                    let held: BTreeSet<Serial> = object.former.iter().filter_map(serial_of).collect();
                    parents.extend(epoch.decision.heads.iter().filter(|head| held.contains(head)));
                }
                _ => {
                    parents.extend(object.changes.iter().rfind(|stored| stored.hash == hash).map(StoredChange::serial));
                }
            }
        }
        parents.into_iter().collect()
    }

    /// Takes an object's document from the cache, or loads it from its changes.
    pub(in crate::store) fn document(&mut self, uid: Uid) -> Document {
        self.documents.take(uid).unwrap_or_else(|| {
            let Some(object) = self.objects.get(&uid) else { return Document::default() };
            let birth = object.epoch.iter().flat_map(|epoch| epoch.chunks());
            let read = |stored: &StoredChange| Chunk::read(&stored.in_document()).ok();
            Document::of(&birth.chain(object.changes.iter().filter_map(read)).collect::<Vec<_>>())
        })
    }
}

fn serial_of(raw: &skein_packed::Packed) -> Option<Serial> {
    Record::read(raw.shared()).ok().map(|record| Serial::of(&record))
}

/// Returns the byte range of the chunk or value in a record written by this node.
fn value_range(record: &Arc<[u8]>) -> std::ops::Range<usize> {
    match Record::read(Arc::clone(record)).map(|record| record.body) {
        Ok(Body::Change { chunk: at, .. } | Body::Register { value: at, .. }) => at,
        _ => unreachable!("a freshly written record parses"),
    }
}
