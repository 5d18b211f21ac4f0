//! Leader only: tombstone garbage collection. Closes batches of tombstones and advances the GC watermark and the marks
//! that follow it.

use std::time::Duration;

use skein_base::features::Feature;
use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, ProposalError, ProposalId};
use skein_state::store::{RecordId, Store, Watermark, WatermarkProgress};

use crate::cluster::{Cluster, WATERMARK};
use crate::sleep::Deadline;

use super::LeaderTasks;

/// A watermark period is counted in this many slices, so that it elapses even under short-lived leaders.
const SLICES: u32 = 8;
/// Number of checks per watermark period: every ten seconds for a period of a day.
const CHECKS_PER_PERIOD: u32 = 8_640;
/// A new leader does not treat absence as deletion for the watermark period divided by this: one hour for a period of a
/// day.
const WARMUP_DIVISOR: u32 = 24;

/// The leader's progress in tombstone collection.
pub(super) struct TombstoneGc {
    /// Interval at which the watermark advances.
    period: Duration,
    /// Number of tombstones that triggers a collection before the period ends.
    threshold: usize,
    next_check: Mono,
    /// The time up to which slices have been counted.
    counted: Mono,
    /// The closed batch, to be proposed once it is durable.
    closed_batch: Option<RecordId>,
    /// The proposal in flight, and the watermark that this leader acks with it.
    proposed: Option<(ProposalId, Option<u64>)>,
    /// Whether this leader may treat absence as deletion.
    trusts_absence: bool,
}

impl TombstoneGc {
    pub fn new(period: Duration, threshold: usize) -> Self {
        let start = Mono::default();
        Self {
            period,
            threshold,
            next_check: start,
            counted: start,
            closed_batch: None,
            proposed: None,
            trusts_absence: false,
        }
    }

    /// Resets the state for a new term as leader. At first, absence is not treated as deletion.
    pub fn begin(&mut self, now: Mono, store: &mut Store, members: usize) {
        *self = Self { counted: now, next_check: now, ..Self::new(self.period, self.threshold) };
        if members > 1 {
            store.set_complete(false);
        }
    }

    /// Proposes dropping the tombstones that all members are done with, if there are any.
    fn propose_collection(&mut self, store: &Store, cluster: &mut Cluster) -> Option<election::Input> {
        let me = store.node_id();
        let progress_of =
            |id: &NodeId| if *id == me { store.watermark_progress() } else { cluster.watermarks.progress_of(id) };
        let progress: Vec<WatermarkProgress> =
            cluster.peers.members.iter().map(|member| progress_of(&member.id)).collect();
        let floor = progress.iter().map(|s| s.acked).min().unwrap_or(0);
        let registered = cluster.registered_watermark()?;
        let current = progress.iter().filter(|s| s.acked >= registered.floor);
        let cleared = current.map(|s| s.floor).min().unwrap_or(0);
        let wanted = registered.collected(floor, cleared);
        (wanted != registered).then(|| self.propose(cluster, &wanted, None))
    }

    /// Proposes the next watermark when it is due and there are tombstones to collect. `idle` is whether the
    /// controllers have no work left.
    fn advance(&mut self, now: Now, store: &mut Store, cluster: &mut Cluster, idle: bool) -> Option<election::Input> {
        let registered = cluster.registered_watermark().unwrap_or_default();
        if let Some(batch) = self.closed_batch {
            if !store.is_durable(batch) {
                return None;
            }
            self.closed_batch = None;
            let next = registered.advanced(store.watermark_progress().acked, batch);
            return Some(self.propose(cluster, &next, Some(next.number)));
        }
        if may_advance_early(cluster, &registered, idle) && store.has_unbatched(self.threshold) {
            self.closed_batch = store.close_gc_batch(now);
            self.next_check = now.mono;
            return None;
        }
        let slice = self.period / SLICES;
        let elapsed_slices = u32::try_from(now.mono.since(self.counted).as_nanos() / slice.as_nanos().max(1));
        let elapsed_slices = elapsed_slices.unwrap_or(SLICES).min(SLICES);
        if elapsed_slices == 0 || !store.has_unbatched(1) {
            return None;
        }
        self.counted = now.mono;
        if registered.slices.saturating_add(elapsed_slices) >= SLICES {
            self.closed_batch = store.close_gc_batch(now);
            self.next_check = now.mono;
            return None;
        }
        Some(self.propose(cluster, &registered.later(elapsed_slices), None))
    }

    fn propose(&mut self, cluster: &mut Cluster, watermark: &Watermark, acks: Option<u64>) -> election::Input {
        let id = cluster.leadership.next_proposal_id();
        self.proposed = Some((id, acks));
        election::Input::Propose { id, key: WATERMARK.into(), value: watermark.to_bytes() }
    }

    /// Handles the outcome of a proposal.
    pub fn decided(&mut self, store: &mut Store, id: ProposalId, result: Result<(), ProposalError>) {
        let Some((_, acks)) = self.proposed.take_if(|(proposed, _)| *proposed == id) else { return };
        if result.is_ok() {
            // The leader holds the batch that it closed.
            acks.into_iter().for_each(|number| store.ack(number));
        }
    }

    /// Returns the time of the next check.
    pub fn deadline(&self) -> Deadline {
        Deadline(self.next_check)
    }
}

/// Returns whether the watermark may advance early. The number of watermarks that a member may lag stands for days, so
/// this requires that all members are reachable and done with the previous one; a member that leaves now is then not
/// done with the next. It also requires idle controllers, which find a deleted object's dependents through its
/// tombstone.
fn may_advance_early(cluster: &Cluster, registered: &Watermark, idle: bool) -> bool {
    registered.cleared == registered.number && !cluster.peers.any_unreachable() && idle
}

impl LeaderTasks {
    /// Handles the outcome of a watermark proposal.
    pub fn watermark_decided(&mut self, store: &mut Store, id: ProposalId, result: Result<(), ProposalError>) {
        self.gc.decided(store, id, result);
    }

    /// Leader only: runs the due tombstone collection. Returns the proposal to make, if any.
    pub(super) fn collect_tombstones(
        &mut self,
        now: Now,
        store: &mut Store,
        cluster: &mut Cluster,
    ) -> Option<election::Input> {
        let leader_since = cluster.leadership.since()?;
        if now.mono < self.gc.next_check {
            return None;
        }
        self.gc.next_check = now.mono + self.gc.period / CHECKS_PER_PERIOD;
        let sole = cluster.peers.members.iter().count() == 1;
        if sole {
            // No other member could have newer records.
            store.ack(store.watermark());
        }
        if store.is_too_old() || cluster.watermarks.may_be_behind() || self.gc.proposed.is_some() {
            return None;
        }
        let settled = now.mono.since(leader_since) >= self.gc.period / WARMUP_DIVISOR && cluster.has_synced_majority();
        if !sole && settled && !self.gc.trusts_absence {
            self.gc.trusts_absence = true;
            store.set_complete(true);
            self.resync();
        }
        if !cluster.leadership.may_use(Feature::Watermark) {
            return None;
        }
        let idle = self.work.is_done(now.mono);
        self.gc.propose_collection(store, cluster).or_else(|| self.gc.advance(now, store, cluster, idle))
    }
}
