//! The pods of a Job. Each pod is one attempt.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use skein_base::time::Wall;
use skein_object::time::KubeTime;
use skein_state::store::Entry;

use crate::controllers::node::Nodes;
use crate::controllers::{Plan, edit, pod};

use super::{Sync, TRACKING};

/// The annotation and label with an indexed pod's index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// The state of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Pending or running.
    Active,
    /// On a lost node, so the outcome is unknown.
    Lost,
    /// Terminating, and replaced only once it has stopped.
    Terminating,
    Succeeded,
    Failed,
}

/// A pod of a Job.
#[derive(Debug)]
pub struct Attempt {
    pub entry: Arc<Entry>,
    pub pod: Pod,
    pub state: State,
    /// Whether the pod has the tracking finalizer.
    pub tracked: bool,
    /// Whether the pod's node is lost.
    lost: bool,
}

impl Attempt {
    /// Classifies a pod, and requeues `plan` for when the pod will be lost.
    pub fn of(entry: Arc<Entry>, spec: &JobSpec, nodes: &mut Nodes<'_>, plan: &mut Plan) -> Self {
        let left = if entry.is_finished() { None } else { nodes.until_lost(&entry) };
        if let Some(left) = left.filter(|left| !left.is_zero()) {
            plan.requeue_after(left);
        }
        let lost = left.is_some_and(|left| left.is_zero());
        let object = entry.value();
        let waits = spec.pod_replacement_policy.as_deref() == Some("Failed");
        let is_ended = object["metadata"]["deletionGracePeriodSeconds"] == 0 || entry.node.is_none();
        let state = match entry.phase.as_deref() {
            Some("Succeeded") => State::Succeeded,
            Some("Failed") => State::Failed,
            _ if entry.terminating && waits && !is_ended => State::Terminating,
            // A deleted pod counts as failed, since its outcome may never be reported.
            _ if entry.terminating => State::Failed,
            _ if lost => State::Lost,
            _ => State::Active,
        };
        Self {
            tracked: edit::has_finalizer(&object, TRACKING),
            pod: entry.typed().unwrap_or_default(),
            state,
            lost,
            entry,
        }
    }

    pub fn is_ready(&self) -> bool {
        pod::ready_since(&self.pod).is_some()
    }

    /// Returns whether the pod is neither finished nor terminating.
    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Active | State::Lost)
    }

    /// Returns whether the pod is terminating on a node that can still report the outcome.
    pub fn is_terminating(&self) -> bool {
        self.entry.terminating && !self.entry.is_finished() && !self.lost
    }

    /// Returns the pod's completion index, if it is valid for the Job.
    pub fn index_of(&self, spec: &JobSpec) -> Option<i32> {
        let index: i32 = self.pod.metadata.annotations.as_ref()?.get(INDEX)?.parse().ok()?;
        (0..spec.completions.unwrap_or_default()).contains(&index).then_some(index)
    }

    /// Returns the container statuses, init containers first.
    pub fn containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        let status = self.pod.status.as_ref();
        let lists = status.map(|s| [&s.init_container_statuses, &s.container_statuses]);
        lists.into_iter().flatten().flatten().flatten()
    }

    /// Returns the best estimate of when the pod finished.
    pub fn finish_time(&self) -> Wall {
        let terminated = self.containers().filter_map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        let metadata = &self.pod.metadata;
        // `deletionTimestamp` is the end of the grace period.
        let grace = metadata.deletion_grace_period_seconds.unwrap_or(0);
        let deleted = metadata.deletion_timestamp.as_ref().map(|at| Wall(Wall::of(at).0 - Wall::from_secs(grace).0));
        let created = metadata.creation_timestamp.as_ref().map(Wall::of);
        terminated.map(Wall::of).max().or(deleted).or(created).unwrap_or(Wall(0))
    }
}

/// Returns the unfinished indexes that have no pod, in ascending order.
pub fn free_indexes<'a>(sync: &'a Sync<'_>) -> impl Iterator<Item = i32> + 'a {
    let is_working = |a: &&Attempt| matches!(a.state, State::Active | State::Terminating);
    let used_indexes: BTreeSet<i32> =
        sync.attempts.iter().filter(is_working).filter_map(|a| a.index_of(sync.spec)).collect();
    let all = 0..sync.spec.completions.unwrap_or_default();
    all.filter(move |index| !used_indexes.contains(index) && !sync.is_done(*index))
}
