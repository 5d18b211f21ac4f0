//! Prepared writes: planned and signed on this node, but stored only once the leader has decided them.
//!
//! A record cannot be taken back once a store holds it. A prepared one is therefore kept aside, and is then merged like
//! a peer's, or dropped. Meanwhile its object is *reserved*: a run's changes to one object must form a chain, so this
//! run writes no other.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::{Revision, Term, Uid};
use skein_base::time::Now;
use skein_object::{Key, kinds};

use crate::store::class::{self, Class};
use crate::store::document::{Actor, Leaves, ranked};
use crate::store::epoch::Serial;
use crate::store::intake::Merged;
use crate::store::parts::{Parts, decided_time, observation, render};
use crate::store::record::{Attribution, Draft, Record};
use crate::store::state::{Receipt, Store, entry_of};
use crate::store::view::PublishAction;

use super::author::Author;
use super::plan::{Plan, Planned, Write};
use super::proposal::{Proposal, beside_history, version};
use super::request::{Change, Committed, Rejected};

/// The prepared writes, and the receipts of those that were committed.
#[derive(Debug, Default)]
pub(in crate::store) struct PreparedWrites {
    open: BTreeMap<Key, Prepared>,
    receipts: Vec<(Key, Option<Receipt>)>,
}

#[derive(Debug)]
struct Prepared {
    uid: Uid,
    records: Vec<Arc<[u8]>>,
    run: u64,
    /// The object's state and revision before the write.
    before: Option<Parts>,
    revision: Revision,
    after: Parts,
    overrides: Vec<Value>,
}

impl Store {
    /// Returns whether a client's change concerns an object that is made of records, and so can be prepared.
    pub fn can_prepare(&self, change: &Change) -> bool {
        self.renewal(change).is_none()
            && !self.edits_projection(Author::Client, change)
            && class::of_object(change.key(), None) != Class::Ephemeral
    }

    /// Returns whether a client's write to `key` has to wait for a prepared one. Services wait for each other, since a
    /// prepared one has not claimed its address and ports yet.
    pub fn is_reserved(&self, key: &Key) -> bool {
        let is_service = |key: &Key| *key.kind == kinds::SERVICE;
        self.prepared.open.contains_key(key) || is_service(key) && self.prepared.open.keys().any(is_service)
    }

    /// Plans and signs a client's change, and reserves its object until [`Store::commit_prepared`],
    /// [`Store::discard_prepared`] or [`Store::abandon_prepared`].
    ///
    /// # Errors
    /// Same as [`Store::commit`].
    pub fn prepare(
        &mut self,
        now: Now,
        user: Option<String>,
        term: Term,
        change: Change,
    ) -> Result<Proposal, Rejected> {
        self.advance(now);
        if self.is_reserved(change.key()) {
            return Err(Rejected::Stale { key: change.key().clone() });
        }
        let (overrides, fresh) = (self.hidden_conditions(&change), self.uid_for(&change));
        let plan = match self.plan(Author::Client, term, fresh, change)? {
            Planned::Same(key, uid) => self.plan_for(key, uid, &self.objects[&uid]),
            Planned::Do(plan) => *plan,
        };
        self.check_history(&plan)?;
        let attribution = Attribution { at: Some(now.wall), author: Some(Author::Client), user, node: None };
        self.record_writer.set_attribution(attribution);
        let records = self.sign(&plan);
        let Plan { key, uid, after, .. } = plan;
        let object = self.object(uid);
        // The client has not seen a peer's status that still waits for the disk.
        let expected = object.map(|object| version(object, object.published.as_ref().unwrap_or(&object.working)));
        let before = object.map(|object| object.working.clone());
        let revision = self.snapshot.get(&key).map_or(self.snapshot.revision(), |entry| entry.revision);
        let name = Uid::derived(&[key.kind.group, key.kind.plural, &key.namespace, &key.name].map(str::as_bytes));
        let key_id = self.keys.current.as_ref().filter(|_| *key.kind == kinds::SECRET).cloned();
        let proposal = Proposal { uid, name, expected, records: records.clone(), key_id };
        let run = self.record_writer.incarnation;
        self.prepared.open.insert(key, Prepared { uid, records, run, before, revision, after, overrides });
        Ok(proposal)
    }

    fn sign(&mut self, plan: &Plan) -> Vec<Arc<[u8]>> {
        let (uid, mut records) = (plan.uid, Vec::new());
        if plan.after.gone {
            return vec![self.record_writer.write(Draft::Tombstone(uid, &plan.after.birth))];
        }
        let fields = self.object(uid).into_iter().flat_map(|object| object.working.client_status.values());
        let time = decided_time(fields.map(|field| field.stamp.major));
        for write in &plan.writes {
            let draft = match write {
                Write::Intent { leaves, spec } => {
                    records.extend(self.sign_intent(plan, leaves, *spec));
                    None
                }
                Write::Decide(slot, stamp, value) => {
                    Some(Draft::Register(uid, *slot, (stamp.major, stamp.minor), value))
                }
                Write::ClientStatus(_, fields) => Some(Draft::ClientStatus(uid, time, fields)),
                Write::Mark => plan.after.mark.as_ref().map(|mark| Draft::Mark(uid, mark)),
                Write::Tombstone { .. } => None,
            };
            records.extend(draft.map(|draft| self.record_writer.write(draft)));
        }
        records
    }

    fn sign_intent(&mut self, plan: &Plan, leaves: &Leaves, mut spec: bool) -> Vec<Arc<[u8]>> {
        let (uid, birth) = (plan.uid, plan.is_new.then_some(&*plan.after.birth));
        let document = self.document(uid);
        // No edit is concurrent with the creation of its object.
        let rank = (!plan.is_new).then(|| ranked::next_rank(document.leaves(), self.now.wall));
        let changes = document.draft(&self.actor(), ranked::diff(document.leaves(), leaves, rank));
        if !plan.is_new {
            self.documents.put(uid, document);
        }
        let base = self.object(uid).and_then(|object| object.epoch.as_ref()).map(|epoch| epoch.name);
        let (mut records, mut previous) = (Vec::new(), None);
        for change in changes {
            let parents = previous.map_or_else(|| self.parents_of(uid, change.parents), |serial| vec![serial]);
            let (writer, spec) = (&mut self.record_writer, std::mem::take(&mut spec));
            previous = Some(Serial { author: writer.node, incarnation: writer.incarnation, seq: writer.peek_seq() });
            let draft = Draft::Change { uid, birth, spec, chunk: &change.chunk, base, parents: Some(&parents) };
            records.push(writer.write(draft));
        }
        records
    }

    /// Stores the prepared write to `key`, which the leader has decided. [`Store::take_receipts`] has the result.
    pub fn commit_prepared(&mut self, now: Now, key: &Key) {
        self.advance(now);
        let Some(Prepared { uid, records, run, before, revision, after, overrides }) = self.prepared.open.remove(key)
        else {
            return;
        };
        let state = |parts: &Parts| (parts.intent.clone(), parts.gone, beside_history(parts));
        let mut is_overtaken = before.as_ref().map(state) != self.object(uid).map(|object| state(&object.working));
        self.override_conditions(key, uid, overrides);
        let (queued, mut is_stored) = (self.publish_queue.count(), true);
        for raw in records {
            let record = Record::read(Arc::clone(&raw)).expect("a record written by this node parses");
            match self.apply_or_refuse(&record) {
                Ok(Merged::New) => self.announce(raw),
                Ok(Merged::Known) => is_overtaken = true,
                Ok(Merged::Waiting { .. }) | Err(_) => {
                    self.start_new_run(run);
                    (is_overtaken, is_stored) = (true, false);
                }
            }
        }
        // Readers see all records of one write at once.
        let ticket = self.publish_queue.take_last_state(queued, uid).map(|(parts, outdating)| {
            self.objects.entry(uid).and_modify(|object| object.pending = object.pending + 1 - outdating);
            self.queue_publish(key, PublishAction::Parts { uid, parts, outdates_version: true })
        });
        let receipt = if is_overtaken {
            ticket.into_iter().for_each(|ticket| self.publish_queue.detach(ticket));
            self.respond_with(key, uid, &after, revision)
        } else {
            ticket.map_or_else(|| self.unchanged(key, uid), Receipt::Pending)
        };
        self.prepared.receipts.push((key.clone(), is_stored.then_some(receipt)));
        self.retry(uid);
    }

    /// Answers with a state that is never published here, because another write arrived first. The client must not
    /// mistake that write for its own, and with the outdated `revision` it has to read again before its next.
    fn respond_with(&mut self, key: &Key, uid: Uid, parts: &Parts, revision: Revision) -> Receipt {
        let value = self.decrypted(parts, render(uid, parts, self.object(uid).and_then(observation)));
        let committed = Committed { entry: entry_of(key, revision, value), removed: parts.gone };
        if !self.publish_queue.has(uid) {
            return Receipt::Unchanged(committed);
        }
        Receipt::Pending(self.queue_publish(key, PublishAction::Respond(committed)))
    }

    /// Commits the prepared write that `record` belongs to, and returns whether there is one. Peers hold only decided
    /// records, and their gossip may be faster than the decision.
    pub(in crate::store) fn commit_if_prepared(&mut self, record: &Record) -> bool {
        let mut open = self.prepared.open.iter().take_while(|_| record.author == self.record_writer.node);
        let Some((key, _)) = open.find(|(_, prepared)| prepared.records.contains(&record.raw)) else { return false };
        self.commit_prepared(self.now, &key.clone());
        true
    }

    /// Takes the results of the prepared writes that were committed since the last call. A write has none if a
    /// member's removal has taken away the change that it builds on.
    pub fn take_receipts(&mut self) -> Vec<(Key, Option<Receipt>)> {
        std::mem::take(&mut self.prepared.receipts)
    }

    /// Drops a prepared write that no leader has accepted or ever will.
    pub fn discard_prepared(&mut self, key: &Key) {
        self.prepared.open.remove(key);
    }

    /// Drops a prepared write whose outcome is unknown. Its records may still come back, so their run ends here.
    pub fn abandon_prepared(&mut self, key: &Key) {
        if let Some(prepared) = self.prepared.open.remove(key) {
            self.start_new_run(prepared.run);
        }
    }

    /// Rejects a plan that would compete with a prepared write. Its author tries again, as after any conflict.
    pub(super) fn check_reserved(&self, author: Author, plan: &Plan) -> Result<(), Rejected> {
        let competes = |write: &Write| author != Author::Kubelet && !matches!(write, Write::Decide(..));
        if self.prepared.open.contains_key(&plan.key) && plan.writes.iter().any(competes) {
            return Err(Rejected::Stale { key: plan.key.clone() });
        }
        Ok(())
    }

    /// Returns the actor for a change to `uid`. The kubelet and the store's upkeep do not wait for a prepared write,
    /// and start a new run instead.
    pub(super) fn actor_for(&mut self, uid: Uid) -> Actor {
        if let Some(run) = self.prepared.open.values().find(|prepared| prepared.uid == uid).map(|it| it.run) {
            self.start_new_run(run);
        }
        self.actor()
    }
}
