//! The holder's side of run-leases: requests leases for this node's exactly-one pods and computes each pod's deadline.
//!
//! A node reports every slot that it holds or wants to start, and runs no slot that it has not reported. A lease is
//! measured from the time of the request, and the node uses only [`USED_FRACTION`] of it, so the pod has stopped by the
//! time the leader considers the lease expired.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now};
use skein_kubelet::{SlotClaim, SlotClaims};
use skein_object::hold::Slot;

use crate::Effect;
use crate::ledger::Ledger;
use crate::run_leases::{RunLease, SlotReport};
use crate::sleep::Deadline;

use super::Host;

/// Maximum duration of a run-lease.
pub(crate) const RUN_LEASE: Duration = Duration::from_secs(15);
/// The fraction of a lease that a node uses: two thirds.
const USED_FRACTION: (u32, u32) = (2, 3);
/// Interval between lease renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between requests while a lease is missing, or has less than [`URGENT_REMAINDER`] left. A new leader
/// grants only the second request, and between sites its election takes seconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const URGENT_REMAINDER: Duration = Duration::from_secs(6);
/// Number of requests remembered. A response to an older one is too late to be useful.
const MAX_REQUESTS: usize = 16;

/// The run-leases of this node's pods.
#[derive(Debug, Default)]
pub(super) struct LeaseHolder {
    /// The number of this run of the agent.
    run: u64,
    /// Sequence number of the last request.
    number: u64,
    /// Send time of each recent request.
    requests: BTreeMap<u64, Mono>,
    /// The pod requested for each slot, and the first request that named it.
    wanted: BTreeMap<Slot, (Uid, u64)>,
    /// The deadline of each pod.
    leases: BTreeMap<Uid, Mono>,
    /// Time of the next request.
    next: Mono,
    /// Whether the kubelet has been set to require leases.
    enforced: bool,
    /// The deadlines last emitted in [`Effect::Deadlines`].
    published: BTreeMap<Uid, Mono>,
}

impl LeaseHolder {
    /// Creates the state with the leases left from an earlier run.
    pub fn new(run: u64, leases: BTreeMap<Uid, Mono>) -> Self {
        Self { run, leases, ..Self::default() }
    }

    /// Makes the next request due now, because a pod was bound to this node or has stopped.
    pub fn request_soon(&mut self) {
        self.next = Mono::default();
    }

    /// Builds the next request for `claims`. It names one pod per slot, preferring the one that may be running.
    fn request(&mut self, now: Mono, claims: &SlotClaims) -> SlotReport {
        self.number += 1;
        self.requests.insert(self.number, now);
        while self.requests.len() > MAX_REQUESTS {
            self.requests.pop_first();
        }
        let mut chosen: BTreeMap<&Slot, &SlotClaim> = BTreeMap::new();
        let mut has_duplicates = false;
        for claim in &claims.claims {
            match chosen.get(&claim.slot) {
                Some(other) if other.active || !claim.active => has_duplicates |= claim.active,
                _ => drop(chosen.insert(&claim.slot, claim)),
            }
        }
        let before = std::mem::take(&mut self.wanted);
        let since = |slot: &Slot, pod: Uid| match before.get(slot) {
            Some((known, number)) if *known == pod => *number,
            _ => self.number,
        };
        self.wanted = chosen.into_iter().map(|(s, c)| (s.clone(), (c.pod, since(s, c.pod)))).into_map();
        let wanted = &self.wanted;
        self.leases.retain(|pod, _| wanted.values().any(|(wanted, _)| wanted == pod));
        SlotReport {
            number: self.number,
            complete: claims.complete && !has_duplicates,
            slots: self.wanted.iter().map(|(slot, (pod, _))| (slot.clone(), *pod)).into_map(),
        }
    }

    /// Applies the leases granted for request `number`. Returns whether any is new or extended.
    fn accept(&mut self, number: u64, leased: &[RunLease]) -> bool {
        let Some(sent_at) = self.requests.get(&number).copied() else { return false };
        let mut changed = false;
        for RunLease { slot, pod, millis } in leased {
            // Ignore a grant for a request from before the slot was last released: the leader may have concluded from
            // the release that the pod has stopped.
            let known = self.wanted.get(slot).is_some_and(|(wanted, first)| wanted == pod && *first <= number);
            if !known {
                continue;
            }
            let time = Duration::from_millis(*millis).min(RUN_LEASE) * USED_FRACTION.0 / USED_FRACTION.1;
            let until = self.leases.entry(*pod).or_default();
            changed |= sent_at + time > *until;
            *until = (*until).max(sent_at + time);
        }
        changed
    }

    /// Returns whether any requested pod lacks a valid lease.
    fn is_missing_lease(&self, now: Mono) -> bool {
        self.wanted.values().any(|(pod, _)| self.leases.get(pod).is_none_or(|until| *until <= now))
    }
}

impl Host {
    /// Starts or stops enforcing run-leases for exactly-one pods. `needed` is whether the cluster uses them, as far as
    /// this node knows.
    pub(super) fn enforce_leases(&mut self, now: Now, needed: bool) {
        if needed == self.run_leases.enforced {
            return;
        }
        self.run_leases.enforced = needed;
        if needed {
            self.kubelet.set_leases(now, self.run_leases.leases.clone());
        } else {
            self.kubelet.disable_leases(now);
        }
    }

    /// Returns the run number and the slot report for the leader, if one is due. `is_holder` says whether the leader
    /// may be waiting for a report even though this node holds nothing.
    pub(super) fn due_slot_report(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        is_holder: impl FnOnce() -> bool,
    ) -> Option<(u64, SlotReport)> {
        if !self.run_leases.enforced || now.mono < self.run_leases.next {
            return None;
        }
        let claims = self.kubelet.claims()?;
        let idle = claims.claims.is_empty() && self.run_leases.wanted.is_empty();
        let before = self.run_leases.leases.len();
        let report = self.run_leases.request(now.mono, &claims);
        if self.run_leases.leases.len() != before {
            self.leases_changed(now, ledger);
        }
        let pause =
            if self.run_leases.is_missing_lease(now.mono + URGENT_REMAINDER) { RETRY_INTERVAL } else { RENEW_INTERVAL };
        self.run_leases.next = now.mono + pause;
        (!idle || is_holder()).then_some((self.run_leases.run, report))
    }

    /// Applies the leases that the leader granted in response to a request.
    pub fn on_leases_granted(&mut self, now: Now, ledger: &mut Ledger, run: u64, number: u64, leased: &[RunLease]) {
        if run == self.run_leases.run && self.run_leases.accept(number, leased) {
            self.leases_changed(now, ledger);
        }
    }

    fn leases_changed(&mut self, now: Now, ledger: &mut Ledger) {
        self.kubelet.set_leases(now, self.run_leases.leases.clone());
        self.wake(now, ledger, skein_kubelet::Input::Tick);
    }

    /// Returns the pods' deadlines if they have changed. The effect must precede the start of any pod that needs it.
    pub fn deadlines(&mut self) -> Option<Effect> {
        // Until the running pods are known, the deadlines from the earlier run stay in force.
        if !self.run_leases.enforced || !self.kubelet.is_synced() {
            return None;
        }
        let deadlines = self.kubelet.deadlines();
        (self.run_leases.published != deadlines).then(|| {
            self.run_leases.published = deadlines.clone();
            Effect::Deadlines(deadlines)
        })
    }

    /// Returns the time of the next timed work, other than the kubelet's.
    pub fn deadline(&self, ledger: &Ledger) -> Deadline {
        let is_healthy =
            self.health.is_writable() && self.health.is_complete() && !ledger.store.snapshot().has_unsaved();
        // The pod fencer has to follow every step of a pod with a run-lease.
        let is_busy = !is_healthy || !self.run_leases.published.is_empty();
        Deadline(self.run_leases.next).only_if(self.run_leases.enforced && self.kubelet.is_synced()).or_now_if(is_busy)
    }
}

#[cfg(test)]
#[path = "lease_holder_tests.rs"]
mod tests;
