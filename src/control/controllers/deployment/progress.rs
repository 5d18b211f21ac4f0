//! Deployment status: replica counts and rollout progress, which is all that `kubectl rollout status` reads.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus};

use skein_base::time::Wall;
use skein_object::time::KubeTime;

use super::DeploymentSync;
use super::conditions::{
    AVAILABLE, PROGRESSING, REPLICA_FAILURE, condition, has_reason, put, remove, renew_condition, set_condition,
};
use super::set::{ReplicaSetState, sum};

const DONE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";

impl DeploymentSync<'_> {
    /// Records a pause or resume in the conditions, so that paused time does not count against the progress deadline. A
    /// rollout that has already timed out stays timed out.
    pub fn check_paused_conditions(&mut self) {
        if self.params.deadline.is_none() || has_reason(&self.status, PROGRESSING, TIMED_OUT) {
            return;
        }
        let was_paused = has_reason(&self.status, PROGRESSING, PAUSED);
        let (reason, message) = match (was_paused, self.params.paused) {
            (false, true) => (PAUSED, "Deployment is paused"),
            (true, false) => ("DeploymentResumed", "Deployment is resumed"),
            _ => return,
        };
        set_condition(&mut self.status, PROGRESSING, "Unknown", reason, message, self.now);
    }

    /// Returns the status with current replica counts and the `Available` condition.
    pub fn calculate_status(&self) -> DeploymentStatus {
        let available = sum(&self.sets, |s| s.reported_available);
        let mut status = DeploymentStatus {
            observed_generation: self.object["metadata"]["generation"].as_i64(),
            replicas: non_zero(sum(&self.sets, |s| s.actual)),
            updated_replicas: non_zero(self.newest.map_or(0, |i| self.sets[i].actual)),
            ready_replicas: non_zero(sum(&self.sets, |s| s.ready)),
            available_replicas: non_zero(available),
            unavailable_replicas: non_zero((sum(&self.sets, |s| s.replicas) - available).max(0)),
            ..self.status.clone()
        };
        let (value, reason, message) = if available >= self.params.min_available() {
            ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
        } else {
            ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
        };
        set_condition(&mut status, AVAILABLE, value, reason, message, self.now);
        status
    }

    /// Like `calculate_status`, but also updates the rollout conditions and requeues for the progress deadline.
    pub fn rollout_status(&mut self) -> DeploymentStatus {
        let mut status = self.calculate_status();
        match self.params.deadline {
            None => remove(&mut status, PROGRESSING),
            // A complete rollout stays complete, whatever happens to its pods later.
            Some(_) if status.replicas == status.updated_replicas && has_reason(&status, PROGRESSING, DONE) => {}
            Some(deadline) => self.update_progress(&mut status, deadline),
        }
        match self.failure() {
            Some(failure) if condition(&status, REPLICA_FAILURE) != Some(&failure) => put(&mut status, failure),
            Some(_) => {}
            None => remove(&mut status, REPLICA_FAILURE),
        }
        status
    }

    fn update_progress(&mut self, status: &mut DeploymentStatus, deadline: Duration) {
        let what = match self.newest {
            Some(newest) => format!("ReplicaSet {:?}", self.sets[newest].name),
            None => format!("Deployment {:?}", self.entry.key.name),
        };
        if self.complete(status) {
            let message = format!("{what} has successfully progressed.");
            set_condition(status, PROGRESSING, "True", DONE, message, self.now);
        } else if progressing(&self.before, status) {
            let message = format!("{what} is progressing.");
            renew_condition(status, PROGRESSING, "True", "ReplicaSetUpdated", message, self.now);
        } else if due(status, deadline).is_some_and(|due| due < self.now.wall) {
            let message = format!("{what} has timed out progressing.");
            set_condition(status, PROGRESSING, "False", TIMED_OUT, message, self.now);
        }
        if let Some(due) = due(status, deadline) {
            let left = u64::try_from(due.0.saturating_sub(self.now.wall.0)).unwrap_or(0);
            // Add a second, because condition timestamps have one-second resolution.
            self.plan.requeue_after(Duration::from_micros(left) + Duration::from_secs(1));
        }
    }

    /// Returns whether the stored status describes a complete rollout.
    pub fn was_complete(&self) -> bool {
        self.complete(&self.before)
    }

    fn complete(&self, status: &DeploymentStatus) -> bool {
        let all = non_zero(self.params.replicas);
        let counts = [status.updated_replicas, status.replicas, status.available_replicas];
        counts.iter().all(|n| n.filter(|n| *n != 0) == all)
            && status.observed_generation >= self.object["metadata"]["generation"].as_i64()
    }

    /// Returns the `ReplicaFailure` condition of a set, preferring the newest set's.
    fn failure(&self) -> Option<DeploymentCondition> {
        let newest = self.newest.and_then(|i| self.sets[i].failure.as_ref());
        let failure = newest.or_else(|| self.sets.iter().find_map(|s: &ReplicaSetState| s.failure.as_ref()))?;
        Some(DeploymentCondition {
            last_transition_time: failure.last_transition_time.clone(),
            last_update_time: failure.last_transition_time.clone(),
            message: failure.message.clone(),
            reason: failure.reason.clone(),
            status: failure.status.clone(),
            type_: failure.type_.clone(),
        })
    }
}

/// Returns whether there are more updated pods, fewer old pods, or more ready or available pods than `before`.
fn progressing(before: &DeploymentStatus, after: &DeploymentStatus) -> bool {
    let n = |count: Option<i32>| count.unwrap_or(0);
    let old = |s: &DeploymentStatus| n(s.replicas) - n(s.updated_replicas);
    n(after.updated_replicas) > n(before.updated_replicas)
        || old(after) < old(before)
        || n(after.ready_replicas) > n(before.ready_replicas)
        || n(after.available_replicas) > n(before.available_replicas)
}

/// Returns the time at which the rollout times out, or `None` if it is complete or has already timed out.
fn due(status: &DeploymentStatus, deadline: Duration) -> Option<Wall> {
    let progress = condition(status, PROGRESSING)?;
    match progress.reason.as_deref() {
        Some(DONE | TIMED_OUT) => None,
        _ => Some(progress.last_update_time.as_ref().map(Wall::of).unwrap_or_default() + deadline),
    }
}

/// Maps 0 to `None`, as Kubernetes omits zero counts.
fn non_zero(count: i32) -> Option<i32> {
    Some(count).filter(|n| *n != 0)
}
