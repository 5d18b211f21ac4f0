//! Epoch decisions: the records that compact an object's history.
//!
//! A decision states how much of the previous history is covered, and carries the *base change*, a single change that
//! recreates the document at that point. Coverage is a [`VectorClock`] with the last covered sequence number of each
//! run of each node. A node's changes to an object depend on each other in order, so the clock is exact for any number
//! of changes, and the history itself is not needed to test coverage. An uncovered change is *late*; see `images`.
//!
//! The epoch with the highest name wins on every node. Clocks only grow from one epoch to the next.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use skein_base::ids::{NodeId, Uid};
use skein_packed::Packed;

use crate::store::document::{Actor, Chunk, Document, DocumentError, Hash};
use crate::store::parts::Birth;
use crate::store::record::{Body, Record};
use crate::store::tombstones::RETAINED_WATERMARKS;

use super::ids::{EpochName, Serial};

/// Maximum epoch number. A higher one can only be an attempt to outrank all future decisions, and is rejected.
pub const MAX_EPOCH: u64 = 1 << 40;
/// Maximum number of entries in each of a clock's two maps, `runs` and `ended`.
pub const MAX_RUNS: usize = 4_096;

/// The relation of a change to an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The base change includes the change.
    Covered,
    /// The base change does not include the change.
    Late,
    /// The change's run has been pruned from the clock, so its coverage is unknown.
    TooLate,
}

impl Serial {
    /// Returns the serial of `record`.
    pub fn of(record: &Record) -> Self {
        Self { author: record.author, incarnation: record.incarnation, seq: record.seq }
    }
}

/// A vector clock that exactly summarizes the records in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VectorClock {
    /// For each run, the last covered sequence number and the GC watermark at the time it was last raised.
    pub runs: BTreeMap<(NodeId, u64), (u64, u64)>,
    /// For each node, the latest run that has been pruned from `runs`.
    pub ended: BTreeMap<NodeId, u64>,
}

impl VectorClock {
    /// Returns whether the clock covers a record.
    pub fn coverage(&self, serial: Serial) -> Coverage {
        match self.runs.get(&(serial.author, serial.incarnation)) {
            Some((seq, _)) if serial.seq <= *seq => Coverage::Covered,
            Some(_) => Coverage::Late,
            None if self.ended.get(&serial.author).is_some_and(|run| serial.incarnation <= *run) => Coverage::TooLate,
            None => Coverage::Late,
        }
    }

    /// Advances the clock to cover a record.
    pub fn raise(&mut self, serial: Serial, watermark: u64) {
        let reached = self.runs.entry((serial.author, serial.incarnation)).or_default();
        if serial.seq > reached.0 {
            *reached = (serial.seq, watermark);
        }
    }

    /// Prunes the runs that a later run has superseded and that were last raised more than [`RETAINED_WATERMARKS`]
    /// watermarks ago. This bounds the clock however often nodes restart. Late changes from a pruned run are rejected.
    pub fn prune(&mut self, watermark: u64) {
        let mut last: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (author, run) in self.runs.keys() {
            // Keys are sorted, so each node's latest run is inserted last.
            last.insert(*author, *run);
        }
        let ended = &mut self.ended;
        self.runs.retain(|(author, run), (_, raised)| {
            let keep = last[author] == *run || raised.saturating_add(RETAINED_WATERMARKS) >= watermark;
            if !keep {
                let floor = ended.entry(*author).or_default();
                *floor = (*floor).max(*run);
            }
            keep
        });
    }
}

/// The contents of an epoch decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochDecision {
    /// The number of the new epoch.
    pub number: u64,
    /// The hash in the previous epoch's name, or `None` if that was the first epoch.
    pub former: Option<Hash>,
    /// The change at which the previous document was compacted. There is exactly one, and it depends on all other
    /// covered changes.
    pub heads: Vec<Serial>,
    /// The covered changes.
    pub clock: VectorClock,
    /// The number of changes that touched the spec.
    pub generation: u64,
    /// The byte range of the base change in the record.
    pub chunk: Range<usize>,
}

/// A parsed and validated epoch decision.
#[derive(Clone, Debug)]
pub struct Epoch {
    /// The epoch's name.
    pub name: EpochName,
    /// The object's creation metadata.
    pub birth: Birth,
    /// The decision.
    pub decision: EpochDecision,
    /// An empty change on top of the base change. Writers that know the epoch depend on this marker, while images of
    /// late changes depend on the base change. So the document stays forked until a writer has seen the late changes.
    pub mark: Chunk,
    /// The signed record.
    pub record: Packed,
}

impl Epoch {
    /// Parses an epoch decision. Returns `None` if the record is of another kind.
    ///
    /// # Errors
    /// [`DocumentError`] if the decision is invalid.
    pub fn of(record: &Record) -> Option<(Uid, Result<Self, DocumentError>)> {
        let Body::Epoch { uid, birth, decision } = &record.body else { return None };
        Some((*uid, Self::read(*uid, birth, decision, &record.raw)))
    }

    fn read(uid: Uid, birth: &Birth, decision: &EpochDecision, raw: &Arc<[u8]>) -> Result<Self, DocumentError> {
        let refused = |reason: &str| Err(DocumentError::Refused(reason.into()));
        if !(2..=MAX_EPOCH).contains(&decision.number) {
            return refused("invalid epoch number");
        }
        let chunk = Chunk::of_peer(&raw[decision.chunk.clone()])?;
        if chunk.parents().next().is_some() {
            return refused("a base change must not have parents");
        }
        let actor = Actor::of_epoch(uid, decision.number, &decision.heads);
        if chunk.actor() != actor {
            return refused("wrong actor for a base change");
        }
        if decision.heads.iter().map(|head| decision.clock.coverage(*head)).ne([Coverage::Covered]) {
            return refused("a decision must have exactly one covered head");
        }
        let name = EpochName { number: decision.number, hash: chunk.hash() };
        let mark = Document::default().merged(chunk)?.write_empty(&actor);
        let mark = Chunk::read(&mark.chunk)?;
        let (birth, decision, record) = (birth.clone(), decision.clone(), Packed::from(raw));
        Ok(Self { name, birth, decision, mark, record })
    }

    /// Returns whether this epoch wins over `other`. The higher name wins; for equal names the record bytes break the
    /// tie.
    pub fn wins_over(&self, other: &Self) -> bool {
        self.name > other.name || self.name == other.name && self.record.get() < other.record.get()
    }

    /// Parses the base change. It is as large as the object, so only the record holds it.
    pub fn base(&self) -> Chunk {
        Chunk::read(&self.record.slice(self.decision.chunk.clone())).expect("the base change was parsed before")
    }

    /// Returns the changes that the epoch's document starts with: the base change and the marker.
    pub fn chunks(&self) -> [Chunk; 2] {
        [self.base(), self.mark.clone()]
    }

    /// Returns whether `hash` is the base change or the marker.
    pub fn begins_with(&self, hash: Hash) -> bool {
        hash == self.name.hash || hash == self.mark.hash()
    }

    /// Returns whether this epoch covers a change.
    pub fn coverage(&self, serial: Serial) -> Coverage {
        self.decision.clock.coverage(serial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serial(author: u8, incarnation: u64, seq: u64) -> Serial {
        Serial { author: NodeId([author; 32]), incarnation, seq }
    }

    #[test]
    fn clock_covers_records_up_to_its_sequence() {
        let mut clock = VectorClock::default();
        clock.raise(serial(1, 1, 5), 0);
        clock.raise(serial(1, 1, 3), 0);
        assert_eq!(clock.coverage(serial(1, 1, 5)), Coverage::Covered);
        assert_eq!(clock.coverage(serial(1, 1, 6)), Coverage::Late);
        assert_eq!(clock.coverage(serial(1, 2, 1)), Coverage::Late);
        assert_eq!(clock.coverage(serial(2, 1, 1)), Coverage::Late);
    }

    #[test]
    fn clock_prunes_old_runs_but_keeps_the_latest() {
        let mut clock = VectorClock::default();
        for run in 1..=100 {
            clock.raise(serial(1, run, 9), run);
            clock.prune(run);
        }
        assert_eq!(clock.runs.len(), 31);
        assert_eq!(clock.coverage(serial(1, 69, 9)), Coverage::TooLate);
        assert_eq!(clock.coverage(serial(1, 70, 9)), Coverage::Covered);
        clock.prune(10_000);
        assert_eq!(clock.runs.len(), 1);
        assert_eq!(clock.coverage(serial(1, 100, 10)), Coverage::Late, "the latest run is still tracked");
    }
}
