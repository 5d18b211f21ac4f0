//! The batch logs of all origins, the version vector derived from them, and pulls of missing batches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use crate::store::Verified;

use super::batch_log::{self, BatchLog, GapRepair, MAX_RETAINED_BATCHES, RawRecords};
use super::message::{Batch, MAX_FRAME_BYTES, MAX_FRAME_RECORDS, MAX_PULL_BATCHES, Message, Records};
use super::{Origin, Sites, VersionVector};

/// Bounds on the number of other origins that are tracked, which is otherwise twice the number of connected peers.
/// Records from untracked origins are still delivered.
const TRACKED_ORIGINS: std::ops::RangeInclusive<usize> = 16..=2_048;
/// Maximum size of the batches retained for pulls, per origin and in total. A few origins may use the whole budget,
/// because an equal share among a thousand would be less than one batch.
const MAX_ORIGIN_BYTES: usize = 1 << 20;
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// Maximum number of origins in the version vector. The most recently active ones are included.
const MAX_ADVERTISED_ORIGINS: usize = 64;

/// An action needed to obtain missing batches.
#[derive(Debug)]
pub(super) enum RepairRequest {
    /// Pulls batches.
    Pull {
        /// The peer to pull from.
        from: NodeId,
        /// The origin of the batches.
        origin: Origin,
        /// The batch numbers.
        numbers: Vec<u64>,
    },
    /// Runs an anti-entropy session with a peer.
    Exchange(NodeId),
}

/// The batch logs of all origins, including this node. Only the latest run of each node is tracked.
#[derive(Debug)]
pub(super) struct BatchLogs {
    me: Origin,
    logs: BTreeMap<NodeId, BatchLog>,
    numbers: VersionVector,
    /// The origins in the version vector, most recently active last.
    recent: VecDeque<NodeId>,
    /// The batches in the order in which they were retained. Some may have been dropped since.
    retained: VecDeque<(NodeId, u64)>,
    /// The total size of the retained batches, in bytes.
    retained_bytes: usize,
}

/// The result of receiving a batch.
#[derive(Debug)]
pub(super) struct ReceivedBatch {
    /// The batch's valid records.
    pub records: Vec<Verified>,
    /// Whether a batch with this number has arrived before.
    pub is_duplicate: bool,
    /// The encoded records for forwarding, if the batch is new and no record was dropped.
    pub forwardable: Option<RawRecords>,
}

impl BatchLogs {
    /// Creates empty logs for the run `me`.
    pub fn new(me: Origin) -> Self {
        let logs = [(me.node, BatchLog::new(me.incarnation, Mono::default()))].into();
        let numbers = [(me.node, (me.incarnation, 0))].into();
        Self { me, logs, numbers, recent: [me.node].into(), retained: VecDeque::new(), retained_bytes: 0 }
    }

    /// Returns this node's version vector.
    pub fn numbers(&self) -> &VersionVector {
        &self.numbers
    }

    /// Assigns the next number to a local batch and retains it.
    pub fn publish(&mut self, raws: &RawRecords) -> (Origin, u64) {
        let own = self.logs.get_mut(&self.me.node).expect("a node's own log is never dropped");
        let number = own.upto() + 1;
        own.take(number);
        self.retain(self.me.node, number, raws);
        self.advertise(self.me.node);
        (self.me, number)
    }

    /// Retains a batch, and drops the oldest ones while the total limits are exceeded.
    fn retain(&mut self, node: NodeId, number: u64, raws: &RawRecords) {
        let Some(log) = self.logs.get_mut(&node) else { return };
        let before = log.retained_bytes();
        log.retain(number, raws, MAX_ORIGIN_BYTES);
        self.retained_bytes = self.retained_bytes + log.retained_bytes() - before;
        self.retained.push_back((node, number));
        while self.retained_bytes > MAX_TOTAL_BYTES || self.retained.len() > MAX_RETAINED_BATCHES * self.logs.len() {
            let Some((node, number)) = self.retained.pop_front() else { break };
            let Some(log) = self.logs.get_mut(&node) else { continue };
            let before = log.retained_bytes();
            log.drop_retained(number);
            self.retained_bytes = self.retained_bytes + log.retained_bytes() - before;
        }
    }

    /// Handles a batch received from `from`.
    pub fn take(
        &mut self,
        now: Mono,
        from: NodeId,
        origin: Origin,
        batch: Batch,
        connected: &BTreeSet<NodeId>,
    ) -> ReceivedBatch {
        let number = batch.number;
        let (records, forwardable) = batch.records.into_verified();
        // A batch from an untracked origin may be new. Delivering it twice is better than never.
        let Some(log) = self.log(now, origin, connected) else {
            return ReceivedBatch { records, is_duplicate: false, forwardable: None };
        };
        if !log.take(number) {
            return ReceivedBatch { records, is_duplicate: true, forwardable: None };
        }
        // Forward a batch only if it is complete.
        let forwardable =
            forwardable.then(|| records.iter().map(|record| Arc::clone(&record.record().raw)).collect::<RawRecords>());
        if from == origin.node && connected.contains(&from) {
            log.peer_has(from, number.max(log.upto()));
        }
        self.advertise(origin.node);
        ReceivedBatch { records, is_duplicate: false, forwardable }
    }

    /// Retains a batch whose records were all accepted. Returns whether it may be forwarded, which requires that a
    /// second copy would be recognized. Otherwise it could circulate forever.
    pub fn accept(&mut self, origin: Origin, number: u64, raws: &RawRecords) -> bool {
        let log = self.logs.get(&origin.node).filter(|log| log.incarnation == origin.incarnation);
        let Some(is_remembered) = log.map(|log| log.has(number)) else { return false };
        self.retain(origin.node, number, raws);
        is_remembered
    }

    /// Records the version vector of a connected peer.
    pub fn on_version_vector(
        &mut self,
        now: Mono,
        from: NodeId,
        numbers: &VersionVector,
        connected: &BTreeSet<NodeId>,
    ) {
        for (node, (incarnation, number)) in numbers {
            let origin = Origin { node: *node, incarnation: *incarnation };
            if let Some(log) = self.log(now, origin, connected) {
                log.peer_has(from, *number);
            }
        }
    }

    /// Marks the batches that a completed session vouches for as arrived.
    pub fn cover(&mut self, now: Mono, numbers: &VersionVector, connected: &BTreeSet<NodeId>) {
        for (node, (incarnation, number)) in numbers {
            let origin = Origin { node: *node, incarnation: *incarnation };
            if let Some(log) = self.log(now, origin, connected) {
                log.cover(*number);
                self.advertise(*node);
            }
        }
    }

    /// Drops the batches retained for pulls.
    pub fn clear_retained(&mut self) {
        self.logs.values_mut().for_each(BatchLog::clear_retained);
        self.retained.clear();
        self.retained_bytes = 0;
    }

    /// Forgets what a disconnected peer has reported.
    pub fn disconnected(&mut self, peer: NodeId) {
        self.logs.values_mut().for_each(|log| log.forget(&peer));
    }

    /// Answers a pull with as many batches as fit into one message.
    pub fn answer(&self, origin: Origin, numbers: &[u64]) -> Message {
        let log = self.logs.get(&origin.node).filter(|log| log.incarnation == origin.incarnation);
        let (mut batches, mut bytes, mut count) = (Vec::new(), 0, 0);
        for number in numbers.iter().take(MAX_PULL_BATCHES) {
            let Some(raws) = log.and_then(|log| log.retained(*number)) else { continue };
            (bytes, count) = (bytes + batch_log::bytes(raws), count + raws.len());
            if !batches.is_empty() && (bytes > MAX_FRAME_BYTES || count > MAX_FRAME_RECORDS) {
                break;
            }
            batches.push(Batch { number: *number, records: Records::Raw(Arc::clone(raws)) });
        }
        if batches.is_empty() { Message::Lacking { origin } } else { Message::Batches { origin, batches } }
    }

    /// Records that a peer cannot fill a gap. Returns whether the origin is another node's tracked run.
    pub fn lacks(&mut self, now: Mono, from: NodeId, origin: Origin) -> bool {
        let log = self.logs.get_mut(&origin.node).filter(|log| log.incarnation == origin.incarnation);
        let Some(log) = log.filter(|_| origin.node != self.me.node) else { return false };
        log.lacks(now);
        log.forget(&from);
        true
    }

    /// Returns the actions that are due for all gaps. `busy` returns whether a session with a peer is running.
    pub fn repairs(
        &mut self,
        now: Mono,
        connected: &BTreeSet<NodeId>,
        sites: &Sites,
        busy: impl Fn(NodeId) -> bool,
    ) -> Vec<RepairRequest> {
        let me = self.me.node;
        let others = self.logs.iter_mut().filter(|(node, _)| **node != me);
        let requests = others.filter_map(|(node, log)| {
            let origin = Origin { node: *node, incarnation: log.incarnation };
            Some(match log.repair(now, connected.get(node).copied(), sites, &busy)? {
                GapRepair::Pull(from, numbers) => RepairRequest::Pull { from, origin, numbers },
                GapRepair::Exchange(peer) => RepairRequest::Exchange(peer),
            })
        });
        requests.collect()
    }

    /// Returns the log of another node's run, creating it if necessary. Returns `None` for a run older than the known
    /// one.
    fn log(&mut self, now: Mono, origin: Origin, connected: &BTreeSet<NodeId>) -> Option<&mut BatchLog> {
        if origin.node == self.me.node {
            return None;
        }
        let known = self.logs.get(&origin.node).map(|log| log.incarnation);
        if known.is_some_and(|known| origin.incarnation < known) {
            return None;
        }
        if known.is_none()
            && self.logs.len() > (2 * connected.len()).clamp(*TRACKED_ORIGINS.start(), *TRACKED_ORIGINS.end())
        {
            self.evict_idle(connected)?;
        }
        if known != Some(origin.incarnation) {
            let former = self.logs.insert(origin.node, BatchLog::new(origin.incarnation, now));
            self.retained_bytes -= former.map_or(0, |log| log.retained_bytes());
            self.stop_advertising(origin.node);
        }
        let log = self.logs.get_mut(&origin.node)?;
        log.last_seen = now;
        Some(log)
    }

    /// Evicts the log of the longest-idle origin that is not connected.
    fn evict_idle(&mut self, connected: &BTreeSet<NodeId>) -> Option<()> {
        let others = self.logs.iter().filter(|(node, _)| **node != self.me.node && !connected.contains(*node));
        let oldest = *others.min_by_key(|(_, log)| log.last_seen)?.0;
        let former = self.logs.remove(&oldest);
        self.retained_bytes -= former.map_or(0, |log| log.retained_bytes());
        self.stop_advertising(oldest);
        Some(())
    }

    fn stop_advertising(&mut self, node: NodeId) {
        self.numbers.remove(&node);
        self.recent.retain(|recent| *recent != node);
    }

    /// Updates the version vector from a node's log.
    fn advertise(&mut self, node: NodeId) {
        let Some(log) = self.logs.get(&node).filter(|log| log.upto() > 0) else { return };
        let newest = (log.incarnation, log.upto());
        if self.numbers.insert(node, newest) == Some(newest) {
            return;
        }
        self.recent.retain(|recent| *recent != node);
        self.recent.push_back(node);
        if self.recent.len() > MAX_ADVERTISED_ORIGINS
            && let Some(oldest) = self.recent.pop_front()
        {
            self.numbers.remove(&oldest);
        }
    }

    /// Returns whether the last search for repairs found a batch missing.
    pub fn has_gap(&self) -> bool {
        self.logs.values().any(BatchLog::has_gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u16) -> NodeId {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&n.to_be_bytes());
        NodeId(id)
    }

    fn is_retained(logs: &BatchLogs, origin: Origin, number: u64) -> bool {
        matches!(logs.answer(origin, &[number]), Message::Batches { .. })
    }

    #[test]
    fn one_origins_burst_is_retained_and_total_is_bounded() {
        let me = Origin { node: node(1), incarnation: 1 };
        let mut logs = BatchLogs::new(me);
        let connected: BTreeSet<NodeId> = (2..1_000).map(node).collect();
        let raws = |bytes: usize| -> RawRecords { [Arc::from(vec![0; bytes])].into() };
        for number in 1..=8 {
            assert_eq!(logs.publish(&raws(32 << 10)), (me, number));
        }
        assert!((1..=8).all(|number| is_retained(&logs, me, number)));
        for n in &connected {
            logs.log(Mono::default(), Origin { node: *n, incarnation: 1 }, &connected).unwrap();
            (1..=30).for_each(|number| logs.retain(*n, number, &raws(1 << 10)));
        }
        let all = |logs: &BatchLogs| logs.logs.values().map(BatchLog::retained_bytes).sum::<usize>();
        assert!(logs.retained_bytes == all(&logs) && all(&logs) <= MAX_TOTAL_BYTES, "{}", all(&logs));
        assert!(all(&logs) > MAX_TOTAL_BYTES - (64 << 10), "{}", all(&logs));
        assert!(!is_retained(&logs, me, 8), "the oldest batches are dropped first");
        assert!(is_retained(&logs, Origin { node: node(999), incarnation: 1 }, 30));
        // A new run's batches replace those of the previous run.
        logs.log(Mono::default(), Origin { node: node(999), incarnation: 2 }, &connected).unwrap();
        assert_eq!(logs.retained_bytes, all(&logs));
        // The number of batches is bounded too.
        (0..600_000_u64).for_each(|n| logs.retain(node(2), n, &raws(1)));
        assert!(logs.retained.len() <= MAX_RETAINED_BATCHES * 1_000 && logs.retained_bytes == all(&logs));
    }

    #[test]
    fn cleared_batches_free_their_share_of_the_budget() {
        let me = Origin { node: node(1), incarnation: 1 };
        let mut logs = BatchLogs::new(me);
        let batch: RawRecords = [Arc::from(vec![0; 32 << 10])].into();
        for _ in 0..2 * MAX_TOTAL_BYTES / (32 << 10) {
            let (_, number) = logs.publish(&batch);
            assert!(is_retained(&logs, me, number), "batch {number}");
            logs.clear_retained();
        }
    }
}
