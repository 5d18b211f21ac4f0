//! Graceful node shutdown: stops ordinary pods first and critical pods last.
//!
//! As upstream, a pod that a controller can replace elsewhere is marked Failed. A DaemonSet, static or unowned pod with
//! restart policy `Always` is only stopped, and runs again after the reboot, because nothing would recreate it.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::Mono;

use super::pod::{Context, PendingStep, Worker};
use super::restart::Policy;
use super::slot::RestartMode;

const TERMINATED: &str = "Pod was terminated in response to imminent node shutdown.";

/// Shutdown deadlines for ordinary and critical pods.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    ordinary: Mono,
    critical: Mono,
}

impl Shutdown {
    /// Creates the deadlines, reserving the last third of `time` for critical pods.
    pub fn within(now: Mono, time: Duration) -> Self {
        Self { ordinary: now + time * 2 / 3, critical: now + time }
    }

    /// Stops the ordinary pods, then the critical ones once the ordinary pods have exited or run out of time.
    pub fn advance(self, cx: &mut Context<'_>, workers: &mut BTreeMap<Uid, Worker>) {
        let others_run = workers.values().any(|w| !w.is_critical() && w.is_running()) && cx.now.mono < self.ordinary;
        let already_stopping = |w: &Worker| w.halted || w.is_inactive() || w.teardown.is_some();
        for worker in workers.values_mut().filter(|w| !(already_stopping(w) || others_run && w.is_critical())) {
            let deadline = if worker.is_critical() { self.critical } else { self.ordinary };
            let deadline = deadline.min(cx.now.mono + worker.grace());
            (worker.halted, worker.dirty) = (true, true);
            if worker.policy() == Policy::Always && matches!(worker.controller(), None | Some("DaemonSet" | "Node")) {
                worker.schedule_kill_all(deadline, RestartMode::Immediate);
            } else {
                worker.evict(cx, "Terminated", TERMINATED.into(), deadline);
            }
        }
    }
}

impl Worker {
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
