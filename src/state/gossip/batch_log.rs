//! The batch log of one origin: tracks which batches have arrived, and retains the latest for pulls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::order::Order as _;
use skein_base::time::Mono;

use super::Sites;
use super::message::MAX_PULL_BATCHES;

/// Maximum number of batches retained for pulls.
pub(super) const MAX_RETAINED_BATCHES: usize = 256;
/// The number of batches past the first missing one that are tracked. A wider gap needs an anti-entropy session.
const MAX_BATCHES_AHEAD: u64 = 1_024;
/// The time to wait for a missing batch, which may still be in transit, before pulling it.
const PULL_DELAY: Duration = Duration::from_millis(200);
/// The time to wait for the answer to a pull before sending the next one.
const PULL_TIMEOUT: Duration = Duration::from_millis(300);

/// Replaces both for a peer at another site. The batch may be on its way through a forwarder, and every pull that is
/// repeated too early puts another copy on the uplink.
const REMOTE_PULL_DELAY: Duration = Duration::from_secs(2);

/// The encoded records of a batch.
pub(super) type RawRecords = Arc<[Arc<[u8]>]>;

/// The batches of one run of a node.
#[derive(Debug)]
pub(super) struct BatchLog {
    /// The run.
    pub incarnation: u64,
    /// The last time that this origin was mentioned.
    pub last_seen: Mono,
    /// All batches up to this number have arrived.
    upto: u64,
    /// The numbers above `upto` that have arrived.
    held: BTreeSet<u64>,
    retained: BTreeMap<u64, RawRecords>,
    retained_bytes: usize,
    /// The number up to which each connected peer has all batches, for peers that are ahead of this node.
    peer_upto: BTreeMap<NodeId, u64>,
    /// The time at which the current gap was first noticed.
    missing_since: Option<Mono>,
    /// The time of the last pull, and the highest number requested.
    pulled: Option<(Mono, u64)>,
    /// The time of the last pull from another site, and `upto` at the last check with the time since which it stands.
    pulled_remote: Mono,
    stuck: (u64, Mono),
    /// The number of pulls so far, used to rotate through the peers.
    pull_count: usize,
}

/// The action needed to fill a gap.
#[derive(Debug, PartialEq)]
pub(super) enum GapRepair {
    /// Pulls these batch numbers from the peer.
    Pull(NodeId, Vec<u64>),
    /// Runs an anti-entropy session with the peer, because too much is missing.
    Exchange(NodeId),
}

impl BatchLog {
    /// Creates an empty log for a run.
    pub fn new(incarnation: u64, now: Mono) -> Self {
        Self {
            incarnation,
            last_seen: now,
            upto: 0,
            held: BTreeSet::new(),
            retained: BTreeMap::new(),
            retained_bytes: 0,
            peer_upto: BTreeMap::new(),
            missing_since: None,
            pulled: None,
            pulled_remote: Mono::default(),
            stuck: (0, now),
            pull_count: 0,
        }
    }

    /// Returns the number up to which all batches have arrived.
    pub fn upto(&self) -> u64 {
        self.upto
    }

    /// Records the arrival of a batch. Returns whether it is new.
    pub fn take(&mut self, number: u64) -> bool {
        if self.has(number) {
            return false;
        }
        if number - self.upto <= MAX_BATCHES_AHEAD {
            self.held.insert(number);
            self.advance();
            // If this is a truncated answer to a pull, the next pull need not wait.
            self.pulled.take_if(|(_, highest)| number <= *highest);
        }
        true
    }

    /// Retains a batch for pulls, and drops the oldest ones beyond `MAX_RETAINED_BATCHES` or `max_bytes`.
    pub fn retain(&mut self, number: u64, raws: &RawRecords, max_bytes: usize) {
        self.retained_bytes += bytes(raws);
        if let Some(replaced) = self.retained.insert(number, Arc::clone(raws)) {
            self.retained_bytes -= bytes(&replaced);
        }
        while self.retained.len() > MAX_RETAINED_BATCHES || self.retained_bytes > max_bytes {
            let Some((_, oldest)) = self.retained.pop_first() else { break };
            self.retained_bytes -= bytes(&oldest);
        }
    }

    /// Returns the total size of the retained batches, in bytes.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Drops a retained batch.
    pub fn drop_retained(&mut self, number: u64) {
        if let Some(raws) = self.retained.remove(&number) {
            self.retained_bytes -= bytes(&raws);
        }
    }

    /// Returns whether a batch is recorded as having arrived.
    pub fn has(&self, number: u64) -> bool {
        number <= self.upto || self.held.contains(&number)
    }

    /// Drops all retained batches.
    pub fn clear_retained(&mut self) {
        self.retained.clear();
        self.retained_bytes = 0;
    }

    /// Returns a retained batch.
    pub fn retained(&self, number: u64) -> Option<&RawRecords> {
        self.retained.get(&number)
    }

    /// Marks all batches up to `number` as arrived.
    pub fn cover(&mut self, number: u64) {
        self.upto = self.upto.max(number);
        self.advance();
    }

    fn advance(&mut self) {
        while self.held.first().is_some_and(|first| *first <= self.upto.saturating_add(1)) {
            self.upto = self.held.pop_first().map_or(self.upto, |number| number.max(self.upto));
        }
        // Drop peers that are no longer ahead. Otherwise a large cluster would store every peer for every origin.
        self.peer_upto.retain(|_, reported| *reported > self.upto);
    }

    /// Records that a connected peer has all batches up to `number`.
    pub fn peer_has(&mut self, peer: NodeId, number: u64) {
        if number > self.upto {
            let reported = self.peer_upto.entry(peer).or_default();
            *reported = number.max(*reported);
        }
    }

    /// Forgets what a peer has reported.
    pub fn forget(&mut self, peer: &NodeId) {
        self.peer_upto.remove(peer);
    }

    /// Records that a peer no longer has any of the pulled batches.
    pub fn lacks(&mut self, now: Mono) {
        self.pulled = Some((now, 0));
    }

    /// Returns the action for the missing batches, if one is due. `first` is the peer to ask first. `busy` returns
    /// whether a session with a peer is running.
    pub fn repair(
        &mut self,
        now: Mono,
        first: Option<NodeId>,
        sites: &Sites,
        busy: impl Fn(NodeId) -> bool,
    ) -> Option<GapRepair> {
        let ahead = self.held.last().copied().unwrap_or(0);
        let mut holders = BTreeMap::new();
        holders.extend(self.peer_upto.iter().map(|(peer, upto)| (*peer, *upto)).filter(|(_, upto)| *upto > self.upto));
        // The origin has its own batches, whatever it has reported.
        if let Some(origin) = first.filter(|_| ahead > self.upto) {
            holders.entry(origin).and_modify(|reported| *reported = ahead.max(*reported)).or_insert(ahead);
        }
        if holders.is_empty() {
            self.missing_since = None;
            return None;
        }
        let since = *self.missing_since.get_or_insert(now);
        if self.stuck.0 != self.upto {
            self.stuck = (self.upto, now);
        }
        let pull_pending = self.pulled.is_some_and(|(at, _)| now.since(at) < PULL_TIMEOUT);
        // If nothing has arrived yet, the running session will bring most of it.
        let sync_pending = self.upto == 0 && holders.keys().any(|peer| busy(*peer));
        if now.since(since) < PULL_DELAY || pull_pending || sync_pending {
            return None;
        }
        if now.since(since.max(self.stuck.1).max(self.pulled_remote)) < REMOTE_PULL_DELAY {
            holders.retain(|peer, _| !sites.is_remote(peer));
        }
        let mut order: Vec<_> = holders.into_iter().collect();
        order.order_by_key(|(peer, _)| (Some(*peer) != first, *peer));
        let (peer, number) = order[self.pull_count.checked_rem(order.len())?];
        if sites.is_remote(&peer) {
            self.pulled_remote = now;
        }
        self.pull_count = self.pull_count.wrapping_add(1);
        if number - self.upto > MAX_BATCHES_AHEAD {
            self.pulled = Some((now, 0));
            return Some(GapRepair::Exchange(peer));
        }
        let missing = (self.upto + 1..=number).filter(|number| !self.held.contains(number));
        let missing: Vec<u64> = missing.take(MAX_PULL_BATCHES).collect();
        self.pulled = Some((now, missing.last().copied().unwrap_or(0)));
        Some(GapRepair::Pull(peer, missing))
    }

    /// Returns whether the last search for a repair found a batch missing.
    pub fn has_gap(&self) -> bool {
        self.missing_since.is_some()
    }
}

/// Returns the size of a batch in bytes.
pub(super) fn bytes(raws: &RawRecords) -> usize {
    raws.iter().map(|raw| raw.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn at(ms: u64) -> Mono {
        Mono(Duration::from_millis(ms))
    }

    #[test]
    fn batches_are_counted_once_in_any_order() {
        let mut log = BatchLog::new(1, at(0));
        let new: Vec<bool> = [2, 2, 4, 1, 1, 3, 4].into_iter().map(|n| log.take(n)).collect();
        assert_eq!(new, [true, false, true, true, false, true, false]);
        assert_eq!(log.upto(), 4);
        assert!(log.held.is_empty());
    }

    #[test]
    fn a_number_far_ahead_is_not_remembered() {
        let mut log = BatchLog::new(1, at(0));
        assert!(log.take(u64::MAX));
        assert!(log.held.is_empty());
        log.cover(u64::MAX - 1);
        assert!(log.take(u64::MAX));
        assert!(!log.take(u64::MAX));
    }

    #[test]
    fn gap_is_pulled_after_delay_from_each_peer_in_turn() {
        let mut log = BatchLog::new(1, at(0));
        log.take(1);
        log.take(3);
        log.peer_has(B, 4);
        let idle = |_| false;
        assert_eq!(log.repair(at(0), Some(A), &Sites::default(), idle), None);
        assert_eq!(log.repair(at(100), Some(A), &Sites::default(), idle), None);
        assert_eq!(log.repair(at(200), Some(A), &Sites::default(), idle), Some(GapRepair::Pull(A, vec![2])));
        assert_eq!(log.repair(at(300), Some(A), &Sites::default(), idle), None, "the answer may be on its way");
        assert_eq!(log.repair(at(500), Some(A), &Sites::default(), idle), Some(GapRepair::Pull(B, vec![2, 4])));
        log.take(2);
        log.take(4);
        assert_eq!(log.repair(at(900), Some(A), &Sites::default(), idle), None);
        assert_eq!(log.missing_since, None);
    }

    #[test]
    fn wide_gap_triggers_anti_entropy() {
        let mut log = BatchLog::new(1, at(0));
        log.peer_has(B, u64::MAX);
        assert_eq!(log.repair(at(0), None, &Sites::default(), |_| false), None);
        assert_eq!(log.repair(at(300), None, &Sites::default(), |_| true), None, "an anti-entropy session is running");
        assert_eq!(log.repair(at(300), None, &Sites::default(), |_| false), Some(GapRepair::Exchange(B)));
    }

    #[test]
    fn only_the_newest_batches_are_retained() {
        let mut log = BatchLog::new(1, at(0));
        let small: RawRecords = [Arc::from([0; 10].as_slice())].into();
        (1..=300).for_each(|n| log.retain(n, &small, 1 << 20));
        assert!(log.retained(44).is_none() && log.retained(45).is_some());
        assert_eq!(log.retained_bytes, 2_560);
        let large: RawRecords = [Arc::from([0; 600 << 10].as_slice())].into();
        log.retain(301, &large, 1 << 20);
        log.retain(302, &large, 1 << 20);
        assert!(log.retained(301).is_none() && log.retained(302).is_some());
        assert_eq!(log.retained.len(), 1);
        let huge: RawRecords = [Arc::from(vec![0; 2 << 20])].into();
        log.retain(303, &huge, 1 << 20);
        assert_eq!((log.retained.len(), log.retained_bytes), (0, 0));
    }
}
