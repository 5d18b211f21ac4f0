//! Graceful node shutdown: stops ordinary pods first and critical pods last.
//!
//! As upstream, a pod that a controller can replace elsewhere is marked Failed. Any other pod with restart policy
//! `Always` is only stopped, and runs again after the reboot, when there may be no leader to recreate it.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Mono;
use skein_object::fit;
use skein_state::storage::{Claim, VolumeBinding, VolumeKind};
use skein_state::store::Snapshot;

use super::pod::{Context, PendingStep, Worker};
use super::restart::Policy;
use super::slot::RestartMode;

const TERMINATED: &str = "Pod was terminated in response to imminent node shutdown.";

/// Shutdown deadlines for ordinary and critical pods.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    ordinary: Mono,
    critical: Mono,
    has_leader: bool,
}

impl Shutdown {
    /// Creates the deadlines, reserving the last third of `time` for critical pods.
    pub fn within(now: Mono, time: Duration, has_leader: bool) -> Self {
        Self { ordinary: now + time * 2 / 3, critical: now + time, has_leader }
    }

    /// Stops the ordinary pods, then the critical ones once the ordinary pods have exited or run out of time.
    pub fn advance(self, cx: &mut Context<'_>, workers: &mut BTreeMap<Uid, Worker>) {
        let others_run = workers.values().any(|w| !w.is_critical() && w.is_running()) && cx.now.mono < self.ordinary;
        let already_stopping = |w: &Worker| w.halted || w.is_inactive() || w.teardown.is_some();
        for worker in workers.values_mut().filter(|w| !(already_stopping(w) || others_run && w.is_critical())) {
            let deadline = if worker.is_critical() { self.critical } else { self.ordinary };
            let deadline = deadline.min(cx.now.mono + worker.grace());
            (worker.halted, worker.dirty) = (true, true);
            if worker.policy() == Policy::Always && !self.is_replaced_elsewhere(cx.view, worker) {
                worker.schedule_kill_all(deadline, RestartMode::Immediate);
            } else {
                worker.evict(cx, "Terminated", TERMINATED.into(), deadline);
            }
        }
    }

    fn is_replaced_elsewhere(self, view: &Snapshot, worker: &Worker) -> bool {
        match worker.controller() {
            None | Some("DaemonSet" | "Node") => false,
            // Only a leader may give the pod's name to another.
            Some("StatefulSet") if !self.has_leader => false,
            Some("StatefulSet" | "ReplicaSet") => !worker.is_tied_to_node(view),
            Some(_) => true,
        }
    }
}

impl Worker {
    /// Returns whether the pod has a local volume, or selects this node by name.
    fn is_tied_to_node(&self, view: &Snapshot) -> bool {
        let Some(spec) = self.object.as_ref().and_then(|pod| pod.spec.as_ref()) else { return false };
        let sources = spec.volumes.iter().flatten().filter_map(|it| it.persistent_volume_claim.as_ref());
        let claims = sources.filter_map(|it| Claim::named(view, &self.key.namespace, &it.claim_name));
        claims.filter_map(|it| VolumeBinding::of_claim(view, it.entry.uid)).any(|it| it.kind == VolumeKind::Local)
            || fit::only_node(spec).is_some()
            || spec.node_selector.as_ref().is_some_and(|it| it.contains_key("kubernetes.io/hostname"))
    }

    /// Returns whether a container of the pod is running or starting.
    pub fn is_running(&self) -> bool {
        let starting = matches!(self.in_flight.as_ref().map(|u| &u.pending), Some(PendingStep::Start { .. }));
        starting || self.slots.iter().any(|s| s.running().is_some())
    }

    /// Returns the kind of the pod's controller.
    pub fn controller(&self) -> Option<&str> {
        let mut owners = self.object.as_ref()?.metadata.owner_references.iter().flatten();
        owners.find(|owner| owner.controller == Some(true)).map(|owner| &*owner.kind)
    }
}
