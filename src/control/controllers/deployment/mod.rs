//! Deployment controller: rolls out a pod template by scaling one ReplicaSet per template. This is upstream's
//! algorithm, one step per reconcile.
//!
//! A step scales the newest set up as far as `maxSurge` allows, or else the older sets down as far as `maxUnavailable`
//! allows, and reports progress in the status. The next step follows once the ReplicaSet statuses reflect the previous
//! one. Upstream trusts those statuses, which lag. This controller also counts the pods in the snapshot, so the bounds
//! hold at all times: counted pods never exceed `replicas + maxSurge`, and available pods are never scaled below
//! `replicas - maxUnavailable`.
//!
//! Lost pods (see `super::node`) are not counted, so a rollout continues without a partitioned node. Only the Recreate
//! strategy waits for them, as upstream does: they may still be running, and Recreate guarantees that old and new pods
//! never overlap. The wait ends when the node returns, its Node is deleted, or the pods are force-deleted.
//!
//! A rollback is a rollout to the template of an old set, which becomes the newest again.

mod clean_up;
mod conditions;
mod params;
mod progress;
mod recreate;
mod revision;
mod rollout;
mod scale;
mod set;
mod stored;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DeploymentStatus;
use serde_json::Value;

use skein_base::order::Order as _;
use skein_base::time::Now;
use skein_object::cause::Cause;
use skein_object::{Key, Note, NoteType, Selector, hold, kinds};
use skein_state::store::{Change, Entry, Precondition, Snapshot};

use super::node::Nodes;
use super::rollback::gate;
use super::{Plan, edit, is_namespace_active, note, owner};

use conditions::{PROGRESSING, condition, set_condition};
use params::DeploymentParams;
use set::ReplicaSetState;
use stored::StoredDeployment;

pub use params::int_or_percent;

/// Source component of this controller's Events.
const COMPONENT: &str = "deployment-controller";

/// Reconciles the ReplicaSets of the Deployment at `key` by one step.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, false)
}

/// Like [`reconcile`], but without a leader. Scales the Deployment and rolls out one that is new on this side of the
/// partition. Replacing pods of an older template waits for a leader, unless the annotation [`hold::PARTITION`] is
/// `run`.
pub fn reconcile_as_caretaker(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, true)
}

fn reconcile_with(view: &Snapshot, key: &Key, now: Now, leaderless: bool) -> Plan {
    let Some(pinned) = gate::pinned(view, key) else { return Plan::default() };
    let entry = &pinned.entry;
    let Some(deployment) = entry.typed::<StoredDeployment>() else { return Plan::default() };
    let spec = &deployment.spec;
    let Some(selector) = owner::selector(&spec.selector) else { return Plan::default() };
    let claimed = owner::claim(view, entry, &selector, &kinds::REPLICA_SET, |_| true);
    if !claimed.changes.is_empty() {
        // Edit an adopted set only once the snapshot shows the adoption: two updates of one object cannot both pass the
        // `unchanged` precondition.
        return Plan { changes: claimed.changes, ..Plan::default() };
    }
    let mut nodes = Nodes::new(view, now.wall);
    let sets = claimed.objects.iter().map(|e| ReplicaSetState::of(view, &mut nodes, e)).collect();
    let mut params = DeploymentParams::of(spec);
    if hold::is_hold(deployment.metadata.annotations.as_ref()) {
        params.disable_surge();
    }
    let mut step = DeploymentSync::new(view, now, entry, params, sets, deployment);
    step.waits_for_leader = leaderless && step.rollout_needs_leader();
    if pinned.is_exclusive {
        step.params.rolling = false;
        // The older sets may have no pods, so a pause must not keep the newest from getting its own.
        step.params.paused &= step.newest.is_some() && step.active_older().is_empty();
    }
    let mut plan = step.run();
    plan.changes
        .retain(|change| !(pinned.is_altered && matches!(change, Change::Update { .. }) && change.key() == key));
    plan
}

/// Returns the selector by which a Deployment adopts ReplicaSets.
pub fn selector(deployment: &Entry) -> Option<Selector> {
    owner::selector(&deployment.typed::<StoredDeployment>()?.spec.selector)
}

/// Builds the Event for a ReplicaSet that could not be created.
pub fn refused(deployment: &Entry, change: &Change, why: &str) -> Option<Note> {
    let Change::Create { key, .. } = change else { return None };
    let message = format!("Failed to create new replica set {:?}: {why}", key.name);
    Some(note(deployment, NoteType::Warning, COMPONENT, "ReplicaSetCreateError", message))
}

/// State of one Deployment reconcile: the inputs and the plan so far.
struct DeploymentSync<'a> {
    view: &'a Snapshot,
    now: Now,
    entry: &'a Arc<Entry>,
    params: DeploymentParams,
    /// All ReplicaSets in name order, followed by the one to be created, if any.
    sets: Vec<ReplicaSetState>,
    /// Index in `sets` of the current template's ReplicaSet.
    newest: Option<usize>,
    /// Name of the current template's ReplicaSet, which may not exist yet. `hash` is the template's hash.
    name: String,
    hash: String,
    /// The Deployment's spec, generation and updated annotations.
    object: Value,
    /// Whether the annotations have changed.
    edited: bool,
    /// Whether the rollout has to wait for a leader.
    waits_for_leader: bool,
    /// The stored status.
    before: DeploymentStatus,
    /// The stored status plus the conditions set in this step.
    status: DeploymentStatus,
    plan: Plan,
}

impl<'a> DeploymentSync<'a> {
    fn new(
        view: &'a Snapshot,
        now: Now,
        entry: &'a Arc<Entry>,
        params: DeploymentParams,
        sets: Vec<ReplicaSetState>,
        deployment: StoredDeployment,
    ) -> Self {
        let object = stored::raw(entry, &deployment.metadata);
        let status = deployment.status.unwrap_or_default();
        let template = &object["spec"]["template"];
        let hash = revision::hash(template, status.collision_count.unwrap_or(0));
        let name = revision::set_name(&entry.key.name, &hash);
        let newest = revision::newest(&sets, template, &name);
        let (before, plan) = (status.clone(), Plan::default());
        let (edited, waits_for_leader) = (false, false);
        Self {
            view,
            now,
            entry,
            params,
            sets,
            newest,
            name,
            hash,
            object,
            edited,
            waits_for_leader,
            before,
            status,
            plan,
        }
    }

    fn run(mut self) -> Plan {
        self.sync_newest();
        let status = if self.entry.terminating {
            self.calculate_status()
        } else {
            self.check_paused_conditions();
            if self.params.paused || self.waits_for_leader || self.is_scaling_event() {
                self.scale();
                if self.params.paused {
                    self.clean_up();
                }
                self.calculate_status()
            } else if self.params.rolling {
                self.rolling_update();
                self.rollout_status()
            } else {
                self.recreate();
                self.rollout_status()
            }
        };
        self.finish(status)
    }

    /// Returns whether pods of an older template need replacing and the Deployment does not allow that without a
    /// leader.
    fn rollout_needs_leader(&self) -> bool {
        let under_way = self.newest.is_none() && !self.sets.is_empty() || !self.active_older().is_empty();
        let may_run = edit::annotation(&self.object, hold::PARTITION) == Some(hold::RUN);
        under_way && !may_run
    }

    /// Updates the annotations of the newest set, if it exists, and the Deployment's revision.
    fn sync_newest(&mut self) {
        let Some(newest) = self.newest else { return };
        let older = self.last_revision();
        let set = &mut self.sets[newest];
        revision::annotate(set, &self.object, older);
        set.set_min_ready(self.params.min_ready_seconds);
        self.adopt_revision(newest);
        if condition(&self.status, PROGRESSING).is_none() {
            // A revision without a status: the last step created the set, and the work queue postponed its status.
            self.report_newest(newest, !self.edited && self.before.observed_generation.is_none());
        }
    }

    /// Starts the progress deadline, if there is one, for a set that was created or else found.
    fn report_newest(&mut self, newest: usize, is_created: bool) {
        if self.params.deadline.is_some() {
            let (reason, verb) =
                if is_created { ("NewReplicaSetCreated", "Created") } else { ("FoundNewReplicaSet", "Found") };
            let message = format!("{verb} new replica set {:?}", self.sets[newest].name);
            set_condition(&mut self.status, PROGRESSING, "True", reason, message, self.now);
        }
    }

    /// Returns the highest revision among the older sets.
    fn last_revision(&self) -> i64 {
        self.older().filter_map(|i| self.sets[i].revision()).max().unwrap_or(0)
    }

    fn adopt_revision(&mut self, newest: usize) {
        if let Some(revision) = edit::annotation(&self.sets[newest].object, set::REVISION) {
            self.edited |= edit::annotate(&mut self.object, set::REVISION, revision);
        }
    }

    /// Returns the index of the current template's set, planning its creation if needed. Returns `None` if it cannot be
    /// created now.
    fn ensure_newest(&mut self) -> Option<usize> {
        if self.newest.is_some() {
            return self.newest;
        }
        if !is_namespace_active(self.view, &self.entry.key.namespace) {
            return None;
        }
        let key = Key::new(&kinds::REPLICA_SET, self.entry.key.namespace.clone(), self.name.clone());
        if self.view.get(&key).is_some() {
            // Hash collision: the set is not this Deployment's, or it would be the newest. The next step hashes with
            // the new count.
            self.status.collision_count = Some(self.status.collision_count.unwrap_or(0).saturating_add(1));
            return None;
        }
        let mut set = revision::new_set(self.entry, &self.object, &self.params, &self.name, &self.hash);
        revision::annotate(&mut set, &self.object, self.last_revision());
        let newest = self.sets.len();
        self.sets.push(set);
        self.newest = Some(newest);
        let replicas = self.newest_size(newest);
        self.resize(newest, replicas);
        self.adopt_revision(newest);
        self.report_newest(newest, true);
        Some(newest)
    }

    /// Returns the indices of all sets but the newest.
    fn older(&self) -> impl Iterator<Item = usize> + use<> {
        let newest = self.newest;
        (0..self.sets.len()).filter(move |i| Some(*i) != newest)
    }

    /// Returns the indices of the older sets with `replicas > 0`, oldest first.
    fn active_older(&self) -> Vec<usize> {
        let mut older: Vec<usize> = self.older().filter(|i| self.sets[*i].active()).collect();
        older.order_by_key(|i| (self.sets[*i].created, self.sets[*i].name.clone()));
        older
    }

    /// Scales a set and records an Event. The Deployment's size is annotated on the set even if the count is unchanged.
    fn resize(&mut self, index: usize, replicas: i32) {
        let set = &mut self.sets[index];
        let before = set.replicas;
        set.resize(replicas, &self.params);
        if before != replicas {
            let direction = if before < replicas { "up" } else { "down" };
            let message = format!("Scaled {direction} replica set {} from {before} to {replicas}", set.name);
            let note = note(self.entry, NoteType::Normal, COMPONENT, "ScalingReplicaSet", message);
            self.plan.notes.push(if before < replicas {
                note
            } else {
                note.because(Cause::ScaledDown(set.name.clone()))
            });
        }
    }

    /// Converts the result of the step into a plan.
    fn finish(mut self, status: DeploymentStatus) -> Plan {
        self.plan.changes.extend(self.sets.into_iter().filter_map(ReplicaSetState::change));
        if self.edited {
            let mut object = self.entry.value();
            object["metadata"]["annotations"] = self.object["metadata"]["annotations"].take();
            self.plan.changes.push(edit::update(self.entry, object));
        }
        if status != self.before {
            let status = serde_json::to_value(status).expect("a status serialises");
            let when = Precondition::same(self.entry);
            self.plan.changes.push(Change::Status { key: self.entry.key.clone(), status, when });
        }
        self.plan
    }
}
