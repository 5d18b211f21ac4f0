//! What all parts of a node write to: the replicated state, and what one turn has for the world.
//!
//! A part is lent the ledger for one call. So it can make a change, tell users something and say something to a member, and
//! still touches no other part.

use std::collections::BTreeMap;

use skein_base::ids::{NodeId, PersistId, RequestId, Revision, Term};
use skein_base::time::Now;
use skein_base::transport::Lane;
use skein_state::store::{Author, Change, Committed, Receipt, Rejected, Store, Ticket};

use super::Effect;
use super::guard::Petitions;
use super::message::Message;
use super::notes::Recorder;
use super::office::Work;

/// The state, who waits for it to change, and what goes out.
pub(super) struct Ledger {
    pub store: Store,
    pub out: Outbox,
    /// This node's name in the cluster.
    pub name: String,
    /// The newest term this node knows: stamps what it decides while it leads.
    pub term: Term,
    /// The same of what it decides as caretaker: the round of its office, 0 while it is none.
    pub round: u64,
    pub recorder: Recorder,
    /// Of a worker: what it has asked the leader to write.
    pub petitions: Option<Petitions>,
    /// Who waits for a change to be shown.
    waiting: BTreeMap<Ticket, Waiter>,
    /// Up to where the world has seen the store's changes.
    published: Revision,
    /// The last batch of records that the disk was given.
    pub taken: PersistId,
    /// The last that is durable.
    pub durable: PersistId,
}

/// Who waits for a change to be shown.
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
            name,
            term,
            round: 0,
            recorder: Recorder::default(),
            petitions: is_worker.then(Petitions::default),
            waiting: BTreeMap::new(),
            published: Revision(0),
            taken: PersistId::default(),
            durable: PersistId::default(),
        }
    }

    /// Makes a change for which nobody waits. Not of what is decided by a majority of voters: a Lease.
    ///
    /// # Errors
    /// Why the store refuses it.
    pub fn write(&mut self, now: Now, author: Author, change: Change) -> Result<(), Rejected> {
        self.commit(now, author, None, change, Waiter::Nobody).map(drop)
    }

    /// Makes a change to an object that the store decides on, in the name of a `user` if one asked for it. Returns the
    /// waiter and what to tell it if that is shown already; else [`Ledger::shown`] does, once it is.
    ///
    /// # Errors
    /// Why the store refuses it.
    pub fn commit(
        &mut self,
        now: Now,
        author: Author,
        user: Option<String>,
        change: Change,
        waiter: Waiter,
    ) -> Result<Option<(Waiter, Committed)>, Rejected> {
        if let Some(petitions) = self.petitions.as_mut().filter(|_| !Petitions::is_own(author, &change)) {
            return petitions.add(now.mono, self.store.snapshot(), change, waiter).map(|()| None);
        }
        let term = if author == Author::Caretaker { Term(self.round) } else { self.term };
        match self.store.commit_for(now, author, user, term, change)? {
            Receipt::Pending(ticket) => {
                self.waiting.insert(ticket, waiter);
                Ok(None)
            }
            Receipt::Unchanged(committed) | Receipt::Shown(committed) => Ok(Some((waiter, committed))),
        }
    }

    /// A change is shown: returns who waited for it.
    pub fn shown(&mut self, ticket: Ticket) -> Option<Waiter> {
        self.waiting.remove(&ticket)
    }

    /// Refuses all clients that wait for the disk. What they asked for may take effect all the same.
    pub fn refuse_who_waits(&mut self, why: &str) {
        for waiter in self.waiting.values_mut() {
            if let Waiter::Request(id) = waiter {
                self.out.answer(*id, Err(Rejected::Unavailable { message: why.to_owned() }));
                *waiter = Waiter::Nobody;
            }
        }
    }

    /// Returns what the disk is to be given, if there is anything.
    pub fn batch(&mut self) -> Option<Effect> {
        let batch = self.store.take_batch()?;
        self.taken = batch.id;
        Some(Effect::Persist { id: batch.id, records: batch.records, urgent: batch.urgent })
    }

    /// Has the view published although its revision is the same.
    pub fn publish_again(&mut self) {
        self.published = Revision(0);
    }

    /// Returns the view if the world has not seen it yet.
    pub fn publication(&mut self) -> Option<Effect> {
        let view = self.store.snapshot();
        (view.revision() != self.published).then(|| {
            self.published = view.revision();
            Effect::Publish(view.clone())
        })
    }
}

/// What one turn has for the world, in order.
#[derive(Default)]
pub(super) struct Outbox {
    /// Ready to go out after the next publication.
    answers: Vec<(RequestId, Result<Committed, Rejected>)>,
    effects: Vec<Effect>,
    frames: BTreeMap<(NodeId, Lane), Vec<Message>>,
}

impl Outbox {
    /// Answers an API client, once what it is told of is published.
    pub fn answer(&mut self, id: RequestId, result: Result<Committed, Rejected>) {
        self.answers.push((id, result));
    }

    /// Has something done.
    pub fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Says something to a member at the end of this turn.
    pub fn say(&mut self, to: NodeId, message: Message) {
        self.frames.entry((to, message.lane())).or_default().push(message);
    }

    /// Like [`Outbox::say`], but on the bulk lane: for an election message that [`is_large`](skein_consensus::election::Message::is_large).
    pub fn say_in_bulk(&mut self, to: NodeId, message: Message) {
        self.frames.entry((to, Lane::Bulk)).or_default().push(message);
    }

    /// Takes all of it: answers, effects, then a frame a member and lane.
    pub fn take(&mut self) -> impl Iterator<Item = Effect> + use<> {
        let Self { answers, effects, frames } = std::mem::take(self);
        let answers = answers.into_iter().map(|(id, result)| Effect::Answer { id, result });
        let frames = frames.into_iter().map(|((to, lane), messages)| Effect::Send { to, lane, messages });
        answers.chain(effects).chain(frames)
    }
}
