//! A ReplicaSet of a Deployment, with its observed state and planned edits.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSetCondition;
use serde_json::Value;

use skein_base::time::Wall;
use skein_object::typed::Workload;
use skein_object::{Key, json, kinds};
use skein_state::store::{Change, Entry, Snapshot};

use super::super::node::Nodes;
use super::super::{edit, pod};
use super::params::DeploymentParams;

/// Annotation with the revision number, on ReplicaSets and on the Deployment.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// Annotation with the Deployment's `spec.replicas` when this set was last scaled. Distinguishes scaling from a
/// rollout.
pub const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
/// Annotation with the Deployment's `replicas + maxSurge` when this set was last scaled. The base for proportional
/// scaling.
pub const MAX: &str = "deployment.kubernetes.io/max-replicas";

/// A ReplicaSet during one Deployment reconcile.
#[derive(Debug)]
pub struct ReplicaSetState {
    /// `metadata.name`.
    pub name: String,
    /// `spec.replicas`, including planned edits.
    pub replicas: i32,
    /// `status.replicas`.
    pub actual: i32,
    /// `status.readyReplicas`.
    pub ready: i32,
    /// `status.availableReplicas`.
    pub reported_available: i32,
    /// Number of pods in the snapshot that are not finished, terminating or lost.
    pub live: i32,
    /// Creation time, or the maximum time if the set is only planned.
    pub created: Wall,
    /// Whether the ReplicaSet controller has observed the latest spec.
    pub observed: bool,
    /// The `ReplicaFailure` condition, if any.
    pub failure: Option<ReplicaSetCondition>,
    /// The object, including planned edits.
    pub object: Value,
    /// The stored object, or `None` if the set is only planned.
    pub entry: Option<Arc<Entry>>,
    edited: bool,
}

impl ReplicaSetState {
    /// Reads a ReplicaSet from `entry`.
    pub fn of(view: &Snapshot, nodes: &mut Nodes<'_>, entry: &Arc<Entry>) -> Self {
        let object = entry.value();
        let set = Workload::of(&object);
        let status = set.status();
        let count = |number: u64| i32::try_from(number).unwrap_or(i32::MAX);
        let active = view.controlled_by(entry.uid, &kinds::POD).filter(|e| pod::active(e));
        let live = active.filter(|e| !nodes.is_lost(e)).count();
        Self {
            name: entry.key.name.clone(),
            replicas: set.spec().replicas().map_or(1, count),
            actual: status.replicas().map_or(0, count),
            ready: status.ready_replicas().map_or(0, count),
            reported_available: status.available_replicas().map_or(0, count),
            live: i32::try_from(live).unwrap_or(i32::MAX),
            created: set.metadata().creation_timestamp().unwrap_or_default(),
            observed: set.metadata().generation() <= status.observed_generation(),
            failure: status.conditions().named("ReplicaFailure").and_then(|it| json::typed(it.json())),
            object,
            entry: Some(Arc::clone(entry)),
            edited: false,
        }
    }

    /// Returns the state of a set that has yet to be created.
    pub fn planned(name: String, object: Value) -> Self {
        Self {
            name,
            replicas: 0,
            actual: 0,
            ready: 0,
            reported_available: 0,
            live: 0,
            created: Wall(i64::MAX),
            observed: false,
            failure: None,
            object,
            entry: None,
            edited: false,
        }
    }

    /// Returns the number of available pods that can be relied on. The status lags, so it is capped by `replicas` and
    /// `live`.
    pub fn available(&self) -> i32 {
        self.reported_available.min(self.replicas).min(self.live)
    }

    /// Returns the current or desired number of pods, whichever is larger.
    pub fn pods(&self) -> i32 {
        self.replicas.max(self.live)
    }

    /// Returns whether `spec.replicas` is positive.
    pub fn active(&self) -> bool {
        self.replicas > 0
    }

    /// Returns whether the set is being deleted.
    pub fn terminating(&self) -> bool {
        self.entry.as_ref().is_some_and(|e| e.terminating)
    }

    /// Returns the revision: 0 if the annotation is missing, `None` if it is not a number.
    pub fn revision(&self) -> Option<i64> {
        edit::annotation(&self.object, REVISION).map_or(Some(0), |r| r.parse().ok())
    }

    /// Parses the [`DESIRED`] or [`MAX`] annotation.
    pub fn count(&self, annotation: &str) -> Option<i32> {
        edit::annotation(&self.object, annotation)?.parse().ok()
    }

    /// Sets an annotation.
    pub fn annotate(&mut self, name: &str, value: &str) {
        self.edited |= edit::annotate(&mut self.object, name, value);
    }

    /// Sets `spec.replicas` and records the Deployment's current size in the annotations.
    pub fn resize(&mut self, replicas: i32, params: &DeploymentParams) {
        self.annotate(DESIRED, &params.replicas.to_string());
        self.annotate(MAX, &params.max_pods().to_string());
        if self.replicas != replicas {
            self.replicas = replicas;
            self.edited = true;
        }
        self.object["spec"]["replicas"] = replicas.into();
    }

    /// Copies the Deployment's `minReadySeconds`.
    pub fn set_min_ready(&mut self, seconds: i32) {
        let spec = &mut self.object["spec"];
        if spec["minReadySeconds"].as_i64().unwrap_or(0) != i64::from(seconds) {
            spec["minReadySeconds"] = seconds.into();
            self.edited = true;
        }
    }

    /// Returns the change that creates or updates the set, if needed.
    pub fn change(self) -> Option<Change> {
        match self.entry {
            Some(entry) if self.edited => Some(edit::update(&entry, self.object)),
            Some(_) => None,
            None => Some(Change::Create {
                key: Key::of(&self.object).expect("a planned ReplicaSet is named"),
                object: self.object,
            }),
        }
    }
}

/// Sums `count` over `sets`, saturating.
pub fn sum<'a>(sets: impl IntoIterator<Item = &'a ReplicaSetState>, count: impl Fn(&ReplicaSetState) -> i32) -> i32 {
    sets.into_iter().fold(0, |n, set| n.saturating_add(count(set)))
}
