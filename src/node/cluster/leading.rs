//! Who leads: drives the election, and begins and ends this node's own term of office.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_auth::trust::SignedMember;
use skein_auth::trust::member::REGISTERS;
use skein_base::features::{self, Feature};
use skein_base::ids::{NodeId, RequestId, Term, Uid};
use skein_base::time::{Mono, Now, Slowed, Wall};
use skein_consensus::election::{
    Ballot, Election, FORMER_VOTERS, Input, MOST_VOTERS, Output, ProposalId, Registers, Role, Stamp, Timing, Voters,
};
use skein_object::time::KubeTime;
use skein_object::{Key, kinds};
use skein_state::store::class::NODE_LEASES;
use skein_state::store::{Snapshot, Store};

use crate::host::WITNESS_ROLE;
use crate::ledger::{Ledger, Outbox};
use crate::message::Message;

use super::Cluster;
use super::budget::Budget;
use super::pace::Pace;

/// The Lease that shows who leads.
pub const LEADER: &str = "skein-leader";

/// Tells whether a view shows `node` as the leader.
pub fn leads(view: &Snapshot, node: &str) -> bool {
    let lease = view.get(&Key::new(&kinds::LEASE, NODE_LEASES, LEADER));
    lease.is_some_and(|lease| lease.value()["spec"]["holderIdentity"] == node)
}

/// The election, and since when this node leads.
pub(crate) struct Leading {
    pub(super) election: Election,
    /// Who waits for this node to lead the generation that it has begun, and what it is told then.
    pub(super) recovering: Option<(RequestId, String)>,
    /// When this node's term of office began, while it lasts.
    since: Option<Mono>,
    /// The newest term, and when this node heard of it.
    noticed: (Term, Wall),
    proposals: u64,
    pub(super) budget: Budget,
    pub(super) pace: Pace,
    clock: Slowed,
}

impl Leading {
    pub fn new(me: NodeId, seed: u64, ballot: Ballot, registers: Registers) -> Self {
        let election = Election::new(me, seed, Timing::default(), ballot, registers);
        let (budget, pace, clock) = Default::default();
        Self { election, recovering: None, since: None, noticed: (Term(0), Wall(0)), proposals: 0, budget, pace, clock }
    }

    /// Tells whether this node may decide.
    pub fn is_leader(&self) -> bool {
        self.since.is_some()
    }

    /// Returns when this node's term of office began.
    pub fn since(&self) -> Option<Mono> {
        self.since
    }

    /// Tells whether nobody else votes.
    pub fn is_sole(&self) -> bool {
        self.election.ballot().voters.members.len() == 1
    }

    /// Returns who leads, as far as this node knows.
    pub fn leader(&self, me: NodeId) -> Option<NodeId> {
        match self.election.role() {
            Role::Leader(_) => Some(me),
            Role::Follower { leader, .. } => leader,
        }
    }

    /// Notes the newest term. Returns when this node heard of it: for people to read.
    pub fn noticed(&mut self, term: Term, now: Wall) -> Wall {
        if self.noticed.0 != term {
            self.noticed = (term, now);
        }
        self.noticed.1
    }

    /// Numbers the next proposal. Whoever makes it hears what became of it by that number.
    pub fn number(&mut self) -> ProposalId {
        self.proposals += 1;
        ProposalId(self.proposals)
    }

    /// Tells whether this node knows what a leader has decided, in this run or an earlier one. Who has just joined has what it
    /// was admitted with, and who has lost its registers what its identity says.
    pub fn has_heard(&self) -> bool {
        self.registers().values().any(|register| register.stamp != Stamp::default())
    }

    /// Lists the membership records that are in effect.
    pub fn member_records(&self) -> impl Iterator<Item = &SignedMember> {
        let members = self.registers().range(REGISTERS.to_owned()..).take_while(|(key, _)| key.starts_with(REGISTERS));
        members.map(|(_, register)| &register.value)
    }

    /// Returns up to which write all is in effect, as far as this node knows.
    pub fn in_effect(&self) -> Stamp {
        self.election.in_effect()
    }

    /// Returns the newest term this node takes part in.
    pub fn term(&self) -> Term {
        self.election.ballot().term
    }

    /// Returns the voters, as far as this node knows.
    pub fn voters(&self) -> &Voters {
        &self.election.ballot().voters
    }

    /// Tells whether this node is a voter that has voted in no newer term than this one.
    pub fn vouches_for(&self, term: Term) -> bool {
        self.term() == term && self.election.is_voter()
    }

    /// Returns the registers that are in effect.
    pub fn registers(&self) -> &Registers {
        self.election.committed()
    }

    /// Returns the term in which this node leads and may decide, if it does.
    pub fn leads(&self) -> Option<Term> {
        match self.election.role() {
            Role::Leader(term) => Some(term),
            Role::Follower { .. } => None,
        }
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        features::of(self.registers().get(features::REGISTER).map(|register| register.value.as_slice()))
    }

    /// Tells whether all members, now and later, understand something.
    pub fn may_use(&self, feature: Feature) -> bool {
        feature.is_in(self.level())
    }

    /// Hands the election an input.
    pub(super) fn handle(&mut self, now: Mono, input: Input) -> Vec<Output> {
        if let Input::Propose { key, value, .. } = &input {
            if self.may_use(Feature::VolumeBindings) {
                self.election.allow_large_state();
            }
            if value.is_empty() {
                self.budget.release(key);
            }
        }
        self.election.handle(self.clock.at(now, self.pace.election), input)
    }

    /// This node's term of office begins.
    pub(super) fn begin(&mut self, now: Mono) {
        self.since = Some(now);
    }

    /// Another leads, or nobody. Returns whether this node's term of office ends with that.
    pub(super) fn end(&mut self) -> bool {
        self.since.take().is_some()
    }

    /// Tells a peer who the members are: it may have been away when one joined that leads now, and would not hear of it
    /// from somebody whom it does not know.
    pub(super) fn tell_members(&mut self, out: &mut Outbox, to: NodeId) {
        let records = self.member_records().cloned().collect();
        out.say(to, Message::Members(records));
    }
}

impl Cluster {
    /// Returns what the election is to know of members: who is one, who answers, and who runs no pods.
    pub(super) fn electorate(&self, store: &Store) -> Input {
        let me = store.node_id();
        let all: BTreeSet<NodeId> = self.peers.members.iter().map(|m| m.id).collect();
        let reachable = all.iter().filter(|id| **id == me || self.peers.answers(id)).copied().collect();
        let most = if self.leading.may_use(Feature::FiveVoters) { MOST_VOTERS } else { FORMER_VOTERS };
        let witnesses = self.witnesses(store.snapshot());
        Input::Members { all, reachable, witnesses, most }
    }

    /// Lists the members that run no pods, as far as their Nodes tell.
    fn witnesses(&self, view: &Snapshot) -> BTreeSet<NodeId> {
        let nodes = view.list(&kinds::NODE, None);
        let names = nodes.filter(|node| node.labels.contains_key(WITNESS_ROLE)).map(|node| node.key.name.as_str());
        names.filter_map(|name| self.peers.members.named(name)).map(|member| member.id).collect()
    }

    /// Shows who leads, as this node sees it, and since when: a Lease beside those of the nodes.
    pub fn show_leader(&mut self, now: Now, ledger: &mut Ledger) {
        let leader = self.leading.leader(ledger.store.node_id()).map(|id| self.peers.name_of(&id));
        let acquired = self.leading.noticed(ledger.term, now.wall);
        let spec = leader.map(|leader| {
            json!({"holderIdentity": leader, "leaseTransitions": ledger.term.0, "acquireTime": acquired.micro_time()})
        });
        show_office(now, &mut ledger.store, LEADER, spec);
    }
}

/// Shows who holds an office as a Lease beside those of the nodes; nobody without `spec`.
pub(super) fn show_office(now: Now, store: &mut Store, name: &str, spec: Option<Value>) {
    let home = store.snapshot().get(&Key::cluster(&kinds::NAMESPACE, NODE_LEASES)).map(|entry| entry.value());
    let lease = spec.zip(home).map(|(spec, home)| {
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {
                "name": name, "namespace": NODE_LEASES, "uid": Uid::derived(&[b"lease", name.as_bytes()]),
                "creationTimestamp": home["metadata"]["creationTimestamp"],
            },
            "spec": spec,
        })
    });
    store.project(now, &Key::new(&kinds::LEASE, NODE_LEASES, name), lease);
}
