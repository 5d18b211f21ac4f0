//! What this very machine does, whoever leads: runs its pods, holds the run-leases that they need, knows how its disk is, and
//! computes what every node computes for itself: EndpointSlices, routes, the certificate of the API.
//!
//! [`Host`] has the kubelet and what it is told; the other parts stand beside it, each with a state of its own.

mod health;
mod holding;
mod local;
mod machine;
mod root_ca;
mod traffic;
mod unsaved;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use skein_base::features::Feature;
use skein_base::ids::{NodeId, PersistId, Revision, Term, Uid};
use skein_base::time::{Mono, Now};
use skein_kubelet::action::{DnsSpec, Observation};
use skein_kubelet::{self as kubelet, Kubelet};
use skein_object::kinds;
use skein_routing as routing;
use skein_state::store::{Snapshot, WatchEvent};

use super::Node;
use super::ledger::Ledger;
use super::message::{Leased, Message};
use super::office::holders;
pub(super) use health::Health;
use holding::Holding;
use root_ca::RootCa;
use traffic::Traffic;

pub(super) use holding::RUN_LEASE;
pub(super) use machine::{Machine, WITNESS_ROLE};

/// This machine's part in the cluster.
pub(super) struct Host {
    pub machine: Machine,
    pub health: Health,
    kubelet: Kubelet,
    holding: Holding,
    traffic: Traffic,
    root_ca: RootCa,
    /// What the kubelet of a machine that is removed sees instead of the cluster: nothing.
    retired: Option<Snapshot>,
    /// The inputs of the last search for unsaved deletions, which is not repeated while they stay the same.
    unsaved_seen: Option<(usize, PersistId, bool)>,
}

impl Host {
    /// `run`: which run of the agent it is. `leases`: what an earlier one has told its warden. `authority`: the certificate
    /// of the cluster's authority.
    pub fn new(
        machine: Machine,
        run: u64,
        leases: BTreeMap<Uid, Mono>,
        authority: String,
        kubelet: kubelet::Config,
        routing: routing::Config,
    ) -> Self {
        Self {
            machine,
            health: Health::default(),
            kubelet: Kubelet::new(kubelet),
            holding: Holding::new(run, leases),
            traffic: Traffic::new(routing),
            root_ca: RootCa::new(authority),
            retired: None,
            unsaved_seen: None,
        }
    }

    /// Computes again all that is computed of the view.
    pub fn look_again(&mut self, now: Now, ledger: &mut Ledger) {
        self.traffic.start(ledger.store.snapshot());
        self.root_ca.show_everywhere(now, &mut ledger.store);
    }

    /// Shows pods whom they are to believe, if that is new.
    pub fn set_authority(&mut self, now: Now, ledger: &mut Ledger, authority: String) {
        let root_ca = RootCa::new(authority);
        if root_ca != self.root_ca {
            self.root_ca = root_ca;
            self.root_ca.show_everywhere(now, &mut ledger.store);
        }
    }

    /// Ends all pods, for good.
    pub fn retire(&mut self, now: Now, ledger: &mut Ledger) {
        self.retired = Some(Snapshot::default());
        self.wake(now, ledger, kubelet::Input::Changed);
    }

    /// Notes what a visible change means for traffic, and for a namespace.
    pub fn notice(&mut self, now: Now, ledger: &mut Ledger, event: &WatchEvent) {
        self.traffic.notice(event, ledger.store.snapshot());
        if event.key().kind == &kinds::NAMESPACE {
            self.root_ca.show(now, &mut ledger.store, event.key());
        }
    }

    /// Wakes the kubelet if one of these changes is about this node's pods.
    pub fn hear(&mut self, now: Now, ledger: &mut Ledger, events: &[Arc<WatchEvent>]) {
        if events.iter().any(|e| local::concerns(e, &ledger.name, ledger.store.snapshot())) {
            self.holding.ask_soon();
            self.wake(now, ledger, kubelet::Input::Changed);
        }
    }

    /// Brings EndpointSlices and routes up to date with what the rooms have `seen`.
    pub fn refresh_traffic(&mut self, now: Now, ledger: &mut Ledger, seen: Revision) {
        self.traffic.refresh(now, ledger, &self.machine, seen);
    }

    /// The runtime reports.
    pub fn observed(&mut self, now: Now, ledger: &mut Ledger, observation: Observation) {
        self.wake(now, ledger, kubelet::Input::Observed(observation));
    }

    /// This host's resolv.conf says something else.
    pub fn set_resolver(&mut self, dns: DnsSpec) {
        self.kubelet.set_upstream_dns(dns);
    }

    /// This host has another address: what is made of it is computed again.
    fn moved(&mut self, now: Now, ledger: &mut Ledger) {
        self.traffic.start(ledger.store.snapshot());
        self.wake(now, ledger, kubelet::Input::Changed);
    }

    /// Lists in the status of this node's Node the volumes that cannot be used here.
    pub fn set_damaged_volumes(&mut self, now: Now, ledger: &mut Ledger, volumes: BTreeSet<String>) {
        self.kubelet.set_damaged_volumes(volumes);
        self.wake(now, ledger, kubelet::Input::Changed);
    }

    /// Shows what is wrong with this node's clock, or that nothing is.
    pub fn set_clock(&mut self, now: Now, ledger: &mut Ledger, trouble: Option<String>) {
        self.kubelet.set_clock(trouble);
        self.wake(now, ledger, kubelet::Input::Changed);
    }
}

impl Node {
    /// Notes what the disk has lost, a sentence each: nothing is concluded from an absence.
    pub fn lost_records(&mut self, lost: Vec<String>) {
        self.host.lost_records(&mut self.ledger.store, lost);
    }

    /// Tells whether the machine is being shut down, and its pods have stopped.
    pub fn has_shut_down(&self) -> bool {
        self.host.kubelet.has_shut_down()
    }

    /// Tells whether this node is removed, and nothing is left of its pods.
    pub fn has_retired(&self) -> bool {
        self.host.retired.is_some() && self.host.kubelet.is_empty()
    }

    /// Tells whether nothing is lost, as far as this node knows.
    pub fn is_whole(&self) -> bool {
        self.host.health.is_whole()
    }

    /// What was lost is back, or somebody has said that it is lost.
    pub fn forget_the_loss(&mut self, now: Now) {
        self.host.forget_the_loss(now, &mut self.ledger);
        if self.cluster.decides().is_some() {
            self.desk.look_at_everything();
        }
    }

    /// An exchange is done: with a majority of all members, this one counted, nothing can be lacking that was
    /// acknowledged anywhere but here.
    pub(super) fn note_exchanges(&mut self, now: Now) {
        if self.is_whole() {
            return;
        }
        let all: Vec<NodeId> = self.cluster.peers.members.iter().map(|member| member.id).collect();
        let known = 1 + all.iter().filter(|id| self.cluster.peers.has_exchanged(id)).count();
        if known > 1 && known > all.len() / 2 {
            tracing::info!("what the disk had lost is back from the other members");
            self.forget_the_loss(now);
        }
    }

    /// The disk refuses to be written, or takes writes again.
    pub(super) fn disk_changed(&mut self, now: Now, trouble: Option<String>) {
        if self.host.disk_changed(now, &mut self.ledger, trouble) {
            let all = self.cluster.peers.members.iter().map(|member| member.id);
            let answering: Vec<NodeId> = all.filter(|id| self.cluster.peers.answers(id)).collect();
            answering.into_iter().for_each(|peer| self.cluster.exchange(now, &mut self.ledger, peer));
        }
    }

    /// This host has another address.
    pub(super) fn moved(&mut self, now: Now, address: Ipv4Addr) {
        tracing::info!(%address, "this host has another address");
        self.host.machine.moved(address);
        self.host.kubelet.set_host_address(address);
        self.upkeep(now);
        self.host.moved(now, &mut self.ledger);
    }

    /// From the level on that knows of leases, nothing that must never run twice runs without one; nor on a node that has
    /// heard no leader yet, and so does not know the level. That may turn out to be an older one.
    pub(super) fn begin_holding(&mut self, now: Now) {
        self.host.hold_to_leases(now, self.cluster.might_use(Feature::RunLeases));
    }

    /// Tells the leader what this node holds, if it is time to.
    pub(super) fn ask_for_run_leases(&mut self, now: Now) {
        self.begin_holding(now);
        let me = self.ledger.store.node_id();
        let is_holder = || holders(self.cluster.leading.registers()).any(|(_, holder)| holder.node() == me);
        let Some((run, held)) = self.host.claim(now, &mut self.ledger, is_holder) else { return };
        match self.cluster.leading.leader(me) {
            Some(leader) if leader == me => self.asked_for_run_leases(now, me, run, held),
            Some(leader) => self.ledger.out.say(leader, Message::Held { run, held }),
            None => {}
        }
    }

    /// The leader gives leases. One of a former term is not listened to: its successor may have given the slot to another node.
    pub(super) fn leased(&mut self, now: Now, term: Term, run: u64, number: u64, leased: &[Leased]) {
        if term >= self.cluster.leading.term() {
            self.host.leased(now, &mut self.ledger, run, number, leased);
        }
    }
}
