//! Multi-part transfers in a session: incoming id lists, and incoming and outgoing records.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::store::{Range, RecordId};

use super::message::{MAX_FRAME_BYTES, MAX_FRAME_RECORDS, Part, Records, SessionStep};

/// Maximum number of ids listed in one session. If more differ, another session follows.
pub(super) const MAX_SESSION_IDS: usize = 128 << 10;
/// Maximum number of frames in one list. Every frame but the last is at least half full of ids or ranges.
const MAX_LIST_FRAMES: u32 = 48;
/// Maximum number of unacknowledged `Records` parts.
const MAX_IN_FLIGHT: usize = 4;

/// Tracks which parts of a transfer have arrived.
#[derive(Debug, Default)]
pub(super) struct ReceivedParts {
    arrived: BTreeSet<u32>,
    last: Option<u32>,
}

impl ReceivedParts {
    /// Records a part. Returns whether the transfer is complete, or `None` if the part is a duplicate or invalid.
    pub fn take(&mut self, part: Part, max: u32) -> Option<bool> {
        let beyond = self.last.is_some_and(|last| part.number > last || part.last && part.number != last);
        let early = part.last && self.arrived.last().is_some_and(|arrived| *arrived > part.number);
        if part.number >= max || beyond || early || !self.arrived.insert(part.number) {
            return None;
        }
        if part.last {
            self.last = Some(part.number);
        }
        Some(self.last.is_some_and(|last| self.arrived.len() > last as usize))
    }
}

/// An id list that arrives in parts.
#[derive(Debug, Default)]
pub(super) struct IdList {
    parts: ReceivedParts,
    pub ids: BTreeSet<RecordId>,
    pub ranges: Vec<Range>,
}

impl IdList {
    /// Adds a part: either all ids of `ranges`, or some ids of ranges that are given elsewhere. Returns whether the
    /// list is now complete.
    pub fn take(&mut self, part: Part, ranges: &[Range], ids: &[RecordId]) -> bool {
        if self.ids.len() + ids.len() > MAX_SESSION_IDS {
            return false;
        }
        let complete = self.parts.take(part, MAX_LIST_FRAMES);
        if complete.is_some() {
            self.ids.extend(ids);
            self.ranges.extend(ranges);
        }
        complete == Some(true)
    }
}

/// The records that are being sent.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    queue: VecDeque<Arc<[u8]>>,
    /// Whether some of the wanted records are no longer held.
    gone: bool,
    in_flight: BTreeSet<u32>,
    next: u32,
    /// Whether the last part has yet to be sent.
    unfinished: bool,
}

impl Outgoing {
    /// Starts a transfer of at least one part. `gone` is set if some of the wanted records are no longer held.
    pub fn new(records: Vec<Arc<[u8]>>, gone: bool) -> Self {
        Self { queue: records.into(), gone, unfinished: true, ..Self::default() }
    }

    /// Returns whether all parts have been sent and acknowledged.
    pub fn is_done(&self) -> bool {
        !self.unfinished && self.in_flight.is_empty()
    }

    /// Records the acknowledgement of a part.
    pub fn acked(&mut self, number: u32) {
        self.in_flight.remove(&number);
    }

    /// Returns the next part, unless the transfer is finished or too many parts are in flight.
    pub fn next(&mut self) -> Option<SessionStep> {
        if !self.unfinished || self.in_flight.len() == MAX_IN_FLIGHT {
            return None;
        }
        let mut bytes = 0;
        let fits = |raw: &&Arc<[u8]>| {
            bytes += raw.len();
            bytes <= MAX_FRAME_BYTES
        };
        let count = self.queue.iter().take(MAX_FRAME_RECORDS).take_while(fits).count();
        let count = count.max(1).min(self.queue.len());
        let records: Arc<[_]> = self.queue.drain(..count).collect();
        let part = Part { number: self.next, last: self.queue.is_empty() };
        self.in_flight.insert(part.number);
        self.next += 1;
        self.unfinished = !part.last;
        Some(SessionStep::Records { part, gone: self.gone, records: Records::Raw(records) })
    }
}
