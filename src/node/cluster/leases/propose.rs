//! The leader's side of a Lease write: compares the expected version with the committed one, then proposes the new
//! value.

use std::collections::BTreeMap;

use skein_base::ids::NodeId;
use skein_base::time::Now;
use skein_consensus::election::{self, ProposalError, ProposalId, Stamp};

use crate::Node;
use crate::cluster::budget::Limits;
use crate::message::Message;

use super::record::{self, LeaseWrite, Refusal, version_of};

/// Number of writes that may queue behind others to the same Lease, in total and per namespace.
const QUEUE_LIMITS: Limits = Limits { tiers: &[(512, 128), (960, 8)], reserve: 64 };
/// Number of request IDs remembered per member.
const MAX_RECENT_IDS: usize = 1_024;

/// The origin of a Lease write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequester {
    /// This node, with the request ID.
    Local(u64),
    /// Another member.
    Remote(NodeId, u64),
    /// The leader's own migration or cleanup, which needs no response because it runs again later.
    Internal,
}

impl Node {
    /// Handles a Lease write from another member.
    pub(crate) fn on_lease_request(&mut self, now: Now, from: NodeId, id: u64, write: LeaseWrite) {
        let recent_ids = self.cluster.leases.recent_ids.entry(from).or_default();
        if !recent_ids.insert(id) {
            return;
        }
        if recent_ids.len() > MAX_RECENT_IDS {
            recent_ids.pop_first();
        }
        if self.cluster.leadership.is_leader() && !self.authorize_lease_write(now, from, &write) {
            return self.respond_to_lease_write(now, LeaseRequester::Remote(from, id), Err(Refusal::Stale));
        }
        self.submit_lease_write(now, LeaseRequester::Remote(from, id), write);
    }

    /// Proposes a write, or queues it behind those in flight for the same Lease.
    pub(super) fn submit_lease_write(&mut self, now: Now, requester: LeaseRequester, write: LeaseWrite) {
        if !self.cluster.leadership.is_leader() {
            return self.respond_to_lease_write(now, requester, Err(Refusal::NotLeader));
        }
        if !write.is_valid() {
            return self.respond_to_lease_write(now, requester, Err(Refusal::Malformed));
        }
        if !self.cluster.leases.proposed.contains_key(&write.register) {
            return self.propose_lease(now, requester, write);
        }
        let queued = self.cluster.leases.queue.iter().map(|(_, write)| write.register.as_str());
        if let Err(message) = check_queue(queued, &write.register) {
            return self.respond_to_lease_write(now, requester, Err(Refusal::TryLater(message)));
        }
        self.cluster.leases.queue.push_back((requester, write));
    }

    fn propose_lease(&mut self, now: Now, requester: LeaseRequester, write: LeaseWrite) {
        // The committed value is current: this leader is established, and no other write to this register is in flight.
        if version_of(self.current_lease(&write.register)) != write.expected {
            if let LeaseRequester::Remote(member, _) = requester
                && self.cluster.leases.renewals.is_marked(&write.register)
            {
                // The member may have missed a renewal.
                self.announce_lease(now, &write.register, Some(member));
            }
            return self.respond_to_lease_write(now, requester, Err(Refusal::Stale));
        }
        if let Err(message) = self.check_protection(now, &write) {
            return self.respond_to_lease_write(now, requester, Err(Refusal::TryLater(message)));
        }
        let LeaseWrite { register: key, record, .. } = write;
        let (value, volatile_time) = self.classify_lease_write(now, &key, record.unwrap_or_default());
        if !value.is_empty()
            && let Err(message) = self.charge_lease(now, &key, &value, false)
        {
            return self.respond_to_lease_write(now, requester, Err(Refusal::OverBudget(message)));
        }
        match volatile_time {
            Some(time) => self.propose_renewal(now, requester, key, value, time),
            None => self.propose_durably(now, requester, key, value),
        }
    }

    /// Proposes a value for a Lease's register, to which no other write is in flight.
    pub(super) fn propose_durably(&mut self, now: Now, requester: LeaseRequester, key: String, value: Vec<u8>) {
        let id = self.cluster.leadership.next_proposal_id();
        self.cluster.leases.proposed.insert(key.clone(), (id, requester));
        self.elect(now, election::Input::Propose { id, key, value });
    }

    /// Handles the outcome of a proposal.
    pub(crate) fn lease_decided(&mut self, now: Now, id: ProposalId, result: Result<(), ProposalError>) {
        let found = self.cluster.leases.proposed.iter().find(|(_, (deciding, _))| *deciding == id);
        let Some((key, requester)) = found.map(|(key, (_, requester))| (key.clone(), *requester)) else { return };
        self.cluster.leases.proposed.remove(&key);
        let stamp = self.cluster.leadership.registers().get(&key).map(|register| register.stamp).unwrap_or_default();
        let answer = match result {
            Ok(()) => Ok(stamp),
            Err(ProposalError::NotLeader) => Err(Refusal::NotLeader),
            Err(ProposalError::Lost) => Err(Refusal::Unknown),
            Err(ProposalError::OutOfBounds) => Err(Refusal::RegistersFull),
        };
        self.respond_to_lease_write(now, requester, answer);
        while !self.cluster.leases.proposed.contains_key(&key) {
            let Some(next) = self.cluster.leases.queue.iter().position(|(_, write)| write.register == key) else {
                break;
            };
            let Some((requester, write)) = self.cluster.leases.queue.remove(next) else { break };
            self.submit_lease_write(now, requester, write);
        }
    }

    /// Fails the queued writes when this node steps down.
    pub(crate) fn fail_queued_lease_writes(&mut self, now: Now) {
        for (requester, _) in std::mem::take(&mut self.cluster.leases.queue) {
            self.respond_to_lease_write(now, requester, Err(Refusal::NotLeader));
        }
    }

    fn respond_to_lease_write(&mut self, now: Now, requester: LeaseRequester, answer: Result<Stamp, Refusal>) {
        match requester {
            LeaseRequester::Local(id) => self.on_lease_response(now, self.ledger.store.node_id(), id, answer),
            LeaseRequester::Remote(to, id) => self.ledger.out.send(to, Message::LeaseResponse { id, answer }),
            LeaseRequester::Internal => {}
        }
    }
}

/// Checks whether a write to `register` may wait behind the writes to the `queued` registers.
fn check_queue<'a>(queued: impl Iterator<Item = &'a str>, register: &'a str) -> Result<(), String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for register in queued {
        *counts.entry(record::split_register(register).0).or_default() += 1;
    }
    let namespace = record::split_register(register).0;
    let wanted = counts.remove(namespace).unwrap_or_default() + 1;
    let share = QUEUE_LIMITS.share(namespace, wanted, counts.into_values());
    if wanted <= share {
        return Ok(());
    }
    Err(format!("too many writes to Leases of namespace {namespace:?} are waiting, the limit is {share}: try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_namespaces_do_not_fill_the_queue() {
        let registers: Vec<String> = (0..20).map(|n| format!("lease/busy-{n}/lock")).collect();
        let mut queue: Vec<&str> = Vec::new();
        for register in &registers {
            while check_queue(queue.iter().copied(), register).is_ok() {
                queue.push(register);
            }
        }
        let refusal = check_queue(queue.iter().copied(), &registers[0]).unwrap_err();
        assert!(refusal.contains("\"busy-0\"") && queue.len() <= 1_024, "{refusal}");
        assert_eq!(check_queue(queue.iter().copied(), "lease/calm/lock"), Ok(()));
    }
}
