//! The queue of changes to publish once they are durable, and the tickets that wait for them.

use std::collections::VecDeque;
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};
use skein_object::Key;

use crate::store::change::Committed;
use crate::store::parts::Parts;
use crate::store::state::Ticket;

use super::entry::Entry;

/// A publication that waits for a batch to become durable.
#[derive(Debug)]
pub struct Publication {
    batch: PersistId,
    /// The key to publish.
    pub key: Key,
    /// The action to perform.
    pub action: PublishAction,
    /// The ticket of the waiting caller, if any.
    pub ticket: Option<Ticket>,
}

/// The action of a queued [`Publication`].
#[derive(Debug)]
pub enum PublishAction {
    /// Publishes an object's state after a change.
    Parts {
        /// The object.
        uid: Uid,
        /// The object's parts after the change.
        parts: Box<Parts>,
        /// Whether the change makes the published revision stale until then.
        outdates_version: bool,
    },
    /// Responds with the object's state at that time.
    Current {
        /// The object.
        uid: Uid,
        /// The object's last state, in case it is removed in the meantime.
        last: Option<Arc<Entry>>,
    },
    /// Publishes an ephemeral object. The entry is its last state, in case it is removed in the meantime.
    Ephemeral(Arc<Entry>),
    /// Publishes whatever is at the key at that time, without a response.
    Refresh,
    /// Only responds.
    Respond(Committed),
}

impl Publication {
    fn is_about(&self, uid: Uid) -> bool {
        matches!(&self.action, PublishAction::Parts { uid: u, .. } | PublishAction::Current { uid: u, .. } if *u == uid)
    }
}

/// The publications that wait for their batches, in FIFO order.
#[derive(Debug, Default)]
pub(in crate::store) struct PublishQueue {
    queue: VecDeque<Publication>,
    /// The number of tickets issued.
    tickets: u64,
}

impl PublishQueue {
    /// Queues an action until `batch` is durable, and returns the ticket that is answered then.
    pub fn push(&mut self, batch: PersistId, key: &Key, action: PublishAction) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.queue.push_back(Publication { batch, key: key.clone(), action, ticket: Some(ticket) });
        ticket
    }

    /// Queues an action until `batch` is durable, without a ticket.
    pub fn push_detached(&mut self, batch: PersistId, key: &Key, action: PublishAction) {
        self.queue.push_back(Publication { batch, key: key.clone(), action, ticket: None });
    }

    /// Removes `ticket` from the most recent publication, if it has that ticket.
    pub fn detach(&mut self, ticket: Ticket) {
        if let Some(publication) = self.queue.back_mut().filter(|publication| publication.ticket == Some(ticket)) {
            publication.ticket = None;
        }
    }

    /// Takes the next publication whose batch is durable.
    pub fn pop(&mut self, durable: PersistId) -> Option<Publication> {
        self.queue.pop_front_if(|publication| publication.batch <= durable)
    }

    /// Removes the states of `uid` that were queued after the first `count` publications. Returns the last of them, and
    /// how many outdated the published revision.
    pub fn take_last_state(&mut self, count: usize, uid: Uid) -> Option<(Box<Parts>, u32)> {
        let (mut last, mut outdating) = (None, 0);
        for publication in self.queue.split_off(count) {
            match publication.action {
                PublishAction::Parts { uid: of, parts, outdates_version } if of == uid => {
                    last = Some(parts);
                    outdating += u32::from(outdates_version);
                }
                _ => self.queue.push_back(publication),
            }
        }
        Some((last?, outdating))
    }

    /// Returns the number of queued publications.
    pub fn count(&self) -> usize {
        self.queue.len()
    }

    /// Lists the objects with queued changes, once per change.
    pub fn changed_objects(&self) -> impl Iterator<Item = Uid> {
        self.queue.iter().filter_map(|publication| {
            if let PublishAction::Parts { uid, .. } = publication.action { Some(uid) } else { None }
        })
    }

    /// Returns whether an object has a queued publication.
    pub fn has(&self, uid: Uid) -> bool {
        self.queue.iter().any(|publication| publication.is_about(uid))
    }

    /// Handles the removal of an object with queued publications. They respond with its state at that time, or else
    /// with `last`.
    pub fn object_removed(&mut self, uid: Uid, last: Option<&Arc<Entry>>) {
        for publication in self.queue.iter_mut().filter(|publication| publication.is_about(uid)) {
            publication.action = PublishAction::Current { uid, last: last.cloned() };
        }
    }

    /// Discards an object's queued states. Waiting callers get its state at the time of publication.
    pub fn forget_parts(&mut self, uid: Uid) {
        for publication in self.queue.iter_mut().filter(|publication| publication.is_about(uid)) {
            publication.action = if publication.ticket.is_some() {
                PublishAction::Current { uid, last: None }
            } else {
                PublishAction::Refresh
            };
        }
    }
}
