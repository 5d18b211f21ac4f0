//! The leader's side of run-leases, the time-bounded leases that fence exactly-one pods. Of all pods of a slot only one
//! may run, and a quorum decides which.
//!
//! One quorum register per slot names the pod and its node, the slot's *holder*. The leader grants the holder leases on
//! request. A slot gets a new holder only when the former one cannot be running:
//! - its node has reported that it does not run the pod, or
//! - no lease is in force: the last one granted in this term has expired, and this node has led for longer than a
//!   lease, so that those of earlier leaders have expired too, or
//! - the user has declared its node down with the taint `node.kubernetes.io/out-of-service`.
//!
//! The bound on earlier leaders' leases holds because a lease expires at most [`RUN_LEASE`] after a moment at which a
//! majority of the voters confirmed (*vouched*) that they had not voted in a newer term. Any later leader was elected
//! after that moment.
//!
//! A run-lease lasts 15 s, of which the holder uses two thirds. A leader knows 15.75 s after its election that no lease
//! of a predecessor is left.

use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::{Decode, Encode};

use skein_base::features::Feature;
use skein_base::ids::{NodeId, Term, Uid};
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, ProposalId, Registers, Voters};
use skein_object::hold::{self, Slot};
use skein_object::{Key, kinds};
use skein_state::store::Snapshot;

use crate::Node;
use crate::cluster::budget::{Demand, Pool, SLOT_REGISTERS as REGISTERS};
use crate::cluster::{Cluster, Leadership};
use crate::host::RUN_LEASE;
use crate::ledger::Outbox;
use crate::message::Message;
use crate::run_leases::{RunLease, SlotReport};
use crate::sleep::Deadline;

/// Interval at which voters are asked to vouch while any node requests leases.
const VOUCH_INTERVAL: Duration = Duration::from_secs(1);
/// The clocks of two machines are assumed to drift apart by at most one part in this many.
const DRIFT_DIVISOR: u32 = 20;
/// Interval between scans for the registers of deleted pods.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// The taint that declares a node down, or at least its pods stopped (upstream's non-graceful node shutdown).
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The pod, and its node, that may run in a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Holder {
    #[cbor(n(0), with = "minicbor::bytes")]
    pod: [u8; 16],
    #[cbor(n(1), with = "minicbor::bytes")]
    node: [u8; 32],
}

impl Holder {
    fn new(pod: Uid, node: NodeId) -> Self {
        Self { pod: pod.0, node: node.0 }
    }

    /// Returns the pod's UID.
    pub fn pod(&self) -> Uid {
        Uid(self.pod)
    }

    /// Returns the pod's node.
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// Decodes the holder in a register, if it has one.
fn holder(key: &str, value: &[u8]) -> Option<Holder> {
    key.strip_prefix(REGISTERS).and_then(|_| minicbor::decode(value).ok())
}

/// Lists the slots that have a holder.
pub(crate) fn holders(registers: &Registers) -> impl Iterator<Item = (Slot, Holder)> + '_ {
    let own = registers.range(REGISTERS.to_owned()..).take_while(|(key, _)| key.starts_with(REGISTERS));
    own.filter_map(|(key, register)| Some((Slot(key[REGISTERS.len()..].to_owned()), holder(key, &register.value)?)))
}

/// The leader's state of the slots, valid for the current term only.
#[derive(Debug, Default)]
pub(super) struct LeaseGranter {
    /// The last report of each node, with the number of its run.
    reports: BTreeMap<NodeId, (u64, SlotReport)>,
    /// Expiry of the last lease granted for each slot.
    granted: BTreeMap<Slot, Mono>,
    /// The send time of the last request that each voter has vouched for.
    vouched: BTreeMap<NodeId, Mono>,
    /// Time of the next vouch request.
    next: Mono,
    /// Time of the next scan for unused registers.
    next_cleanup: Mono,
    /// The slots with a proposal in flight.
    deciding: BTreeMap<ProposalId, Slot>,
}

impl LeaseGranter {
    /// Stores a node's report unless a newer one is known. Returns whether it was stored.
    fn record_report(&mut self, from: NodeId, run: u64, report: SlotReport) -> bool {
        let last = self.reports.get(&from).map(|(run, report)| (*run, report.number));
        let newer = last.is_none_or(|last| (run, report.number) > last);
        if newer {
            self.reports.insert(from, (run, report));
        }
        newer
    }

    /// Returns whether the holder's node has reported that it does not run the pod.
    fn has_ended(&self, slot: &Slot, holder: Holder) -> bool {
        self.reports
            .get(&holder.node())
            .is_some_and(|(_, report)| report.complete && !report.contains(slot, holder.pod()))
    }

    /// Returns whether every lease for `slot` has expired, given that this node has led `since` then.
    fn has_expired(&self, slot: &Slot, since: Mono, now: Mono) -> bool {
        let margin = RUN_LEASE / DRIFT_DIVISOR;
        let last = self.granted.get(slot).copied().unwrap_or_default();
        now >= since + RUN_LEASE + margin && now >= last + margin
    }

    fn is_deciding(&self, slot: &Slot) -> bool {
        self.deciding.values().any(|known| known == slot)
    }

    /// Returns whether `wanted` should become the holder: its pod exists, and the former holder cannot be running.
    fn may_assign(&self, now: Mono, cluster: &Cluster, view: &Snapshot, slot: &Slot, wanted: Holder) -> bool {
        holder_of(cluster.leadership.registers(), slot) != Some(wanted)
            && !self.is_deciding(slot)
            && is_bound(view, slot, wanted.pod(), &cluster.peers.name_of(&wanted.node()))
            && self.is_free(now, cluster, view, slot)
    }

    /// Returns whether `slot` may get a different holder.
    fn is_free(&self, now: Mono, cluster: &Cluster, view: &Snapshot, slot: &Slot) -> bool {
        let leadership = &cluster.leadership;
        let (Some(holder), Some(since)) = (holder_of(leadership.registers(), slot), leadership.since()) else {
            return leadership.is_leader();
        };
        self.has_ended(slot, holder)
            || self.has_expired(slot, since, now)
            || is_out_of_service(view, &cluster.peers.name_of(&holder.node()))
    }

    /// Grants `node` leases for the slots that it holds, with `me` as the leader. Returns the run and request numbers
    /// that they answer, and the leases.
    ///
    /// A deleted pod gets none: a node without Docker or a disk could never finish removing it, and would hold its slot
    /// forever.
    fn leases(
        &mut self,
        now: Mono,
        me: NodeId,
        leadership: &Leadership,
        view: &Snapshot,
        node: NodeId,
    ) -> Option<(u64, u64, Vec<RunLease>)> {
        let until = self.vouched_until(now, me, leadership.voters());
        let (run, report) = self.reports.get(&node)?;
        let (run, number) = (*run, report.number);
        let is_holder = |(slot, pod): &(Slot, Uid)| {
            !view.is_gone(*pod)
                && !self.is_deciding(slot)
                && holder_of(leadership.registers(), slot) == Some(Holder::new(*pod, node))
        };
        let slots: Vec<(Slot, Uid)> = report.slots.iter().filter(|claim| is_holder(claim)).cloned().collect();
        if slots.is_empty() || until <= now {
            return None;
        }
        let millis = u64::try_from(until.since(now).as_millis()).unwrap_or_default();
        let leased: Vec<RunLease> = slots.into_iter().map(|(slot, pod)| RunLease { slot, pod, millis }).collect();
        for RunLease { slot, .. } in &leased {
            let last = self.granted.entry(slot.clone()).or_default();
            *last = (*last).max(until);
        }
        Some((run, number, leased))
    }

    /// Returns the latest expiry that may be granted: one lease duration after the last request for which a majority
    /// has vouched.
    fn vouched_until(&self, now: Mono, me: NodeId, voters: &Voters) -> Mono {
        let vouched_at = |voter: &NodeId| {
            let other = self.vouched.get(voter).copied();
            if *voter == me { now } else { other.unwrap_or_default() }
        };
        match voters.reached(vouched_at) {
            Mono(Duration::ZERO) => Mono::default(),
            at => at + RUN_LEASE,
        }
    }

    /// Asks the voters to vouch while any node requests leases.
    fn request_vouches(&mut self, now: Mono, me: NodeId, term: Term, voters: &Voters, out: &mut Outbox) {
        if !self.has_requests() || now < self.next {
            return;
        }
        self.next = now + VOUCH_INTERVAL;
        let at = u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX);
        for voter in voters.members.iter().filter(|voter| **voter != me) {
            out.send(*voter, Message::Vouch { term, at });
        }
    }

    /// Periodically lists the slots whose pods are deleted and cannot be running.
    fn idle_slots(&mut self, now: Mono, cluster: &Cluster, view: &Snapshot) -> Vec<Slot> {
        if now < self.next_cleanup {
            return Vec::new();
        }
        self.next_cleanup = now + CLEANUP_INTERVAL;
        let slots = holders(cluster.leadership.registers()).filter_map(|(slot, holder)| {
            let gone = view.by_uid(holder.pod()).is_none() && !self.is_deciding(&slot);
            (gone && self.is_free(now, cluster, view, &slot)).then_some(slot)
        });
        slots.collect()
    }

    /// Returns the time of the next vouch request or cleanup.
    pub fn deadline(&self) -> Deadline {
        Deadline(self.next).only_if(self.has_requests()).min(Deadline(self.next_cleanup))
    }

    /// Returns whether any node asks for a run-lease.
    fn has_requests(&self) -> bool {
        self.reports.values().any(|(_, report)| !report.slots.is_empty())
    }
}

fn holder_of(registers: &Registers, slot: &Slot) -> Option<Holder> {
    let key = format!("{REGISTERS}{slot}");
    registers.get(&key).and_then(|register| holder(&key, &register.value))
}

/// Returns whether `view` has this pod in `slot` on `node`, and it is not terminating.
fn is_bound(view: &Snapshot, slot: &Slot, pod: Uid, node: &str) -> bool {
    view.by_uid(pod).is_some_and(|pod| {
        pod.key.kind == &kinds::POD
            && pod.node.as_deref() == Some(node)
            && !pod.terminating
            && hold::slot(&pod.value()).as_ref() == Some(slot)
            && !is_foreign(view, slot, &pod.key.namespace)
    })
}

/// Returns whether a slot belongs to another namespace. A pod's slot comes from its annotations, which its author
/// controls.
fn is_foreign(view: &Snapshot, slot: &Slot, namespace: &str) -> bool {
    let scope = slot.0.split('/').next().unwrap_or_default();
    match scope.parse().ok().and_then(|uid| view.by_uid(uid)) {
        Some(owner) => owner.key.namespace != namespace,
        None => scope != namespace && view.get(&Key::cluster(&kinds::NAMESPACE, scope)).is_some(),
    }
}

fn is_out_of_service(view: &Snapshot, node: &str) -> bool {
    let taints = view.get(&Key::cluster(&kinds::NODE, node)).map(|node| node.value()["spec"]["taints"].take());
    taints.is_some_and(|t| t.as_array().into_iter().flatten().any(|taint| taint["key"] == OUT_OF_SERVICE))
}

/// Slot holders are committed through the election, and the leader itself may request leases.
impl Node {
    /// Handles a node's slot report. Only the leader responds.
    pub(crate) fn on_slot_report(&mut self, now: Now, from: NodeId, run: u64, report: SlotReport) {
        if !self.cluster.leadership.is_leader() || !self.may_use(Feature::RunLeases) {
            return;
        }
        let slots = report.slots.clone();
        if self.leader_tasks.lease_granter.record_report(from, run, report) {
            self.assign_slots(now, from, slots);
            self.send_leases(now, from);
        }
    }

    /// Proposes holders for the requested slots that are free.
    fn assign_slots(&mut self, now: Now, node: NodeId, slots: Vec<(Slot, Uid)>) {
        for (slot, pod) in slots {
            let (view, wanted) = (self.ledger.store.snapshot(), Holder::new(pod, node));
            if !self.leader_tasks.lease_granter.may_assign(now.mono, &self.cluster, view, &slot, wanted) {
                continue;
            }
            let Some(key) = view.by_uid(pod).map(|pod| pod.key.clone()) else { continue };
            let value = minicbor::to_vec(wanted).expect("writing to a Vec cannot fail");
            let (owner, register) = (key.namespace.clone(), format!("{REGISTERS}{slot}"));
            match self.charge_register(Demand { pool: Pool::Slots, owner, register, value_bytes: value.len() }) {
                Ok(()) => self.decide_holder(now, slot, value),
                Err(message) => self.report_over_budget(now, key, "FailedRunLease", message),
            }
        }
    }

    fn decide_holder(&mut self, now: Now, slot: Slot, value: Vec<u8>) {
        let id = self.cluster.leadership.next_proposal_id();
        let key = format!("{REGISTERS}{slot}");
        self.leader_tasks.lease_granter.deciding.insert(id, slot);
        self.elect(now, election::Input::Propose { id, key, value });
    }

    /// Handles the outcome of a holder proposal.
    pub(crate) fn holder_decided(&mut self, now: Now, id: ProposalId, result: Result<(), election::ProposalError>) {
        let Some(slot) = self.leader_tasks.lease_granter.deciding.remove(&id) else { return };
        if result.is_ok()
            && let Some(holder) = holder_of(self.cluster.leadership.registers(), &slot)
        {
            // The former holder's lease has ended, and the new holder has none yet.
            self.leader_tasks.lease_granter.granted.remove(&slot);
            self.send_leases(now, holder.node());
        }
    }

    /// Sends `node` the leases for the slots that it holds.
    fn send_leases(&mut self, now: Now, node: NodeId) {
        let Some(term) = self.leads() else { return };
        let me = self.ledger.store.node_id();
        let grant = self.leader_tasks.lease_granter.leases(
            now.mono,
            me,
            &self.cluster.leadership,
            self.ledger.store.snapshot(),
            node,
        );
        let Some((run, number, leased)) = grant else { return };
        if node == me {
            self.on_run_leases(now, term, run, number, &leased);
        } else {
            self.ledger.out.send(node, Message::Leased { term, run, number, leased });
        }
    }

    /// Asks the voters to vouch while any node requests leases, and frees the slots of deleted pods.
    pub(crate) fn poll_lease_granter(&mut self, now: Now) {
        let Some(term) = self.leads() else { return };
        let (me, voters) = (self.ledger.store.node_id(), self.cluster.leadership.voters());
        self.leader_tasks.lease_granter.request_vouches(now.mono, me, term, voters, &mut self.ledger.out);
        for slot in self.leader_tasks.lease_granter.idle_slots(now.mono, &self.cluster, self.ledger.store.snapshot()) {
            self.decide_holder(now, slot, Vec::new());
        }
    }

    /// Confirms to the leader of `term` that this node has not voted in a newer term, if that is so.
    pub(crate) fn on_vouch_request(&mut self, from: NodeId, term: Term, at: u64) {
        if self.cluster.leadership.vouches_for(term) {
            self.ledger.out.send(from, Message::Vouched { term, at });
        }
    }

    /// Records a voter's confirmation.
    pub(crate) fn on_vouched(&mut self, now: Now, from: NodeId, term: Term, at: u64) {
        let at = Mono(Duration::from_micros(at));
        if self.leads() != Some(term) || at > now.mono {
            return;
        }
        let last = self.leader_tasks.lease_granter.vouched.entry(from).or_default();
        *last = (*last).max(at);
    }
}

#[cfg(test)]
#[path = "lease_granter_tests.rs"]
mod tests;
