//! Leader tasks: the work that the leader, or the caretaker of a partition without one, does for the whole cluster.
//! Runs the controllers and the scheduler, grants run-leases, and compacts and repairs the state.
//!
//! ```text
//! watch event -> work ──due keys──> controllers ──plan──> admission (webhooks) -> pod_security -> store
//!             └> placement ──pending pods──> scheduler ──bindings──> store
//! periodically -> upkeep, conflicts, gc (tombstones), epochs (long histories), lease_granter, rebalancing,
//!                 relocation
//! ```
//!
//! `self_check` verifies that this work gets done, and transfers leadership if it does not.

mod admission;
mod conflicts;
mod epochs;
mod first_status;
mod gc;
mod lease_granter;
mod placement;
mod pod_security;
mod preemption;
mod queue;
mod rebalancing;
mod relocation;
mod scaling;
mod self_check;
mod sweep;
mod upkeep;
mod work;

use skein_base::time::Now;
use skein_state::store::{Snapshot, Store, WatchEvent};

use super::cluster::Cluster;
use super::ledger::Ledger;
use super::sleep::Deadline;
use super::{Config, Node};

use admission::Reviews;
use epochs::Epochs;
use gc::TombstoneGc;
use lease_granter::LeaseGranter;
use placement::Placement;
use pod_security::PodSecurityState;
use rebalancing::Rebalancing;
use relocation::Relocation;
use scaling::Scaling;
use self_check::SelfCheck;
use upkeep::Upkeep;
use work::WorkQueue;

pub(super) use lease_granter::holders;
pub use pod_security::classify;
pub(super) use work::Work;

/// The state of the leader tasks. On a node that is neither leader nor caretaker, only the per-node upkeep is active.
pub(super) struct LeaderTasks {
    pub work: WorkQueue,
    pub upkeep: Upkeep,
    pub rebalancing: Rebalancing,
    relocation: Relocation,
    reviews: Reviews,
    scaling: Scaling,
    pod_security: PodSecurityState,
    placement: Placement,
    self_check: SelfCheck,
    lease_granter: LeaseGranter,
    gc: TombstoneGc,
    epochs: Epochs,
}

impl LeaderTasks {
    pub fn new(config: &Config) -> Self {
        Self {
            upkeep: Upkeep::default(),
            work: WorkQueue::default(),
            rebalancing: Rebalancing::default(),
            relocation: Relocation::default(),
            reviews: Reviews::default(),
            scaling: Scaling::default(),
            pod_security: PodSecurityState::new(config.dir.clone(), config.pod_security),
            placement: Placement::default(),
            self_check: SelfCheck::default(),
            lease_granter: LeaseGranter::default(),
            gc: TombstoneGc::new(config.watermark_interval, config.tombstone_threshold),
            epochs: Epochs::default(),
        }
    }

    /// Counts the pending pods that are due, deferred and unschedulable.
    pub fn pending_pods(&self) -> [usize; 3] {
        self.placement.lengths()
    }

    /// Starts the leader tasks after this node was elected.
    pub fn start(&mut self, now: Now, ledger: &mut Ledger, cluster: &Cluster) {
        self.forget_reviews(now, ledger);
        self.lease_granter = LeaseGranter::default();
        self.gc.begin(now.mono, &mut ledger.store, cluster.peers.members.iter().count());
        self.resync();
    }

    /// Stops the leader tasks when this node steps down.
    pub fn stop(&mut self, now: Now, ledger: &mut Ledger) {
        self.forget_reviews(now, ledger);
        self.work.clear();
        self.placement.clear();
        self.relocation = Relocation::default();
        self.lease_granter = LeaseGranter::default();
    }

    /// Schedules a full resync of the controllers and the scheduler.
    pub fn resync(&mut self) {
        self.work.start_resync();
        self.placement.start();
    }

    /// Wakes the controllers and the scheduler with a watch event.
    pub fn on_event(&mut self, now: Now, view: &Snapshot, event: &WatchEvent) {
        self.work.add_all(skein_control::controllers::affected(event, view), now.mono);
        self.placement.on_event(event);
        self.relocation.on_event(event);
    }

    /// Returns whether more work is due than fit into this iteration.
    pub fn is_due(&self, now: Now) -> bool {
        self.placement.has_more() || self.work.is_due(now.mono)
    }

    /// Records that a pod's binding has become visible.
    pub fn on_binding_visible(&mut self) {
        self.placement.on_binding_visible();
        self.self_check.reset();
    }

    /// Returns the time of the next timed work.
    pub fn deadline(&self, store: &Store, is_leader: bool) -> Deadline {
        let on_any_node = self
            .self_check
            .deadline()
            .min(self.upkeep.deadline())
            .min(self.scaling.deadline())
            .min(self.rebalancing.deadline())
            .min(self.epochs.deadline(store))
            .or_now_if(!self.reviews.is_idle());
        if !is_leader {
            return on_any_node;
        }
        on_any_node
            .min(self.work.deadline())
            .min(self.placement.deadline())
            .min(self.lease_granter.deadline())
            .min(self.gc.deadline())
            .or_now_if(!self.relocation.is_idle() || store.unresolved_since().is_some())
    }
}

impl Node {
    /// Creates the missing built-in objects and renews the node Leases.
    pub(super) fn upkeep(&mut self, now: Now) {
        let LeaderTasks { upkeep, pod_security, .. } = &mut self.leader_tasks;
        upkeep.run(now, &mut self.ledger, &mut self.cluster, &self.host.machine, pod_security);
    }

    /// Runs the due maintenance: name conflicts after merges, history compaction and tombstone collection.
    pub(super) fn run_maintenance(&mut self, now: Now) {
        self.leader_tasks.resolve_conflicts(now, &mut self.ledger, &mut self.cluster);
        self.leader_tasks.epochs.compact_histories(now, &mut self.ledger, &mut self.cluster);
        if self.leader_tasks.upkeep.is_due(now.mono) {
            self.upkeep(now);
        }
        if let Some(proposal) = self.leader_tasks.collect_tombstones(now, &mut self.ledger.store, &mut self.cluster) {
            self.elect(now, proposal);
        }
    }
}
