//! All pure rooms as one machine: `handle(now, input) -> outputs`. It dispatches, it does not decide.
//!
//! ```text
//! input -> store / kubelet -> settle: visible changes wake controllers, scheduler, kubelet, routing, whose wishes
//!          are committed in turn, until nothing is left to do now -> outputs
//! ```
//!
//! Who may touch what:
//! * `ledger`: the store, who waits for it, and what goes out. It is lent to every part for one call.
//! * `cluster`: this node among the others: members, gossip, the election, what a majority decides.
//! * `office`: what a leader does, or a caretaker: controllers, scheduler, run-leases, upkeep.
//! * `guard`: who gets what: removals, keys, certificates, the rights of workers.
//! * `host`: what this machine does: kubelet, disk, routes.
//!
//! Each has its state for itself. What concerns several, such as an election that is won, is a method of [`Node`], which
//! hands it on.
//!
//! Invariants:
//! * *Read your writes*: a snapshot that shows a write is published before the write is answered.
//! * *Acknowledged is durable*: a request is answered only when its records are on disk.
//! * *No runaway work*: a key is reconciled again only on a view that holds all changes of its last
//!   reconcile.
//! * *One decides*: controllers and scheduler run only while this node is the established leader, or the caretaker of a side
//!   that hears none.
//! * *Nothing holds up the loop*: records are merged, keys reconciled and pods placed a slice a turn; while [`Node::is_busy`] or
//!   [`Node::has_work`], turns follow each other.
//! * *Durable before told*: peers hear of a write only once it is on this node's disk.

pub mod io;
pub mod message;

mod accounts;
mod cluster;
mod guard;
mod host;
mod ledger;
mod notes;
mod office;
mod requests;
mod run_leases;
mod slice;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use sha2::{Digest, Sha256};

use skein_auth::trust::{ClusterSettings, Role};
use skein_base::ids::{ClusterId, Revision};
use skein_base::time::Now;
use skein_consensus::election::{self, Ballot, Registers};
use skein_consensus::membership;
use skein_kubelet as kubelet;
use skein_object::kinds;
use skein_object::pod_security::Level;
use skein_routing as routing;
use skein_state::gossip;
use skein_state::store::{self, OpenReport, Snapshot, Store, WatchEvent};

use cluster::{Asker, Cluster, Office};
use guard::Guard;
use host::{Host, Machine};
use ledger::Ledger;
use office::Desk;
use slice::Slice;

pub use cluster::{CARETAKER, LEADER, leads, leases, partition};
pub use guard::{Done, Order, Petition, Succession, granted_report, keys_in};
pub use io::{Effect, Input, Request, Review};
pub use office::classify;

pub use skein_control::controllers::{Answer, Measured, PodUse, Question, Survey};

/// What a node is told at its start.
pub struct Config {
    /// This node's name in the cluster.
    pub name: String,
    /// The host's address, at which the API is served.
    pub address: Ipv4Addr,
    /// The API's port.
    pub api_port: u16,
    /// The address of the `kubernetes` Service.
    pub api_address: Ipv4Addr,
    /// This node's pod range.
    pub pod_range: Ipv4Net,
    /// The cluster.
    pub cluster: ClusterId,
    /// What is the same for all its members.
    pub settings: ClusterSettings,
    /// Where other members dial this one, on its address.
    pub mesh_port: u16,
    /// The ballot on this node's disk. Its founder's names it alone as voter; a joiner's is empty.
    pub ballot: Ballot,
    /// The registers on this node's disk: the founder's own membership record, or the table that a joiner was given.
    pub registers: Registers,
    /// How long a horizon takes, of which a member may be 30 behind: a day.
    pub horizon: std::time::Duration,
    /// So many tombstones are collected at once where all members are there.
    pub tombstones: usize,
    /// Until when each pod may run that must never run twice, as an earlier run of this node has told its warden.
    pub leases: BTreeMap<skein_base::ids::Uid, skein_base::time::Mono>,
    /// Where members may be whose address is not known yet: those of a joiner's token.
    pub seeds: Vec<SocketAddrV4>,
    /// The agent's feature level: [`skein_base::features::LEVEL`], but for tests of mixed clusters.
    pub level: u32,
    /// Whether it runs no pods and is a member for its vote.
    pub witness: bool,
    /// What the cluster's default Pod Security Standard is to be at least.
    pub pod_security: Option<Level>,
    /// The agent's data folder, which is no pod's business.
    pub folder: PathBuf,
    /// The certificate of the cluster's authority, PEM, which every namespace shows.
    pub authority: String,
    /// The store's own.
    pub store: store::Config,
    /// The kubelet's own.
    pub kubelet: kubelet::Config,
    /// The routes' own.
    pub routing: routing::Config,
}

/// One node: every room that decides, and the state between them. A part is lent the ledger, and what else it needs, for a call.
pub struct Node {
    ledger: Ledger,
    cluster: Cluster,
    desk: Desk,
    guard: Guard,
    host: Host,
    slice: Slice,
    /// Whether the last turn left something to be decided.
    left: bool,
    /// Up to where the rooms have seen the store's changes.
    seen: Revision,
}

/// How often the rooms may wake each other in one turn; what is left waits for the next input.
const ROUNDS: usize = 16;

impl Node {
    /// Makes a node of the records on its disk.
    pub fn new(config: Config, records: impl IntoIterator<Item = Vec<u8>>, now: Now) -> (Self, OpenReport) {
        let run = config.store.incarnation;
        let mut cluster = Cluster::new(&config, seed(&config.store.seed, run), now.mono);
        cluster.read_members();
        let is_worker = cluster.peers.members.ever(&config.store.node).is_some_and(|me| me.role == Role::Worker);
        let guard = Guard::new(config.store.key.clone(), config.store.seed, run);
        let (_, keys) = keys_in(cluster.leading.registers(), &config.store.key);
        let (desk, machine) = (Desk::new(&config), Machine::new(&config));
        let host = Host::new(machine, run, config.leases, config.authority, config.kubelet, config.routing);
        let (store, report) = Store::open_with(config.store, keys, is_worker, records, now);
        let seen = store.snapshot().revision();
        let ledger = Ledger::new(store, config.name, config.ballot.term, is_worker);
        let mut node = Self { ledger, cluster, desk, guard, host, slice: Slice::default(), left: false, seen };
        node.read_roll(now);
        node.cluster.learn_horizon(now, &mut node.ledger);
        node.cluster.show_all_leases(now, &mut node.ledger);
        (node, report)
    }

    /// Returns the cluster as it is shown now.
    pub fn snapshot(&self) -> &Snapshot {
        self.ledger.store.snapshot()
    }

    /// Returns all live records, for the log's compaction.
    pub fn records(&self) -> Vec<Arc<[u8]>> {
        self.ledger.store.live_records()
    }

    /// Begins: wakes every room with what the store holds.
    pub fn start(&mut self, now: Now) -> Vec<Effect> {
        self.show_roll(now);
        self.say_whether_able(now);
        self.members_changed(now);
        self.elect(now, election::Input::Tick);
        self.upkeep(now);
        self.host.look_again(now, &mut self.ledger);
        self.begin_holding(now);
        self.host.wake(now, &mut self.ledger, kubelet::Input::Changed);
        self.settle(now);
        self.outputs(now)
    }

    /// Takes an input and returns what is to be done, in order.
    pub fn handle(&mut self, now: Now, input: Input) -> Vec<Effect> {
        let now = self.agreed_time(now);
        self.slice.begin();
        match input {
            Input::Request { id, request } => self.request(now, id, request),
            Input::Persisted(id) => {
                for (ticket, committed) in self.ledger.store.persisted(id) {
                    if let Some(waiter) = self.ledger.shown(ticket) {
                        self.tell(now, waiter, committed);
                    }
                }
                self.cluster.tell_what_waited(now, &mut self.ledger, id);
                self.ledger.durable = id;
                self.finish_exchanges(now);
            }
            Input::Received { from, messages } => self.received(now, from, messages),
            Input::Connected(peer) => self.cluster.connected(now, &mut self.ledger, peer),
            Input::Gone { peer, reset } => self.gone(now, peer, reset),
            Input::Refused(peer) => self.watch_peers(now, membership::Input::Refused(peer)),
            Input::Saved(id) => self.elect(now, election::Input::Saved(id)),
            Input::GrantSaved { is_durable } => self.grant_saved(now, is_durable),
            Input::Join { id, request } => self.asked_to_join(now, Asker::Here(id), request),
            Input::Address(address) => self.moved(now, address),
            Input::Resolver(dns) => self.host.set_resolver(dns),
            Input::Observed(observation) => self.host.observed(now, &mut self.ledger, observation),
            Input::Tick => self.tick(now),
            Input::Disk { trouble } => self.disk_changed(now, trouble),
            Input::DamagedVolumes(volumes) => self.host.set_damaged_volumes(now, &mut self.ledger, volumes),
            Input::Shutdown(time) => self.host.wake(now, &mut self.ledger, kubelet::Input::Shutdown(time)),
            Input::Leave => self.leave(now),
            Input::Recover { id, force } => self.recover(now, id, force),
            Input::Order { id, order } => self.order(now, id, *order),
            Input::Reviewed { id, result } => self.reviewed(now, id, result),
            Input::Measured(measured) => self.measured(now, measured),
            Input::Note(note) => self.ledger.note(now, &note),
            Input::Overstepped { worker, what } => self.cluster.overstepped(now, &mut self.ledger, worker, what),
            Input::Continue => {}
        }
        self.merge_arrivals(now);
        self.settle(now);
        self.outputs(now)
    }

    fn tick(&mut self, now: Now) {
        self.ledger.store.tick(now);
        // An exchange that brought nothing has no batch whose end would be the moment.
        self.finish_exchanges(now);
        self.elect(now, election::Input::Tick);
        self.watch_peers(now, membership::Input::Tick);
        self.cluster.gossip(now, &mut self.ledger, gossip::Input::Tick);
        self.cluster.give_up_on_joining(now, &mut self.ledger.out);
        self.give_up_on_reviews(now);
        self.measure_load(now);
        self.rebalance(now);
        self.look_after_duty(now);
        self.give_up_on_leases(now);
        self.keep_leases(now);
        self.raise_level(now);
        self.keep_guard(now);
        self.judge_conduct(now);
        self.cluster.review_removals(now, &mut self.ledger);
        self.cluster.doubt_connections(now, &mut self.ledger);
        self.take_care(now);
        self.cluster.look_at_partings(now, &mut self.ledger);
        self.keep_granting(now);
        self.ask_for_run_leases(now);
        self.tidy_up(now);
        self.host.follow_unsaved_deletions(now, &mut self.ledger);
        self.host.wake(now, &mut self.ledger, kubelet::Input::Tick);
    }

    /// Lets the rooms react to visible changes, and to each other, until all is quiet.
    fn settle(&mut self, now: Now) {
        for _ in 0..ROUNDS {
            self.cluster.look_for_returns(now);
            let events = self.fresh_events();
            self.dispatch(now, &events);
            self.left = false;
            if let Some(office) = self.may_act(now) {
                self.desk.place_pods(now, &mut self.ledger, &mut self.cluster, &mut self.slice, office);
                self.run_work(now, office);
                self.left = self.desk.is_due(now);
            }
            self.ledger.tell_losses(now);
            self.host.refresh_traffic(now, &mut self.ledger, self.seen);
            if self.ledger.store.snapshot().revision() == self.seen {
                break;
            }
        }
    }

    /// Returns by what right this node may carry out now what it decides, if it may.
    fn may_act(&mut self, now: Now) -> Option<Office> {
        let office = self.cluster.decides()?;
        let able = !self.cluster.gives_way(now, office)
            && !self.must_learn_first(now)
            && !self.cluster.peers.is_too_old(&self.ledger.store)
            && self.host.health.check(&self.ledger.name).is_ok();
        able.then_some(office)
    }

    /// Tells whether this node may lack what its disk has lost and others hold, and so must not decide yet.
    fn must_learn_first(&mut self, now: Now) -> bool {
        self.host.health.must_learn_first(now.mono, self.cluster.peers.members.iter().count())
    }

    /// Returns how many bytes of records are not durable yet.
    pub fn unsaved_bytes(&self) -> usize {
        self.ledger.store.unsaved().1
    }

    /// Tells whether records wait to be merged: the next turn should come at once, and no more records before it.
    pub fn is_busy(&self) -> bool {
        self.cluster.is_busy()
    }

    /// Returns how many records of members this run has refused.
    pub fn refused_records(&self) -> u64 {
        self.ledger.store.refusals().values().sum()
    }

    /// Tells whether more is to be decided at once than went into the last turn: the next one should come as soon as there is nothing
    /// else to do.
    pub fn has_work(&self) -> bool {
        self.left
    }

    /// Returns what was shown since the last look, oldest first.
    fn fresh_events(&mut self) -> Vec<Arc<WatchEvent>> {
        let view = self.ledger.store.snapshot();
        if view.revision() == self.seen {
            return Vec::new();
        }
        let mut events = Vec::new();
        for kind in view.kinds() {
            match view.events_since(kind, self.seen) {
                Ok(fresh) => events.extend(fresh.cloned()),
                // Nothing is decided on Events.
                Err(_) if *kind == kinds::EVENT => {}
                // More happened at once than the history holds: look at everything of this kind again.
                Err(_) => self.desk.work.look_again(),
            }
        }
        events.sort_by_key(|e| e.revision);
        self.seen = view.revision();
        events
    }

    fn dispatch(&mut self, now: Now, events: &[Arc<WatchEvent>]) {
        let decides = self.cluster.decides().is_some();
        if self.desk.work.must_look_again() {
            if decides {
                self.desk.look_at_everything();
            }
            self.host.look_again(now, &mut self.ledger);
        }
        for event in events {
            self.cluster.notice(now, &self.ledger.store, event);
            if decides {
                self.desk.notice(now, self.ledger.store.snapshot(), event);
            }
            self.desk.rebalancing.notice(now.mono, event);
            self.ledger.recorder.notice(event);
            self.host.notice(now, &mut self.ledger, event);
        }
        if events.iter().any(|e| e.key().kind == &kinds::NODE) {
            self.refresh_directory();
            self.tell_election(now);
        }
        self.host.hear(now, &mut self.ledger, events);
    }

    /// Gathers the outputs of this turn: what must be written, what is shown, answers, then the rest.
    fn outputs(&mut self, now: Now) -> Vec<Effect> {
        self.answer_leases(now);
        self.cluster.tell_news(now, &mut self.ledger);
        self.cluster.horizons.say_standing_to_all(now, &mut self.ledger, false);
        let mut effects = self.cluster.horizons.take_displaced();
        effects.extend(self.ledger.batch());
        effects.extend(self.ledger.publication());
        effects.extend(self.host.deadlines());
        effects.extend(self.ledger.out.take());
        effects
    }
}

/// Draws the number from which this run's timing comes.
fn seed(seed: &[u8; 32], run: u64) -> u64 {
    let digest = Sha256::new_with_prefix(b"timing").chain_update(seed).chain_update(run.to_be_bytes()).finalize();
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(bytes)
}
