//! Selects the histories that are due for compaction and writes their epoch decisions.

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_packed::Packed;

use crate::store::parts::{Object, StoredChange};
use crate::store::record::{Draft, Record};
use crate::store::state::Store;
use crate::store::tombstones::RETAINED_WATERMARKS;

use super::base::{compactable_prefix, compute_base};
use super::decision::{Epoch, EpochDecision, MAX_EPOCH, MAX_RUNS, VectorClock};

/// A history with more changes than this is compacted.
pub const MAX_CHANGES: usize = 256;
/// A history is also compacted when it is this many times larger than a fresh copy of its object.
const MAX_GROWTH_FACTOR: usize = 4;
/// Minimum history size for size-based compaction, in bytes, so that small objects are not compacted constantly.
const MIN_COMPACTION_BYTES: usize = 8 << 10;
/// Above this total size in bytes, the retained records of the previous epoch count too. Otherwise old versions of a
/// large object would stay in memory until its next write.
const MIN_RETAINED_BYTES: usize = 1 << 20;
/// Approximate overhead of a change record for its signature, envelope and columns, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 512;

/// An object whose history should be compacted, and the state of that history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionCandidate {
    /// The object.
    pub uid: Uid,
    /// The object's current epoch number.
    pub epoch: u64,
    /// The number of changes in that epoch.
    pub changes: usize,
}

impl CompactionCandidate {
    /// Captures the state of an object's history. Returns `None` if the object is deleted or not yet published.
    pub(in crate::store) fn of(uid: Uid, object: &Object) -> Option<Self> {
        let is_live = !object.working.gone && object.published.is_some();
        is_live.then(|| Self { uid, epoch: epoch_number(object), changes: object.changes.len() })
    }
}

impl Store {
    /// Lists up to `max` objects whose history should be compacted.
    pub fn compaction_candidates(&self, max: usize) -> Vec<CompactionCandidate> {
        let long = self.objects.iter().filter(|(_, object)| needs_compaction(object));
        long.filter_map(|(uid, object)| CompactionCandidate::of(*uid, object)).take(max).collect()
    }

    /// Lists the objects for which an invalid decision was received. Any node that detected one may compact the
    /// history, which corrects the nodes that could not detect it.
    pub fn with_invalid_epoch(&self) -> Vec<CompactionCandidate> {
        self.epochs.refused_objects().filter_map(|uid| CompactionCandidate::of(uid, self.objects.get(&uid)?)).collect()
    }

    /// Compacts an object's history up to the state returned by [`Store::compaction_candidates`]. Returns `false` if it
    /// cannot, for example because another epoch has started since or the history is forked.
    ///
    /// The caller must ensure that the reachable members hold the covered changes. Only an elected leader should call
    /// this, but concurrent decisions are safe.
    pub fn compact(&mut self, now: Now, at: CompactionCandidate) -> bool {
        self.advance(now);
        let Some(object) = self.objects.get(&at.uid).filter(|object| !object.working.gone) else {
            self.epochs.clear_refused(at.uid);
            return false;
        };
        let refused = self.epochs.refused(at.uid);
        let next = epoch_number(object).max(refused) + 1;
        if epoch_number(object) != at.epoch || at.changes > object.changes.len() || next > MAX_EPOCH {
            return false;
        }
        let count = compactable_prefix(object.epoch.as_deref(), &object.changes[..at.changes]);
        if 2 * count < at.changes && refused == 0 {
            // The history has concurrent branches. The next write joins them.
            return false;
        }
        let decided: &[StoredChange] = &object.changes[..count];
        let former = object.epoch.as_deref();
        let Some(base) = compute_base(at.uid, next, former, decided) else { return false };
        let watermark = self.watermark();
        let mut clock = former.map_or_else(VectorClock::default, |former| former.decision.clock.clone());
        decided.iter().for_each(|stored| clock.raise(stored.serial(), watermark));
        clock.prune(watermark);
        if clock.runs.len() > MAX_RUNS || clock.ended.len() > MAX_RUNS {
            return false;
        }
        let birth = object.working.birth.clone();
        let former = former.map(|former| former.name.hash);
        let decision =
            EpochDecision { number: next, former, heads: base.heads, clock, generation: base.generation, chunk: 0..0 };
        let raw = self.record_writer.write(Draft::Epoch(at.uid, &birth, &decision, &base.chunk));
        let record = Record::read(raw.clone()).expect("a freshly written record parses");
        let Some((uid, Ok(epoch))) = Epoch::of(&record) else { return false };
        self.epochs.clear_refused(uid);
        self.announce(raw);
        self.adopt(uid, epoch);
        true
    }

    /// Drops the retained records of previous epochs once the GC watermark has moved far enough past them.
    pub fn drop_previous_epochs(&mut self) {
        let watermark = self.watermark();
        for object in self.objects.values_mut().filter(|object| !object.former.is_empty()) {
            let decided = object
                .epoch
                .as_ref()
                .map_or(0, |epoch| epoch.decision.clock.runs.values().map(|(_, raised)| *raised).max().unwrap_or(0));
            if decided.saturating_add(RETAINED_WATERMARKS) < watermark {
                object.former = Vec::new();
            }
        }
    }
}

fn epoch_number(object: &Object) -> u64 {
    object.epoch.as_ref().map_or(1, |epoch| epoch.name.number)
}

fn needs_compaction(object: &Object) -> bool {
    if object.changes.len() > MAX_CHANGES {
        return true;
    }
    let max = MAX_GROWTH_FACTOR * (object.working.intent.len() + RECORD_OVERHEAD_BYTES);
    let size = |stored: &StoredChange| stored.record.len() + stored.image.as_ref().map_or(0, |image| image.chunk.len());
    let bytes: usize = object.changes.iter().map(size).sum();
    // Each compaction retains the previous decision, which is far larger than the JSON if many short leaves have long
    // paths.
    let retained_floor = object.epoch.as_ref().map_or(0, |epoch| 2 * epoch.record.len());
    let former: usize = object.former.iter().map(Packed::len).sum();
    bytes > MIN_COMPACTION_BYTES.max(max) || bytes + former > MIN_RETAINED_BYTES.max(max).max(retained_floor)
}
