//! `backoffLimitPerIndex` for indexed Jobs: an index that fails too often is marked failed, and the others continue.
//!
//! The failure count of an index is stored on its newest pod. The last failed pod of an index therefore keeps its
//! finalizer and stays uncounted until its replacement carries the count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::Uid;

use super::attempts::{Attempt, State, free_indexes};
use super::{Sync, backoff, policy, verdict};

/// Annotation with the number of counted failures of the index before this pod.
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation with the number of failures that a `podFailurePolicy` rule ignored.
const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The failure counts of one index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    counted: u32,
    ignored: u32,
}

impl Failures {
    fn before(attempt: &Attempt) -> Self {
        let annotations = attempt.pod.metadata.annotations.as_ref();
        let number = |name| annotations.and_then(|all| all.get(name)).and_then(|text| text.parse().ok()).unwrap_or(0);
        Self { counted: number(FAILURES), ignored: number(IGNORED) }
    }

    fn all(self) -> u32 {
        self.counted.saturating_add(self.ignored)
    }

    /// Writes the counts into the annotations of the index's next pod.
    pub fn annotate(self, annotations: &mut Value) {
        annotations[FAILURES] = self.counted.to_string().into();
        if self.ignored > 0 {
            annotations[IGNORED] = self.ignored.to_string().into();
        }
    }
}

/// Returns whether the Job uses `backoffLimitPerIndex`.
pub fn is_per_index(sync: &Sync<'_>) -> bool {
    sync.is_indexed() && sync.spec.backoff_limit_per_index.is_some()
}

/// Marks indexes as failed if they exceeded the limit or matched a `FailIndex` rule.
pub fn mark_failed_indexes(sync: &mut Sync<'_>) {
    let Some(limit) = sync.spec.backoff_limit_per_index.filter(|_| sync.is_indexed()) else { return };
    let limit = u32::try_from(limit).unwrap_or(0);
    let too_often = |attempt: &&Attempt| {
        attempt.state == State::Failed
            && (policy::fails_index(sync.spec, attempt)
                || !policy::is_ignored(sync.spec, attempt) && Failures::before(attempt).counted >= limit)
    };
    let indexes = sync.attempts.iter().filter(too_often).filter_map(|a| a.index_of(sync.spec));
    let failed: Vec<i32> = indexes.filter(|index| !sync.completed.contains(index)).collect();
    sync.failed_indexes.extend(failed);
}

/// Returns the failed pods whose counts have not yet been carried over to a replacement.
pub fn awaiting_replacement(sync: &Sync<'_>) -> BTreeSet<Uid> {
    if !is_per_index(sync) || verdict::is_decided(&sync.status) {
        return BTreeSet::new();
    }
    let newest = newest(sync).into_iter().filter(|(index, last)| !sync.is_done(*index) && last.state == State::Failed);
    newest.map(|(_, attempt)| attempt.entry.uid).collect()
}

/// Returns the indexes whose backoff has elapsed, with their failure counts. Requeues for the next backoff to elapse.
pub fn due_indexes(sync: &mut Sync<'_>) -> Vec<(i32, Failures)> {
    let newest = newest(sync);
    let next = |index| newest.get(&index).map_or_else(Default::default, |last| after(sync, last));
    let free: Vec<_> = free_indexes(sync).map(|index| (index, next(index))).collect();
    if let Some(soonest) = free.iter().filter_map(|(_, (_, wait))| *wait).min() {
        sync.plan.requeue_after(soonest);
    }
    free.into_iter().filter(|(_, (_, wait))| wait.is_none()).map(|(index, (failures, _))| (index, failures)).collect()
}

/// Returns an index's failure counts including its newest attempt `last`, and the remaining backoff.
fn after(sync: &Sync<'_>, last: &Attempt) -> (Failures, Option<Duration>) {
    let mut failures = Failures::before(last);
    if last.state != State::Failed {
        return (failures, None);
    }
    let kind = if policy::is_ignored(sync.spec, last) { &mut failures.ignored } else { &mut failures.counted };
    *kind = kind.saturating_add(1);
    (failures, backoff::left_after(failures.all(), last.finish_time(), sync.now.wall))
}

/// Returns the newest attempt of each index.
fn newest<'a>(sync: &'a Sync<'_>) -> BTreeMap<i32, &'a Attempt> {
    let rank = |a: &Attempt| (Failures::before(a).all(), a.state != State::Failed, a.finish_time(), a.entry.uid);
    let mut newest: BTreeMap<i32, &Attempt> = BTreeMap::new();
    for attempt in &sync.attempts {
        let Some(index) = attempt.index_of(sync.spec) else { continue };
        let last = newest.entry(index).or_insert(attempt);
        if rank(attempt) > rank(last) {
            *last = attempt;
        }
    }
    newest
}
