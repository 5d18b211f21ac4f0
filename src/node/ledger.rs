//! The write context shared by all parts of a node: the replicated store and the outputs of the current iteration.
//!
//! A part borrows the ledger for one call. With it, the part can commit a change, record an Event and send a message
//! without touching any other part.

use std::collections::BTreeMap;

use skein_base::ids::{NodeId, PersistId, RequestId, Revision, Term};
use skein_base::time::Now;
use skein_base::transport::Lane;
use skein_object::Key;
use skein_state::store::{Author, Change, Committed, Receipt, Rejected, Store, Ticket};

use super::Effect;
use super::guard::ForwardedWrites;
use super::leader::Work;
use super::message::Message;
use super::notes::Recorder;
use super::sleep::Sleep;

/// The store, the callers that wait for its changes, and the pending outputs.
pub(super) struct Ledger {
    pub store: Store,
    pub out: Outbox,
    pub sleep: Sleep,
    /// This node's name in the cluster.
    pub name: String,
    /// The newest known term. Stamps this node's decisions while it is the leader.
    pub term: Term,
    /// The caretaker round, which stamps this node's decisions as caretaker. 0 while it is not one.
    pub round: u64,
    pub recorder: Recorder,
    /// On a worker: the writes forwarded to the leader.
    pub forwarded_writes: Option<ForwardedWrites>,
    /// The callers that wait for a change to become visible.
    waiting: BTreeMap<Ticket, Waiter>,
    /// The last revision published in a snapshot.
    published: Revision,
    /// The last batch of records handed to the disk.
    pub taken: PersistId,
    /// The last durable batch.
    pub durable: PersistId,
}

/// A caller that waits for a change to become visible.
pub(super) enum Waiter {
    Request(RequestId),
    Work(Work),
    Binding,
    Nobody,
}

impl Ledger {
    pub fn new(store: Store, name: String, term: Term, is_worker: bool) -> Self {
        Self {
            store,
            out: Outbox::default(),
            sleep: Sleep::default(),
            name,
            term,
            round: 0,
            recorder: Recorder::default(),
            forwarded_writes: is_worker.then(ForwardedWrites::default),
            waiting: BTreeMap::new(),
            published: Revision(0),
            taken: PersistId::default(),
            durable: PersistId::default(),
        }
    }

    /// Commits a change without a waiter. Not for Leases, which are stored in quorum registers.
    ///
    /// # Errors
    /// If the store rejects the change.
    pub fn write(&mut self, now: Now, author: Author, change: Change) -> Result<(), Rejected> {
        self.commit(now, author, None, change, Waiter::Nobody).map(drop)
    }

    /// Commits a change to the store, on behalf of `user` if there is one. Returns the waiter and its result if the
    /// change is visible at once. Otherwise [`Ledger::take_waiter`] returns the waiter later.
    ///
    /// # Errors
    /// If the store rejects the change.
    pub fn commit(
        &mut self,
        now: Now,
        author: Author,
        user: Option<String>,
        change: Change,
        waiter: Waiter,
    ) -> Result<Option<(Waiter, Committed)>, Rejected> {
        self.sleep.wake();
        if let Some(forwarded_writes) =
            self.forwarded_writes.as_mut().filter(|_| !ForwardedWrites::is_own(author, &change))
        {
            return forwarded_writes.add(now.mono, self.store.snapshot(), change, waiter).map(|()| None);
        }
        let term = if author == Author::Caretaker { Term(self.round) } else { self.term };
        let receipt = self.store.commit_for(now, author, user, term, change)?;
        Ok(self.wait_for(receipt, waiter))
    }

    /// Returns the waiter and its result if the change of `receipt` is visible. Otherwise keeps the waiter until it is.
    pub fn wait_for(&mut self, receipt: Receipt, waiter: Waiter) -> Option<(Waiter, Committed)> {
        match receipt {
            Receipt::Pending(ticket) => {
                self.waiting.insert(ticket, waiter);
                None
            }
            Receipt::Unchanged(committed) | Receipt::Published(committed) => Some((waiter, committed)),
        }
    }

    /// Returns the waiter of a change that has become visible.
    pub fn take_waiter(&mut self, ticket: Ticket) -> Option<Waiter> {
        self.waiting.remove(&ticket)
    }

    /// Fails all client requests that wait for the disk. Their writes may still take effect.
    pub fn fail_waiting_requests(&mut self, why: &str) {
        for waiter in self.waiting.values_mut() {
            if let Waiter::Request(id) = waiter {
                self.out.answer(*id, Err(Rejected::Unavailable { message: why.to_owned() }));
                *waiter = Waiter::Nobody;
            }
        }
    }

    /// Takes the next batch for the disk, if there is one.
    pub fn take_batch(&mut self) -> Option<Effect> {
        let batch = self.store.take_batch()?;
        self.taken = batch.id;
        Some(Effect::Persist { id: batch.id, records: batch.records, urgent: batch.urgent })
    }

    /// Forces the snapshot to be published even though its revision is unchanged.
    pub fn force_publish(&mut self) {
        self.published = Revision(0);
    }

    /// Returns the effect that publishes the snapshot, unless it is already published.
    pub fn take_publish_effect(&mut self) -> Option<Effect> {
        let view = self.store.snapshot();
        (view.revision() != self.published).then(|| {
            self.published = view.revision();
            Effect::Publish(view.clone())
        })
    }

    /// Sets whether a Lease is withheld from clients. The snapshot is published again, although its revision stays.
    pub fn set_outdated(&mut self, key: &Key, is_outdated: bool) {
        self.store.set_outdated(key, is_outdated);
        self.force_publish();
    }
}

/// The outputs of one iteration, in order.
#[derive(Default)]
pub(super) struct Outbox {
    /// Responses to send after the next snapshot is published.
    answers: Vec<(RequestId, Result<Committed, Rejected>)>,
    effects: Vec<Effect>,
    frames: BTreeMap<(NodeId, Lane), Vec<Message>>,
}

impl Outbox {
    /// Queues a response to an API client, sent after the snapshot that contains its write.
    pub fn answer(&mut self, id: RequestId, result: Result<Committed, Rejected>) {
        self.answers.push((id, result));
    }

    /// Queues an effect.
    pub fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Queues a message for a member, sent at the end of this iteration.
    pub fn send(&mut self, to: NodeId, message: Message) {
        self.frames.entry((to, message.lane())).or_default().push(message);
    }

    /// Like [`Outbox::send`], but on the bulk lane: for an election message that
    /// [`is_large`](skein_consensus::election::Message::is_large).
    pub fn send_bulk(&mut self, to: NodeId, message: Message) {
        self.frames.entry((to, Lane::Bulk)).or_default().push(message);
    }

    /// Takes all outputs: the responses, the effects, then one frame per member and lane.
    pub fn take(&mut self) -> impl Iterator<Item = Effect> + use<> {
        let Self { answers, effects, frames } = std::mem::take(self);
        let answers = answers.into_iter().map(|(id, result)| Effect::Answer { id, result });
        let frames = frames.into_iter().map(|((to, lane), messages)| Effect::Send { to, lane, messages });
        answers.chain(effects).chain(frames)
    }
}
