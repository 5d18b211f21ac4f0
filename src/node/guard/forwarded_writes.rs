//! Forwarded writes. A worker signs only its own observations and Events. It forwards every other change to the leader,
//! which authorizes and signs it.
//!
//! A record's validity therefore never depends on permissions that one node has learned of and another has not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};

use skein_auth::trust::ring::digest;
use skein_auth::trust::{Declined, Member};
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now};
use skein_object::{Key, kinds};
use skein_state::store::{Author, Change, Committed, Entry, Rejected, Snapshot};

use crate::Node;
use crate::ledger::Waiter;
use crate::message::Message;

use super::order::ForwardedWrite;
use super::{Order, OrderResult, rights};

/// Interval at which an unanswered write is sent again.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a write that has a waiter. The kubelet's writes are resent until they are answered.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for an accepted change to replicate back to this node.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The forwarded writes in flight, by object.
#[derive(Default)]
pub(crate) struct ForwardedWrites(BTreeMap<Key, PendingWrite>);

struct PendingWrite {
    forwarded_write: ForwardedWrite,
    waiter: Waiter,
    before: Option<Arc<Entry>>,
    since: Mono,
    /// The request ID, and the time at which it was last sent.
    sent: Option<(u64, Mono)>,
    accepted_at: Option<Mono>,
}

impl ForwardedWrites {
    /// Returns whether a worker signs `change` itself.
    pub fn is_own(author: Author, change: &Change) -> bool {
        *change.key().kind == kinds::EVENT || author == Author::Kubelet && matches!(change, Change::Status { .. })
    }

    /// Queues a change for forwarding.
    ///
    /// # Errors
    /// If the object does not exist, or another change to it is in flight.
    pub fn add(&mut self, now: Mono, view: &Snapshot, change: Change, waiter: Waiter) -> Result<(), Rejected> {
        let key = change.key().clone();
        let before = view.get(&key).cloned();
        let forwarded_write = match (change, &before) {
            (_, _) if self.0.contains_key(&key) && matches!(waiter, Waiter::Nobody) => return Ok(()),
            (_, _) if self.0.contains_key(&key) => return Err(Rejected::Stale { key }),
            (Change::Create { .. }, Some(_)) => return Err(Rejected::AlreadyExists { key }),
            (Change::Create { object, .. }, None) => ForwardedWrite::Create(object),
            (_, None) => return Err(Rejected::NotFound { key }),
            (Change::Update { when, .. } | Change::Status { when, .. }, Some(current))
                if when.revision.is_some_and(|seen| seen != current.revision) =>
            {
                return Err(Rejected::Stale { key });
            }
            (Change::Update { object, .. }, Some(current)) => {
                ForwardedWrite::Edit(current.uid, merge_patch(&current.value(), object))
            }
            (Change::Status { status, .. }, Some(current)) => {
                ForwardedWrite::Report(current.uid, digest(&current.value()["status"]), status)
            }
            (Change::Delete { options, .. }, Some(current)) => {
                ForwardedWrite::Delete(options.when.uid.unwrap_or(current.uid))
            }
            _ => return Err(Rejected::Forbidden { key, message: "a worker may not do that".into() }),
        };
        self.0.insert(key, PendingWrite { forwarded_write, waiter, before, since: now, sent: None, accepted_at: None });
        Ok(())
    }

    /// Returns whether no write is pending.
    pub fn is_idle(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns the JSON merge patch that turns `from` into `to`.
fn merge_patch(from: &Value, to: Value) -> Value {
    match (from.as_object(), to) {
        (Some(from), Value::Object(to)) => {
            let mut patch: Map<_, _> =
                from.keys().filter(|name| !to.contains_key(*name)).map(|name| (name.clone(), Value::Null)).into_map();
            for (name, value) in to.into_iter().filter(|(name, value)| from.get(name) != Some(value)) {
                let value = merge_patch(from.get(&name).unwrap_or(&Value::Null), value);
                patch.insert(name, value);
            }
            Value::Object(patch)
        }
        (_, to) => to,
    }
}

impl Node {
    /// Sends the writes that are due, and notifies the waiters of those that have finished.
    pub(super) fn send_forwarded_writes(&mut self, now: Now) {
        let (leader, view) =
            (self.cluster.leadership.leader(self.ledger.store.node_id()), self.ledger.store.snapshot());
        let Some(ForwardedWrites(pending)) = &mut self.ledger.forwarded_writes else { return };
        let is_finished = |key: &Key, pending: &mut PendingWrite| match pending.accepted_at {
            Some(at) => view.get(key) != pending.before.as_ref() || now.mono.since(at) >= REPLICATION_TIMEOUT,
            None => now.mono.since(pending.since) >= RESPONSE_TIMEOUT && !matches!(pending.waiter, Waiter::Nobody),
        };
        let finished: Vec<_> =
            pending.extract_if(.., is_finished).map(|(key, pending)| (view.get(&key).cloned(), key, pending)).collect();
        let is_due = |pending: &&mut PendingWrite| {
            pending.accepted_at.is_none() && pending.sent.is_none_or(|(_, at)| now.mono.since(at) >= RESEND_INTERVAL)
        };
        for (pending, leader) in pending.values_mut().filter(is_due).filter_map(|pending| Some((pending, leader?))) {
            let id = pending.sent.map_or_else(|| self.guard.forwarder.next_id(), |(id, _)| id);
            pending.sent = Some((id, now.mono));
            self.ledger.out.send(
                leader,
                Message::Order { id, order: Box::new(Order::ForwardedWrite(pending.forwarded_write.clone())) },
            );
        }
        for (current, key, PendingWrite { waiter, before, accepted_at, .. }) in finished {
            let removed = current.is_none();
            match current.or(before).filter(|_| accepted_at.is_some()) {
                Some(entry) => self.notify_committed(now, waiter, Committed { entry, removed }),
                None => self.notify_rejected(
                    now,
                    waiter,
                    Rejected::Unknown { key, message: "the leader does not answer".into() },
                ),
            }
        }
    }

    pub(super) fn on_forwarded_response(&mut self, now: Now, id: u64, done: OrderResult) {
        let Some(ForwardedWrites(all)) = &mut self.ledger.forwarded_writes else { return };
        let Some((key, pending)) = all.iter_mut().find(|(_, pending)| pending.sent.is_some_and(|(sent, _)| sent == id))
        else {
            return;
        };
        let key = key.clone();
        let rejected = match done {
            Ok(_) => return pending.accepted_at = Some(now.mono),
            Err(Declined { retryable: true, .. }) if matches!(pending.waiter, Waiter::Nobody) => return,
            Err(Declined { retryable: true, .. }) => Rejected::Stale { key: key.clone() },
            Err(Declined { reason, .. }) => Rejected::Forbidden { key: key.clone(), message: reason },
        };
        if let Some(pending) = all.remove(&key) {
            self.notify_rejected(now, pending.waiter, rejected);
        }
    }

    /// Leader only: authorizes and applies a write forwarded by a worker.
    pub(super) fn on_forwarded_write(
        &mut self,
        now: Now,
        worker: &Member,
        forwarded_write: ForwardedWrite,
    ) -> OrderResult {
        let (author, change) = match rights::authorize(self.ledger.store.snapshot(), worker, forwarded_write, now.wall)
        {
            Ok(Some(granted)) => granted,
            Ok(None) => return Ok(String::new()),
            Err(declined) => {
                if !declined.retryable {
                    self.cluster.penalize(now, &mut self.ledger, worker.id, &declined.reason);
                }
                return Err(declined);
            }
        };
        let result = self.commit(now, author, Some(format!("system:node:{}", worker.name)), change, Waiter::Nobody);
        result.map(|()| String::new()).map_err(|rejected| Declined::transient(rejected.to_string()))
    }
}
