//! Range-based set reconciliation, as run by the initiator of an anti-entropy session.
//!
//! Each side can summarize any range of record ids with a short sum. A range with equal sums on both sides is skipped.
//! A range with different sums is split into 16 subranges, which are compared in turn, until it holds so few ids that
//! listing them is cheaper. Each round trip descends two levels, one on each side, so a few differences are found in a
//! logarithmic number of rounds.

use std::collections::BTreeSet;

use crate::store::Range;

use super::RecordSet;
use super::fingerprint::{Difference, Probe, bucket};
use super::message::{MAX_FRAME_IDS, MAX_FRAME_RANGES, MAX_PROBES};
use super::transfer::MAX_SESSION_IDS;

/// A range with at most this many ids is listed, because splitting it would cost as much.
const LIST_THRESHOLD: u64 = 16;
/// If the differing ranges hold at most this many ids in total, all of them are listed.
const TOTAL_LIST_THRESHOLD: u64 = 256;
/// Maximum number of listed ranges.
const MAX_LISTED_RANGES: usize = 16 << 10;

/// The state of a search for differing ranges.
#[derive(Debug)]
pub(super) struct RangeSearch {
    /// The ranges whose ids will be listed.
    listed: Vec<Range>,
    /// The ranges that are being split.
    probing: BTreeSet<Range>,
    /// Whether some differences were left out because of a limit.
    truncated: bool,
    watch: RemovalWatch,
}

/// The ids listed in one message.
#[derive(Debug, Default, PartialEq)]
pub(super) struct IdFrame {
    /// The listed ranges.
    pub ranges: Vec<super::Range>,
    /// All ids in those ranges.
    pub ids: Vec<super::RecordId>,
}

impl RangeSearch {
    /// Starts a search within the differing ranges in `found`.
    pub fn new(found: &[Difference], holdings: &dyn RecordSet) -> Self {
        let mut watch = RemovalWatch::new(holdings);
        watch.add(found.iter().map(|found| found.range));
        let mut search = Self { listed: Vec::new(), probing: BTreeSet::new(), truncated: false, watch };
        search.classify(found);
        search
    }

    /// Continues the search with the peer's answer to the last probes.
    pub fn advance(&mut self, probes: &[Probe], rest: bool, holdings: &dyn RecordSet) {
        let mut probing = std::mem::take(&mut self.probing);
        self.truncated |= rest;
        let mut found = Vec::new();
        for probe in probes {
            // Accept one answer per subrange of a probed range, and ignore anything else.
            let within = probe.range.parent().is_some_and(|whole| probing.contains(&whole));
            if within && !probing.contains(&probe.range) {
                probing.insert(probe.range);
                found.extend(probe.differing(holdings));
            }
        }
        self.classify(&found);
    }

    fn classify(&mut self, found: &[Difference]) {
        let few = found.iter().map(|found| found.count).sum::<u64>() <= TOTAL_LIST_THRESHOLD;
        for Difference { range, count, lacking } in found {
            let deep = range.depth() + 2 > Range::MAX_DEPTH;
            if few || *count <= LIST_THRESHOLD || *lacking || deep {
                self.listed.push(*range);
            } else {
                self.probing.insert(*range);
            }
        }
        self.truncated |= self.listed.len() > MAX_LISTED_RANGES || self.probing.len() > MAX_PROBES;
        self.listed.truncate(MAX_LISTED_RANGES);
        if let Some(first) = self.probing.iter().nth(MAX_PROBES).copied() {
            self.probing.split_off(&first);
        }
    }

    /// Returns the next probes to send. An empty result means that the search is complete.
    pub fn probes(&self, holdings: &dyn RecordSet) -> Vec<Probe> {
        self.probing.iter().map(|range| Probe::of(*range, holdings)).collect()
    }

    /// Lists the ids in the differing ranges. Also returns whether further differences may remain.
    pub fn list(mut self, holdings: &dyn RecordSet) -> (Vec<IdFrame>, bool) {
        self.listed.sort_unstable();
        self.listed.reverse();
        let (mut frames, mut frame, mut count) = (Vec::new(), IdFrame::default(), 0);
        while let Some(range) = self.listed.pop() {
            let ids = holdings.ids(range);
            if ids.len() > MAX_FRAME_IDS {
                self.listed.extend(range.parts().into_iter().flatten().rev());
                continue;
            }
            count += ids.len();
            if count > MAX_SESSION_IDS {
                self.truncated = true;
                break;
            }
            if frame.ids.len() + ids.len() > MAX_FRAME_IDS || frame.ranges.len() == MAX_FRAME_RANGES {
                frames.push(std::mem::take(&mut frame));
            }
            frame.ranges.push(range);
            frame.ids.extend(ids);
        }
        frames.push(frame);
        let rest = self.truncated || self.watch.saw_removal(holdings);
        (frames, rest)
    }
}

/// Detects records that are removed from the set during a comparison. Their replacements may be in a range that is no
/// longer examined, so the peer would get neither.
#[derive(Debug)]
pub(super) struct RemovalWatch {
    removed: Box<[u64; 256]>,
    /// The watched buckets.
    parts: BTreeSet<usize>,
}

impl RemovalWatch {
    /// Starts watching from the set's current removal counters.
    pub fn new(holdings: &dyn RecordSet) -> Self {
        Self { removed: Box::new(*holdings.removed()), parts: BTreeSet::new() }
    }

    /// Also watches the buckets that contain these ranges.
    pub fn add(&mut self, ranges: impl Iterator<Item = Range>) {
        self.parts.extend(ranges.map(bucket));
    }

    /// Returns whether a record was removed from a watched bucket since the start.
    pub fn saw_removal(&self, holdings: &dyn RecordSet) -> bool {
        self.parts.iter().any(|part| self.removed.get(*part) != holdings.removed().get(*part))
    }
}
