//! What is to be shown once it is durable, and who waits for that.

use std::collections::VecDeque;
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};
use skein_object::Key;

use crate::store::parts::Parts;
use crate::store::state::Ticket;

use super::snapshot::Entry;

/// Something to show once a batch is durable.
#[derive(Debug)]
pub struct Step {
    batch: PersistId,
    /// Where.
    pub key: Key,
    /// What.
    pub what: What,
    /// Who waits for it.
    pub ticket: Option<Ticket>,
}

/// What to show.
#[derive(Debug)]
pub enum What {
    /// An object as it was after a change.
    Parts {
        /// The object.
        uid: Uid,
        /// How it was.
        parts: Box<Parts>,
        /// Whether it was asked something, so that its revision is stale meanwhile.
        asks: bool,
    },
    /// An object as it is by then.
    Look {
        /// The object.
        uid: Uid,
        /// How it was last, should it be taken away meanwhile.
        last: Option<Arc<Entry>>,
    },
    /// Whatever is there by then; the entry is how it was last.
    Passing(Arc<Entry>),
    /// Whatever is there by then; nobody waits for it.
    Reveal,
}

impl Step {
    fn is_about(&self, uid: Uid) -> bool {
        matches!(&self.what, What::Parts { uid: u, .. } | What::Look { uid: u, .. } if *u == uid)
    }
}

/// The steps that wait for their batches, in the order in which they are taken.
#[derive(Debug, Default)]
pub(in crate::store) struct Steps {
    queue: VecDeque<Step>,
    /// How many tickets were given.
    tickets: u64,
}

impl Steps {
    /// Has something shown when a batch is durable. The ticket is answered then.
    pub fn push(&mut self, batch: PersistId, key: &Key, what: What) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.queue.push_back(Step { batch, key: key.clone(), what, ticket: Some(ticket) });
        ticket
    }

    /// Has something shown when a batch is durable. Nobody waits for it.
    pub fn push_unasked(&mut self, batch: PersistId, key: &Key, what: What) {
        self.queue.push_back(Step { batch, key: key.clone(), what, ticket: None });
    }

    /// Nobody waits for the step that came last, if that is the ticket's.
    pub fn unask(&mut self, ticket: Ticket) {
        if let Some(step) = self.queue.back_mut().filter(|step| step.ticket == Some(ticket)) {
            step.ticket = None;
        }
    }

    /// Takes the next step whose batch is durable.
    pub fn pop(&mut self, durable: PersistId) -> Option<Step> {
        self.queue.pop_front_if(|step| step.batch <= durable)
    }

    /// Returns how many wait.
    pub fn count(&self) -> usize {
        self.queue.len()
    }

    /// Lists the objects whose changes wait, once for each change.
    pub fn changed_objects(&self) -> impl Iterator<Item = Uid> {
        self.queue.iter().filter_map(|step| if let What::Parts { uid, .. } = step.what { Some(uid) } else { None })
    }

    /// Tells whether something of an object is on its way.
    pub fn has(&self, uid: Uid) -> bool {
        self.queue.iter().any(|step| step.is_about(uid))
    }

    /// An object is taken away before its steps: they look at what is there by then. `last` is how it was.
    pub fn take_away(&mut self, uid: Uid, last: Option<&Arc<Entry>>) {
        for step in self.queue.iter_mut().filter(|step| step.is_about(uid)) {
            step.what = What::Look { uid, last: last.cloned() };
        }
    }

    /// What is on its way of an object does not count any more. Who waits is answered with what is there by then.
    pub fn forget_parts(&mut self, uid: Uid) {
        for step in self.queue.iter_mut().filter(|step| step.is_about(uid)) {
            step.what = if step.ticket.is_some() { What::Look { uid, last: None } } else { What::Reveal };
        }
    }
}
