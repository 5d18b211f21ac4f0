//! The built-in controllers. Each has one module and one row in `registry`, which also explains how to add one.
//!
//! A controller is a pure function of a [`Snapshot`]: it compares the desired state of one object with the observed
//! state and returns the [`Change`]s that move them closer, all applied as `Author::Leader`. The node owns the work
//! queue, applies the changes, and enforces the rule that makes this safe: a key is reconciled again only on a snapshot
//! that reflects every change of its previous plan, including rejected ones. Otherwise a stale snapshot would cause
//! every pod to be created twice.
//!
//! Every controller is:
//! - *idempotent*: reconciling a converged snapshot gives an empty plan;
//! - *bounded*: one plan changes at most [`MAX_DEPENDENTS_PER_PLAN`] dependents, and the rest follow once those are visible;
//! - *deterministic*: the same snapshot, key and time give the same plan, including the names of new objects;
//! - *triggered by what it reads*: [`affected()`] returns a key after every visible change that may alter its plan.
//!   Time-based wakeups are requested through [`Plan::requeue`].
//!
//! A controller must act only on what the snapshot shows. The only pod status it may write is the reason for a
//! disruption; the rest belongs to the pod's node.
//!
//! Four controllers clean up: `namespace` empties terminating namespaces, `garbage` deletes dependents of deleted
//! owners, `pod_garbage` deletes pods that nothing else will, and `taint_eviction` evicts pods that do not tolerate a
//! user's taint. Handled elsewhere are endpoints (a projection in `routing`), the taints and conditions of unreachable
//! nodes (a projection in `store`), and the ConfigMap `kube-root-ca.crt` (`trust` is the only sans-IO module that knows
//! the CA).
//!
//! # Unreachable nodes
//!
//! No controller deletes a pod because its node is unreachable. Once the pod is *lost* (see `node`), it no longer
//! counts as a replica or in any status. It is still marked for deletion if the user asks for that, by deleting the
//! pod, its owner or its namespace, or by scaling its ReplicaSet to zero. It then stays Terminating until its node
//! returns and stops it, its Node is deleted, or a user force-deletes it.

mod admission_policy;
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
mod image_pins;
mod image_volume;
mod job;
mod names;
mod namespace;
mod node;
mod owner;
mod pod;
mod pod_garbage;
mod priority_class;
mod registry;
mod reload;
mod relocation;
mod replica_set;
mod replication_controller;
mod resource_quota;
mod revisions;
mod rollback;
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

pub use affected::{affected, always, keys_for_entry};
pub use caretaker::{is_made_by_caretaker, reconcile_as_caretaker};
pub use horizontal_pod_autoscaler::{
    CollectedMetrics, MetricQuery, MetricResult, MetricsRequest, PodUsage, ScaleHistory, metrics_request,
    plan as scale_by_load,
};
pub use registry::Controller;
pub use service_account_token::{Unsigned, holds_token};

use skein_base::time::Now;
use skein_object::cause::Cause;
use skein_object::{Key, Note, NoteType, kinds};
use skein_state::store::{Change, Entry, Snapshot, class};

/// Maximum number of dependents that one plan creates, deletes or edits (upstream's `BurstReplicas`).
pub const MAX_DEPENDENTS_PER_PLAN: usize = 500;

/// The result of one reconcile.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Changes to apply, in order, as `Author::Leader`.
    pub changes: Vec<Change>,
    /// Events to record.
    pub notes: Vec<Note>,
    /// Delay after which to reconcile the key again even if nothing changes.
    pub requeue: Option<Duration>,
    /// A Secret that needs a token. Only I/O code can sign one.
    pub unsigned: Option<Unsigned>,
}

impl Plan {
    /// Requests another reconcile after `wait`, unless an earlier one is already requested.
    fn requeue_after(&mut self, wait: Duration) {
        self.requeue = Some(self.requeue.map_or(wait, |w| w.min(wait)));
    }

    /// Keeps only the changes that `allowed` accepts, and drops the token request because a caretaker signs no tokens.
    /// If any change is dropped, all Events are dropped too, since they may describe it.
    fn restrict(mut self, allowed: impl FnMut(&Change) -> bool) -> Self {
        let before = self.changes.len();
        self.changes.retain(allowed);
        self.unsigned = None;
        if self.changes.len() < before {
            self.notes.clear();
        }
        self
    }
}

/// Reconciles the object at `key` against `view`. Returns an empty plan if the object is gone or does not deserialize
/// as its kind.
pub fn reconcile(controller: Controller, view: &Snapshot, key: &Key, now: Now) -> Plan {
    complete(view, key, (controller.row().reconcile)(view, key, now), now)
}

/// Like [`reconcile`], for a caller that drops the Events. The changes are the same, but costly advice is left out.
pub fn reconcile_without_advice(controller: Controller, view: &Snapshot, key: &Key, now: Now) -> Plan {
    match controller {
        Controller::Volume => complete(view, key, volume::reconcile_with(view, key, now, false), now),
        _ => reconcile(controller, view, key, now),
    }
}

/// Applies the rules that hold for the plans of all controllers.
fn complete(view: &Snapshot, key: &Key, plan: Plan, now: Now) -> Plan {
    let plan = image_volume::mount_claims(view, plan);
    let plan = image_pins::pin_images(view, plan);
    rollback::gate::restrict(view, key, plan, now.wall)
}

/// Returns the name of the ServiceAccount in `kube-system` that `controller` acts as, for admission of its changes.
pub fn account(controller: Controller) -> &'static str {
    controller.row().account
}

/// Builds the Event to record when `change`, planned by the reconcile of `key`, was rejected for the reason `why`.
/// Returns `None` where upstream records none either.
pub fn refused(controller: Controller, view: &Snapshot, key: &Key, change: &Change, why: &str) -> Option<Note> {
    controller.row().refused?(view.get(key)?, change, why)
}
fn note(about: &Entry, kind: NoteType, component: &'static str, reason: &'static str, message: String) -> Note {
    Note {
        regarding: about.key.clone(),
        uid: about.uid,
        field_path: String::new(),
        kind,
        reason,
        message,
        component,
        cause: None,
    }
}

/// Builds the Event on `owner` about what it did to its `dependent`.
fn dependent_note(
    owner: &Entry,
    component: &'static str,
    reason: &'static str,
    dependent: &Key,
    message: String,
) -> Note {
    note(owner, NoteType::Normal, component, reason, message).because(Cause::dependent(dependent))
}

/// Returns whether the object is a projection, which every node computes locally. A projection is neither deleted nor
/// waited for; it disappears with its source.
fn is_projection(entry: &Entry) -> bool {
    class::is_projection(&entry.key, class::manager(|label| entry.labels.get(label).map(String::as_str)))
}

/// Returns whether objects can be created in `namespace`: it exists and is not terminating.
fn is_namespace_active(view: &Snapshot, namespace: &str) -> bool {
    view.get(&Key::cluster(&kinds::NAMESPACE, namespace)).is_some_and(|e| !e.terminating)
}
