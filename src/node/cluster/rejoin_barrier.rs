//! The rejoin barrier: pauses the controllers while returning members sync, so that no decision is based on half of
//! their changes.
//!
//! The changes that a member made while it was away arrive record by record, over many iterations and from whichever
//! peer connects first. Meanwhile the snapshot shows ReplicaSets whose pods have not arrived, outdated replica counts,
//! and pods on nodes that are about to be reachable. A controller acting on that would create unneeded pods or delete
//! needed ones.
//!
//! So from the first *sign* of a return, the controllers and the scheduler pause until every reachable or connected
//! member is synced: an anti-entropy session that started after the member became reachable is visible. A sign is a
//! connection to an unreachable member, a response from it, or one of its records relayed by a peer. Members that were
//! away with it usually follow within moments, and their pods would otherwise count as lost, so the barrier waits
//! [`STRAGGLER_TIMEOUT`] for them too.
//!
//! New objects created on this side are exempt, because no returning member can know of them.
//!
//! A member that never completes a session cannot block for long: the barrier holds for at most [`MAX_PAUSE`] at once,
//! and for a tenth of the time overall.

use std::collections::BTreeSet;
use std::time::Duration;

use skein_base::ids::{NodeId, Uid};
use skein_base::time::{Mono, Now};
use skein_object::{Key, kinds};
use skein_state::store::{Snapshot, Store, WatchEvent};

use super::Cluster;
use super::peers::Peers;

/// Time to wait for members that are still unreachable after a sign of another's return.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Maximum duration of one pause.
const MAX_PAUSE: Duration = Duration::from_secs(6);
/// The pause budget refills this many times slower than it is spent.
const REFILL_DIVISOR: u32 = 10;
/// Maximum length of the owner chain that is followed.
const MAX_OWNER_DEPTH: usize = 4;

/// The state of the rejoin barrier, and the objects exempt from it.
#[derive(Debug)]
pub(crate) struct RejoinBarrier {
    /// Time of the last sign of a returning member.
    last_return: Option<Mono>,
    /// Start of the current pause, if there is one.
    since: Option<Mono>,
    /// The remaining pause budget, and the time at which it was computed.
    budget: Duration,
    budget_updated: Mono,
    /// Whether the budget was exhausted and has not fully refilled.
    is_exhausted: bool,
    /// Objects created on this side since the pause started.
    exempt: BTreeSet<Uid>,
}

impl RejoinBarrier {
    pub fn new(now: Mono) -> Self {
        Self {
            last_return: None,
            since: None,
            budget: MAX_PAUSE,
            budget_updated: now,
            is_exhausted: false,
            exempt: BTreeSet::new(),
        }
    }

    /// Records a sign that an unreachable member is back or about to be.
    pub fn note_return(&mut self, now: Mono) {
        self.last_return = Some(now);
    }

    /// Returns whether the barrier is up or may have to go up.
    fn is_active_or_expected(&self, now: Mono) -> bool {
        self.since.is_some() || self.last_return.is_some_and(|at| now.since(at) < STRAGGLER_TIMEOUT)
    }

    /// Raises or lowers the barrier. `unsynced` means that a reachable member has not synced, and `missing` that a
    /// member is unreachable.
    fn update(&mut self, now: Mono, unsynced: bool, missing: bool) {
        let passed = now.since(self.budget_updated);
        self.budget_updated = now;
        self.budget = match self.since {
            Some(_) => self.budget.saturating_sub(passed),
            None => MAX_PAUSE.min(self.budget + passed / REFILL_DIVISOR),
        };
        self.is_exhausted = self.budget.is_zero() || self.is_exhausted && self.budget < MAX_PAUSE;
        let expects_more = missing && self.last_return.is_some_and(|at| now.since(at) < STRAGGLER_TIMEOUT);
        if (unsynced || expects_more) && !self.is_exhausted {
            self.since.get_or_insert(now);
        } else {
            self.since = None;
            self.exempt.clear();
        }
    }

    /// Tracks objects created on this side during a pause.
    pub(super) fn on_event(&mut self, store: &Store, peers: &Peers, event: &WatchEvent) {
        let (Some(since), None, Some(new)) = (self.since, &event.old, &event.new) else { return };
        if new.controller.is_some() || *new.key.kind == kinds::EVENT {
            return;
        }
        let me = store.node_id();
        let was_here = |id: &NodeId| *id == me || peers.is_alive_since_before(id, since);
        if store.is_created_by(new.uid, was_here) {
            self.exempt.insert(new.uid);
        }
    }

    /// Returns whether decisions are paused for a returning member.
    pub fn is_paused(&self) -> bool {
        self.since.is_some()
    }

    /// Returns whether `key` may be reconciled: there is no pause, or no returning member can know of the object.
    pub fn allows(&self, view: &Snapshot, key: &Key) -> bool {
        if !self.is_paused() {
            return true;
        }
        if self.exempt.is_empty() {
            return false;
        }
        let chain = std::iter::successors(view.get(key), |entry| view.by_uid(entry.controller?));
        chain.take(MAX_OWNER_DEPTH).any(|entry| self.exempt.contains(&entry.uid))
    }
}

impl Cluster {
    /// Pauses decisions while a returning member has not synced.
    pub fn update_rejoin_barrier(&mut self, now: Now) {
        // Avoid scanning a long member list: a return always starts with a sign, unless this node has just taken over.
        let is_new = self.acting_since().is_some_and(|since| now.mono.since(since) < STRAGGLER_TIMEOUT);
        let is_active = self.acting_as().is_some() && (is_new || self.rejoin_barrier.is_active_or_expected(now.mono));
        let unsynced = is_active && self.is_anyone_returning();
        let missing = is_active && self.peers.any_unreachable();
        self.rejoin_barrier.update(now.mono, unsynced, missing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(Duration::from_secs(100) + Duration::from_millis(millis))
    }

    /// Updates the barrier every 100 ms over `times`. Returns the paused time in milliseconds.
    fn paused_millis(barrier: &mut RejoinBarrier, times: std::ops::Range<u64>, unsynced: bool, missing: bool) -> u64 {
        let mut waited = 0;
        for millis in times.step_by(100) {
            barrier.update(at(millis), unsynced, missing);
            waited += 100 * u64::from(barrier.since.is_some());
        }
        waited
    }

    #[test]
    fn pauses_until_synced_and_waits_for_stragglers() {
        let mut barrier = RejoinBarrier::new(at(0));
        assert_eq!(paused_millis(&mut barrier, 0..10_000, false, true), 0, "no member has returned");
        barrier.note_return(at(10_000));
        assert_eq!(paused_millis(&mut barrier, 10_000..11_000, true, true), 1_000);
        assert_eq!(paused_millis(&mut barrier, 11_000..20_000, false, true), 1_500);
        barrier.note_return(at(20_000));
        assert_eq!(paused_millis(&mut barrier, 20_000..20_300, true, false), 300);
        assert_eq!(paused_millis(&mut barrier, 20_300..30_000, false, false), 0, "all members are synced");
    }

    #[test]
    fn member_that_never_syncs_causes_bounded_pauses() {
        let mut barrier = RejoinBarrier::new(at(0));
        assert_eq!(paused_millis(&mut barrier, 0..20_000, true, false), 6_000);
        let hour = paused_millis(&mut barrier, 20_000..3_620_000, true, false);
        assert!((300_000..=360_000).contains(&hour), "{hour} ms of an hour");
    }
}
