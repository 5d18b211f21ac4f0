//! What should exist: one file or folder a controller, and a row in `registry`, which says how to add one.
//!
//! Each controller is a pure function of a [`Snapshot`]: it compares what is asked of one object with what the view
//! shows and returns the [`Change`]s that bring the two closer, all of them made as `Author::Leader`. The node owns
//! the queue of keys, makes the changes, and keeps the one rule that makes this safe: a key is reconciled again only
//! on a view that contains all changes of its last reconcile, rejected ones counted (else a view that lags makes a
//! second pod for every first one).
//!
//! What holds of every controller:
//! - *idempotent*: reconciling a settled view gives an empty plan;
//! - *bounded*: one plan makes at most [`BURST`] changes of dependants, the rest follows when those are visible;
//! - *deterministic*: the same view, key and time give the same plan, names of new objects included;
//! - *woken by what it reads*: [`affected`] names a key after every visible change that may alter its plan, except
//!   for the passing of time, which [`Plan::again`] asks for.
//!
//! It must never act on what the view does not show, and of a pod's status write nothing but why it has to go: the rest is its node's.
//!
//! A terminating namespace is emptied by `namespace`, dependants of what is gone by `garbage`, pods nobody else will
//! end by `pod_garbage`, those that do not tolerate a user's taint by `taint_eviction`. Not here: endpoints (a
//! projection of `routing`), the taints and conditions of nodes that do not answer (a projection of `store`), and the
//! ConfigMap `kube-root-ca.crt` (its content is the certificate authority's, which no pure room but `trust` knows).
//!
//! # Nodes that come and go
//!
//! A pod whose node does not answer is deleted by nobody here. Once it is *lost* (`node`), it does not count: not as
//! a replica, not in any status. Deletion marks it all the same where its user asked for it (of the pod, of its owner
//! or namespace, or a ReplicaSet of none): it stays Terminating until its node is back and ends it, its Node is
//! deleted, or a user deletes it by force.

mod affected;
mod api_service;
mod caretaker;
mod claim;
mod cluster_role;
mod cron_job;
mod custom_resources;
mod daemon_set;
mod deployment;
mod disruption;
mod edit;
mod ephemeral_volume;
mod garbage;
mod horizontal_pod_autoscaler;
mod job;
mod names;
mod namespace;
mod node;
mod owner;
mod pod;
mod pod_garbage;
mod priority_class;
mod registry;
mod replica_set;
mod replication_controller;
mod resource_quota;
mod revisions;
mod service_account;
mod service_account_token;
mod stateful_set;
mod storage_defaults;
mod taint_eviction;
mod volume;
mod volume_snapshot;
mod volumes;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use affected::{affected, always, concerned};
pub use caretaker::{MADE_BY_CARETAKER, is_made_by_caretaker, look_after};
pub use horizontal_pod_autoscaler::{
    Answer, Measured, Memory as Load, PodUse, Question, Survey, plan as scale_by_load, survey,
};
pub use registry::Controller;
pub use service_account_token::{Unsigned, holds_token};

use skein_base::time::Now;
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::store::{Change, Entry, Snapshot, class};

/// How many dependants one plan creates, deletes or edits at most (upstream's `BurstReplicas`).
pub const BURST: usize = 500;

/// What one reconcile wants done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Changes to make, in order, as `Author::Leader`.
    pub changes: Vec<Change>,
    /// What to tell the user.
    pub notes: Vec<Note>,
    /// Reconcile the key again after so long even if nothing changes.
    pub again: Option<Duration>,
    /// A Secret to be filled with a token, which only the edge can sign.
    pub unsigned: Option<Unsigned>,
}

impl Plan {
    /// Asks for another look after `wait`, or earlier if that was asked for already.
    fn look_again(&mut self, wait: Duration) {
        self.again = Some(self.again.map_or(wait, |w| w.min(wait)));
    }

    /// Keeps the changes that `may` be made, and no token: a caretaker has none signed. If some may not, the plan tells nothing: it may
    /// not have been done.
    fn only(mut self, may: impl FnMut(&Change) -> bool) -> Self {
        let before = self.changes.len();
        self.changes.retain(may);
        self.unsigned = None;
        if self.changes.len() < before {
            self.notes.clear();
        }
        self
    }
}

/// Compares what is asked of the object at `key` with what `view` shows. An object that is gone, or whose shape does
/// not fit its kind, gives an empty plan.
pub fn reconcile(controller: Controller, view: &Snapshot, key: &Key, now: Now) -> Plan {
    (controller.row().reconcile)(view, key, now)
}

/// Returns the ServiceAccount of `kube-system` in whose name a controller acts, for whoever is asked about what it does.
pub fn account(controller: Controller) -> &'static str {
    controller.row().account
}

/// Words what the user is told when `change`, wanted by the reconcile of `key`, was refused because of `why`.
/// `None` where upstream says nothing either.
pub fn refused(controller: Controller, view: &Snapshot, key: &Key, change: &Change, why: &str) -> Option<Note> {
    controller.row().refused?(view.get(key)?, change, why)
}

fn note(about: &Entry, kind: NoteType, component: &'static str, reason: &'static str, message: String) -> Note {
    Note { regarding: about.key.clone(), uid: about.uid, field_path: String::new(), kind, reason, message, component }
}

/// Tells whether every node computes the object for itself: such a one is neither deleted nor waited
/// for, it goes with what it is computed from.
fn computed(entry: &Entry) -> bool {
    class::is_projection(&entry.key, class::keeper(|label| entry.labels.get(label).map(String::as_str)))
}

/// Tells whether objects can be created in `namespace`: it exists and is not being deleted.
fn open(view: &Snapshot, namespace: &str) -> bool {
    view.get(&Key::cluster(&kinds::NAMESPACE, namespace)).is_some_and(|e| !e.terminating)
}
