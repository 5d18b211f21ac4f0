//! Conditional writes: compare-and-swap across nodes, for objects that are stored as records.
//!
//! ```text
//! client -> origin: signs the write's records, but does not store them
//!        -> leader: is the object at the expected version?  no: refused   yes: into the log, a few quorum registers
//!        -> every node: merges the committed entry -> origin: answers once it is on its disk
//!        -> leader: reuses the registers once a majority of the voters has stored the records
//! ```
//!
//! Invariants:
//! * *Only committed writes are stored.* A deposed leader's undecided write would otherwise return in a later merge.
//! * *A leader knows every committed write before it decides the next.* Each is in the log or in the stores of a
//!   majority of the voters, and a new leader reads both.
//! * *A refusal is final.* No leader accepts those records afterwards, so the client may repeat the write elsewhere.

mod arbiter;
mod hints;
mod log;
mod origin;
mod slots;
mod wire;

use skein_base::ids::NodeId;
use skein_base::time::Now;

use crate::Node;
use crate::sleep::Deadline;

pub use slots::REGISTERS as WRITE_LOG;
pub use wire::{EntryId, WriteMessage, WriteRefusal, WriteRequest};

/// This node's part in conditional writes.
pub(super) struct ConditionalWrites {
    origin: origin::Origin,
    log: log::Log,
    /// Exists while this node leads.
    arbiter: Option<arbiter::Arbiter>,
    pub hints: hints::LockHints,
}

impl ConditionalWrites {
    /// Creates the state for the agent run numbered `run`.
    pub fn new(run: u64) -> Self {
        let (log, hints) = Default::default();
        Self { origin: origin::Origin::new(run), log, arbiter: None, hints }
    }

    /// Returns whether a member has to sync before it becomes a voter, since a later leader relies on its store.
    pub fn needs_synced_voters(&self) -> bool {
        self.arbiter.as_ref().is_some_and(arbiter::Arbiter::has_decided)
    }

    /// Returns the time of the next timed work.
    pub fn deadline(&self) -> Deadline {
        let arbiter = self.arbiter.as_ref().map_or(Deadline::NEVER, |arbiter| arbiter.deadline(&self.log));
        arbiter.min(self.log.deadline()).or_now_if(!self.origin.is_idle() || !self.hints.is_idle())
    }
}

impl Node {
    /// Handles a message from a trusted member, or from this node.
    pub(super) fn on_write_message(&mut self, now: Now, from: NodeId, message: WriteMessage) {
        match message {
            WriteMessage::Request { term, request } => self.on_write_request(now, from, term, *request),
            WriteMessage::Refused { term, id, refusal } => self.on_write_refused(now, from, term, id, refusal),
            WriteMessage::Stored { entries } => self.on_entries_stored(from, &entries),
        }
    }

    fn send_write_message(&mut self, now: Now, to: NodeId, message: WriteMessage) {
        if to == self.ledger.store.node_id() {
            self.on_write_message(now, to, message);
        } else {
            self.ledger.out.send(to, crate::message::Message::Write(message));
        }
    }

    /// Takes every write as far as it can go in this iteration.
    pub(crate) fn advance_writes(&mut self, now: Now) {
        self.read_write_log(now);
        self.follow_leadership(now);
        self.report_stored_entries(now);
        self.advance_own_writes(now);
        self.decide_writes(now);
        let cluster = &mut self.cluster;
        if !cluster.conditional.hints.is_idle() {
            let is_healed = !cluster.peers.any_unreachable();
            cluster.conditional.hints.poll(now.mono, is_healed);
        }
    }
}
