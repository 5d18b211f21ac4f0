//! Forwarding of orders to the leader, and of its responses back.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_auth::trust::Declined;
use skein_base::features::Feature;
use skein_base::ids::{NodeId, RequestId};
use skein_base::time::{Mono, Now};

use crate::leases::record;
use crate::message::{LeaseWrite, Message};
use crate::{Effect, Node};

use super::{Order, OrderResult, rights};

/// Timeout for the leader's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The origin of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderRequester {
    /// A client of this node.
    Local(RequestId),
    /// Another member.
    Remote(NodeId, u64),
}

/// The orders that this node has forwarded to the leader.
pub(super) struct OrderForwarder {
    last_id: u64,
    pending: BTreeMap<u64, (RequestId, Mono)>,
}

impl OrderForwarder {
    /// Seeds the request IDs with `run`, so that a response to an earlier run cannot match a request of this one.
    pub fn new(run: u64) -> Self {
        Self { last_id: run.rotate_left(20), pending: BTreeMap::new() }
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    /// Returns whether no order waits for the leader.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Node {
    /// Handles an order from a local client.
    pub(crate) fn submit_order(&mut self, now: Now, request: RequestId, order: Order) {
        let me = self.ledger.store.node_id();
        match self.cluster.leadership.leader(me) {
            Some(leader) if leader == me => self.enqueue_order(now, OrderRequester::Local(request), order),
            Some(leader) => {
                let id = self.guard.forwarder.next_id();
                self.guard.forwarder.pending.insert(id, (request, now.mono + RESPONSE_TIMEOUT));
                self.ledger.out.send(leader, Message::Order { id, order: Box::new(order) });
            }
            None => self.respond_to_order(OrderRequester::Local(request), Err(no_leader())),
        }
    }

    /// Handles an order from another member.
    pub(crate) fn on_peer_order(&mut self, now: Now, from: NodeId, id: u64, order: Order) {
        let Some(member) = self.cluster.peers.members.get(&from).cloned() else { return };
        let requester = OrderRequester::Remote(from, id);
        match order {
            _ if !self.cluster.leadership.is_leader() => self.respond_to_order(requester, Err(no_leader())),
            Order::ForwardedWrite(forwarded_write) => {
                let done = self.on_forwarded_write(now, &member, forwarded_write);
                self.respond_to_order(requester, done);
            }
            Order::Remove { ref node, lost: None } if *node == member.name => self.enqueue_order(now, requester, order),
            _ if self.cluster.peers.members.is_trusted(&from) => self.enqueue_order(now, requester, order),
            _ => {
                let why = "a worker may not change members, keys or certificates";
                self.cluster.penalize(now, &mut self.ledger, from, why);
                self.respond_to_order(requester, Err(Declined::permanent(why)));
            }
        }
    }

    /// Returns whether a member may make this Lease write, and penalizes it if not.
    pub(crate) fn authorize_lease_write(&mut self, now: Now, from: NodeId, write: &LeaseWrite) -> bool {
        let peers = &self.cluster.peers;
        if peers.members.is_trusted(&from) {
            return true;
        }
        let object = write.record.as_deref().and_then(record::Record::read).map(|(_, object)| object);
        let lease = object.and_then(|object| Some((record::key_of(&object)?, object)));
        let view = self.ledger.store.snapshot();
        let is_allowed =
            lease.is_some_and(|(key, object)| rights::may_write_lease(view, &peers.name_of(&from), &key, &object));
        if !is_allowed {
            self.cluster.penalize(
                now,
                &mut self.ledger,
                from,
                "a worker may write no Lease except the binding of a volume that is being moved",
            );
        }
        is_allowed
    }

    fn enqueue_order(&mut self, now: Now, requester: OrderRequester, order: Order) {
        if !self.may_use(Feature::Guard) {
            let (needed, level) = (Feature::Guard.level(), self.level());
            let why =
                format!("this requires feature level {needed} and the cluster's is {level}: upgrade all members first");
            return self.respond_to_order(requester, Err(Declined::transient(why)));
        }
        match self.guard.executor.enqueue(requester, order) {
            Ok(()) => self.execute_next(now),
            Err(declined) => self.respond_to_order(requester, Err(declined)),
        }
    }

    pub(super) fn respond_to_order(&mut self, requester: OrderRequester, done: OrderResult) {
        match requester {
            OrderRequester::Local(id) => self.ledger.out.push(Effect::Done { id, done }),
            OrderRequester::Remote(to, id) => self.ledger.out.send(to, Message::Done { id, done }),
        }
    }

    /// Handles the leader's response to an order from this node.
    pub(crate) fn on_order_response(&mut self, now: Now, id: u64, done: OrderResult) {
        match self.guard.forwarder.pending.remove(&id) {
            Some((request, _)) => self.respond_to_order(OrderRequester::Local(request), done),
            None => self.on_forwarded_response(now, id, done),
        }
    }

    pub(super) fn expire_orders(&mut self, now: Now) {
        let expired: Vec<_> = self.guard.forwarder.pending.extract_if(.., |_, (_, until)| *until <= now.mono).collect();
        for (_, (request, _)) in expired {
            self.respond_to_order(
                OrderRequester::Local(request),
                Err(Declined::transient("the leader does not answer")),
            );
        }
    }
}

pub(super) fn no_leader() -> Declined {
    Declined::transient(
        "this node hears no leader (a majority of the voters does not answer), and this operation requires one",
    )
}
