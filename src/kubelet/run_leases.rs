//! Run-lease enforcement for at-most-once pods (`skein_object::hold`), which must never run twice.
//!
//! Such a pod starts only while this node holds a *run-lease* for it, and is stopped when the lease expires. If the
//! agent is too slow or has died, the pod fencer (process `skein-warden`) kills the pod instead.

use std::collections::BTreeMap;

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now};
use skein_object::NoteType;
use skein_object::hold::{self, Slot};

use super::decide::NextStep;
use super::pod::{Context, Worker};
use super::slot::RestartMode;
use super::teardown::MIN_GRACE;
use super::{Kubelet, RuntimeState};

/// This node's claim on the slot of an at-most-once pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotClaim {
    /// The slot.
    pub slot: Slot,
    /// The pod.
    pub pod: Uid,
    /// Whether any container of the pod may be running or starting.
    pub active: bool,
}

/// The slot claims of all at-most-once pods that this node runs or is waiting to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotClaims {
    /// The claims, one per pod.
    pub claims: Vec<SlotClaim>,
    /// Whether `claims` is exhaustive. `false` while orphaned pods with unknown slots are being torn down.
    pub complete: bool,
}

impl Kubelet {
    /// Sets the run-lease expiry of each at-most-once pod. Before the first call, such pods run like any other. Takes
    /// effect with the next input.
    pub fn set_leases(&mut self, now: Now, leases: BTreeMap<Uid, Mono>) {
        self.leases = Some(leases);
        self.apply_leases(now);
    }

    /// Lets at-most-once pods run without run-leases. Takes effect with the next input.
    pub fn disable_leases(&mut self, now: Now) {
        self.leases = None;
        for worker in self.workers.values_mut().filter(|worker| worker.leased) {
            (worker.leased, worker.lease, worker.dirty) = (false, None, true);
            self.due = Some(now.mono);
        }
    }

    /// Passes each at-most-once pod's lease to its worker.
    pub(super) fn apply_leases(&mut self, now: Now) {
        let Some(leases) = &self.leases else { return };
        for worker in self.workers.values_mut().filter(|worker| worker.slot.is_some()) {
            worker.set_lease(now, leases.get(&worker.pod.uid).copied());
            self.due = [self.due, worker.deadline(now.mono)].into_iter().flatten().min();
        }
    }

    /// Returns whether the snapshot is loaded and the runtime has reported at least once.
    pub fn is_synced(&self) -> bool {
        self.buffered.is_none() && self.runtime != RuntimeState::Unknown
    }

    /// Returns this node's slot claims; `None` until [`Self::is_synced`].
    pub fn claims(&self) -> Option<SlotClaims> {
        if !self.is_synced() {
            return None;
        }
        let claims = self.workers.values().filter_map(Worker::claim).collect();
        let complete = self.workers.values().all(|worker| worker.object.is_some() || worker.slot_known);
        Some(SlotClaims { claims, complete })
    }

    /// Returns the run-lease expiry of each at-most-once pod, or time zero for a pod without a lease. Omits pods that
    /// have finished and been cleaned up.
    pub fn deadlines(&self) -> BTreeMap<Uid, Mono> {
        let is_pending = |worker: &&Worker| !worker.terminal || worker.sandboxed;
        let at_most_once =
            self.workers.values().filter(|worker| worker.slot.is_some() && worker.leased).filter(is_pending);
        at_most_once.map(|worker| (worker.pod.uid, worker.lease.unwrap_or_default())).into_map()
    }
}

impl Worker {
    /// Reads the pod's slot, which never changes.
    pub(super) fn read_slot(&mut self, pod: &serde_json::Value) {
        self.slot_known = true;
        self.slot = self.slot.take().or_else(|| hold::slot(pod));
    }

    fn claim(&self) -> Option<SlotClaim> {
        let slot = self.slot.clone()?;
        let active = (self.has_runtime_state || self.in_flight.is_some()) && !self.terminal;
        let wanted = self.object.is_some() && self.teardown.is_none() && !self.terminal && self.failure.is_none();
        (active || wanted).then_some(SlotClaim { slot, pod: self.pod.uid, active })
    }

    fn set_lease(&mut self, now: Now, lease: Option<Mono>) {
        let before = self.may_run(now);
        (self.leased, self.lease) = (true, lease);
        self.dirty |= self.may_run(now) != before;
        if let Some(until) = lease.filter(|until| *until > now.mono) {
            self.wake(until);
        }
    }

    /// Returns whether the pod needs no run-lease or holds a valid one.
    pub(super) fn may_run(&self, now: Now) -> bool {
        self.slot.is_none() || !self.leased || self.lease.is_some_and(|until| now.mono < until)
    }

    /// Stops the containers of a pod without a run-lease, and starts none.
    pub(super) fn wait_for_lease(&mut self, cx: &mut Context<'_>) -> NextStep {
        if self.schedule_kill_all(cx.now.mono + MIN_GRACE, RestartMode::Immediate) {
            self.note(
                cx,
                NoteType::Warning,
                "RunLeaseLost",
                "The run-lease expired because no leader has renewed it; stopping the pod",
            );
        }
        self.kill_next(cx)
    }
}
