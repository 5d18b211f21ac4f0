//! What a node does for all while it leads, or looks after a side that hears no leader: runs controllers and the scheduler,
//! gives run-leases, and keeps the state small and in order.
//!
//! ```text
//! visible change -> work ──keys due──> controllers ──plan──> reviewing (webhooks) -> securing -> store
//!                └> placement ──pods that wait──> scheduler ──bindings──> store
//! now and then   -> upkeep, merging, collecting (tombstones), epochs (long histories), granting (run-leases), rebalancing
//! ```
//!
//! `duty` watches whether any of that gets done, and has another node lead if not.

mod collecting;
mod duty;
mod epochs;
mod granting;
mod merging;
mod placement;
mod preempting;
mod queue;
mod rebalancing;
mod reviewing;
mod scaling;
mod securing;
mod sweep;
mod upkeep;
mod work;

use skein_base::time::Now;
use skein_state::store::{Snapshot, WatchEvent};

use super::cluster::Cluster;
use super::ledger::Ledger;
use super::{Config, Node};

use collecting::Collecting;
use duty::Duty;
use epochs::Epochs;
use granting::Granting;
use placement::Placement;
use rebalancing::Rebalancing;
use reviewing::Reviews;
use scaling::Scaling;
use securing::Securing;
use upkeep::Upkeep;
use work::WorkQueue;

pub(super) use granting::holders;
pub use securing::classify;
pub(super) use work::Work;

/// What lies on the desk of whoever is in office. On all other nodes there is nothing on it but what every node looks after.
pub(super) struct Desk {
    pub work: WorkQueue,
    pub upkeep: Upkeep,
    pub rebalancing: Rebalancing,
    reviews: Reviews,
    scaling: Scaling,
    securing: Securing,
    placement: Placement,
    duty: Duty,
    granting: Granting,
    collecting: Collecting,
    epochs: Epochs,
}

impl Desk {
    pub fn new(config: &Config) -> Self {
        Self {
            upkeep: Upkeep::default(),
            work: WorkQueue::default(),
            rebalancing: Rebalancing::default(),
            reviews: Reviews::default(),
            scaling: Scaling::default(),
            securing: Securing::new(config.folder.clone(), config.pod_security),
            placement: Placement::default(),
            duty: Duty::default(),
            granting: Granting::default(),
            collecting: Collecting::new(config.horizon, config.tombstones),
            epochs: Epochs::default(),
        }
    }

    /// This node was elected.
    pub fn take_office(&mut self, now: Now, ledger: &mut Ledger, cluster: &Cluster) {
        self.forget_reviews(now, ledger);
        self.granting = Granting::default();
        self.collecting.begin(now.mono, &mut ledger.store, cluster.peers.members.iter().count());
        self.look_at_everything();
    }

    /// Another node decides from now on, or nobody.
    pub fn leave_office(&mut self, now: Now, ledger: &mut Ledger) {
        self.forget_reviews(now, ledger);
        self.work.rest();
        self.placement.rest();
        self.granting = Granting::default();
    }

    /// Wakes controllers and scheduler with all there is.
    pub fn look_at_everything(&mut self) {
        self.work.look_at_everything();
        self.placement.start();
    }

    /// Wakes controllers and scheduler with a visible change.
    pub fn notice(&mut self, now: Now, view: &Snapshot, event: &WatchEvent) {
        self.work.add_all(skein_control::controllers::affected(event, view), now.mono);
        self.placement.notice(event);
    }

    /// Tells whether more is due than went into this turn.
    pub fn is_due(&self, now: Now) -> bool {
        self.placement.has_more() || self.work.is_due(now.mono)
    }

    /// A pod's binding is shown.
    pub fn binding_shown(&mut self) {
        self.placement.binding_shown();
        self.duty.done();
    }
}

impl Node {
    /// Makes what is missing of what every cluster has, and renews the leases of nodes.
    pub(super) fn upkeep(&mut self, now: Now) {
        let Desk { upkeep, securing, .. } = &mut self.desk;
        upkeep.run(now, &mut self.ledger, &mut self.cluster, &self.host.machine, securing);
    }

    /// Does what is due about names that a merge has left in disorder, long histories and tombstones.
    pub(super) fn tidy_up(&mut self, now: Now) {
        self.desk.put_in_order(now, &mut self.ledger, &mut self.cluster);
        self.desk.epochs.cut_histories(now, &mut self.ledger, &mut self.cluster);
        if self.desk.upkeep.is_due(now.mono) {
            self.upkeep(now);
        }
        if let Some(proposal) = self.desk.collect_tombstones(now, &mut self.ledger.store, &mut self.cluster) {
            self.elect(now, proposal);
        }
    }
}
