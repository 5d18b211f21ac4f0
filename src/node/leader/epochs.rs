//! History compaction. The elected leader compacts long object histories one at a time, based on the state that it held
//! when it last completed anti-entropy with every reachable member.

use std::time::Duration;

use skein_base::features::Feature;
use skein_base::time::{Mono, Now};
use skein_state::store::{CompactionCandidate, Store};

use crate::cluster::Cluster;
use crate::ledger::Ledger;
use crate::sleep::Deadline;

/// Interval between scans for long histories.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// Delay of the next scan after a compaction, whose result may be compacted again. Also the interval between
/// anti-entropy requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks whether the found histories can be compacted, and between scans while large records are
/// written. Ten writes of 1 MB amount to a year of small ones, and take twenty times as much memory until they are
/// compacted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for anti-entropy with the members, after which the scan starts over.
const SYNC_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of histories per scan. Each is compacted in its own iteration, because that may take 10 ms.
const MAX_CANDIDATES: usize = 64;

/// The long histories found by one scan.
#[derive(Debug)]
struct CompactionCandidates {
    since: Mono,
    /// The time of the last anti-entropy request.
    requested: Option<Mono>,
    histories: Vec<CompactionCandidate>,
}

/// The state of history compaction.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    next: Mono,
    /// The time of the last scan, and the number of large records then.
    last_scan: (Mono, u64),
    /// The histories that wait to be compacted.
    candidates: Option<CompactionCandidates>,
    /// The GC watermark at which superseded documents were last dropped.
    watermark: u64,
}

impl Epochs {
    /// Runs the due history compaction. Does nothing while no history is long.
    pub fn compact_histories(&mut self, now: Now, ledger: &mut Ledger, cluster: &mut Cluster) {
        let (last_scan, large) = self.last_scan;
        let soon = ledger.store.large_records() != large && now.mono.since(last_scan) >= POLL_INTERVAL;
        if now.mono < self.next && !soon {
            return;
        }
        self.last_scan = (now.mono, ledger.store.large_records());
        self.next = now.mono + SCAN_INTERVAL;
        if self.watermark != ledger.store.watermark() {
            self.watermark = ledger.store.watermark();
            ledger.store.drop_previous_epochs();
        }
        if !cluster.leadership.may_use(Feature::Epochs) {
            return;
        }
        for at in ledger.store.with_invalid_epoch() {
            tracing::warn!(uid = %at.uid, "correcting a wrong compaction of an object's history");
            ledger.store.compact(now, at);
        }
        if !cluster.leadership.is_leader() {
            self.candidates = None;
            return;
        }
        let candidates = self.candidates.take().or_else(|| {
            let histories = ledger.store.compaction_candidates(MAX_CANDIDATES);
            (!histories.is_empty()).then_some(CompactionCandidates { since: now.mono, requested: None, histories })
        });
        if let Some(candidates) = candidates {
            self.compact_when_synced(now, ledger, cluster, candidates);
        }
    }

    /// Compacts one candidate, once all reachable members have completed anti-entropy with this node since the scan.
    fn compact_when_synced(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        cluster: &mut Cluster,
        mut candidates: CompactionCandidates,
    ) {
        let behind = cluster.peers.unsynced_since(candidates.since);
        if behind.is_empty() {
            self.next = now.mono + RETRY_INTERVAL;
            if let Some(at) = candidates.histories.pop() {
                let cut = ledger.store.compact(now, at);
                let joined = !cut && ledger.store.join(at.uid);
                tracing::debug!(uid = %at.uid, epoch = at.epoch, cut, joined, "compacting a long history");
            }
            if !candidates.histories.is_empty() {
                self.next = now.mono;
                self.candidates = Some(candidates);
            }
            return;
        }
        self.next = now.mono + POLL_INTERVAL;
        if now.mono.since(candidates.since) >= SYNC_TIMEOUT {
            return;
        }
        if candidates.requested.is_none_or(|requested| now.mono.since(requested) >= RETRY_INTERVAL) {
            candidates.requested = Some(now.mono);
            for peer in behind {
                cluster.exchange(now, ledger, peer);
            }
        }
        self.candidates = Some(candidates);
    }

    /// Returns the time of the next scan.
    pub fn deadline(&self, store: &Store) -> Deadline {
        Deadline(self.next).or_now_if(store.large_records() != self.last_scan.1)
    }
}
