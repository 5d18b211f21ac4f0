//! Volatile renewals: a write that changes only `renewTime` is committed in memory, beside the registers.
//!
//! The election never sees such a write, so its loss cannot affect a vote or a register. Instead the registers bound
//! what may be lost:
//!
//! - The first renewal is durable, and *marks* the record as volatile. Any other write clears the mark.
//! - A volatile version is less than [`rules::VERSION_GAP`] above the durable one.
//! - A volatile `renewTime` is below the *ceiling*, one register for all Leases.
//!
//! A renewal commits once a majority of the voters holds it in the leader's term. So it was sent before any later
//! leader was elected. Every new leader assumes that renewals were lost, since each way to lose them ends a term. It
//! *fences* each marked Lease with a durable write of both bounds. It then *protects* the Lease for one duration on its
//! monotonic clock, and the mark stays for that time so that its successor does the same.
//!
//! `election::tests::renewals` checks a model of these rules, and that each is needed.

mod fence;
mod leader;
mod replica;
mod rules;

use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use skein_base::ids::{NodeId, Term};
use skein_base::time::{Mono, Now, Wall};
use skein_object::Key;

use crate::Node;

pub(crate) use rules::CEILING;

/// Interval at which unanswered messages are sent again.
const RESEND_INTERVAL: Duration = Duration::from_millis(200);

/// A message about volatile renewals, from feature level 10. Field and variant numbers are never reused.
#[derive(Clone, Debug, Encode, Decode)]
#[cbor(map)]
pub enum RenewalMessage {
    /// Asks a voter to hold a renewal.
    #[n(0)]
    Hold {
        /// The leader's term.
        #[n(0)]
        term: u64,
        /// The renewal's number in that term.
        #[n(1)]
        id: u64,
        /// The Lease's register.
        #[n(2)]
        register: String,
        /// The `renewTime` in microseconds.
        #[n(3)]
        time: i64,
    },
    /// Confirms that the sender holds a renewal, and has not voted in a newer term.
    #[n(1)]
    Held {
        /// The leader's term.
        #[n(0)]
        term: u64,
        /// The renewal's number.
        #[n(1)]
        id: u64,
    },
    /// Announces the committed value of a Lease.
    #[n(2)]
    Current {
        /// The leader's term.
        #[n(0)]
        term: u64,
        /// The durable version that the value builds on.
        #[n(1)]
        base: u64,
        /// The encoded record.
        #[n(2)]
        record: ByteVec,
    },
    /// Asks the leader for [`RenewalMessage::Current`].
    #[n(3)]
    Query {
        /// The Lease's register.
        #[n(0)]
        register: String,
    },
}

/// The state of volatile renewals, by register.
#[derive(Default)]
pub(super) struct Renewals {
    /// Leader only: the marked Leases.
    marked: BTreeMap<String, leader::Marked>,
    /// Leader only: the renewals that are not committed yet.
    in_flight: BTreeMap<String, leader::InFlight>,
    /// Leader only: the Leases whose renewals an earlier term may have lost.
    inherited: BTreeMap<String, fence::Inherited>,
    /// The latest time that this voter was asked to hold. `agent recover` may find no ceiling that covers it.
    held: BTreeMap<String, Wall>,
    /// The Leases that were marked on disk at startup, and whether the leader has sent their value since.
    outdated: BTreeMap<String, (Key, bool)>,
    next_query: Mono,
}

impl Renewals {
    /// Leader only: returns whether a Lease may have volatile renewals.
    pub fn is_marked(&self, register: &str) -> bool {
        self.marked.contains_key(register)
    }

    /// Returns whether any message awaits its answer.
    pub fn is_busy(&self) -> bool {
        !self.in_flight.is_empty() || !self.outdated.is_empty()
    }
}

impl Node {
    /// Handles a member's message about renewals.
    pub(crate) fn on_renewal_message(&mut self, now: Now, from: NodeId, message: RenewalMessage) {
        match message {
            RenewalMessage::Hold { term, id, register, time } => {
                self.hold_renewal(from, Term(term), id, register, Wall(time));
            }
            RenewalMessage::Held { term, id } => self.on_renewal_held(now, from, Term(term), id),
            RenewalMessage::Current { term, base, record } => self.publish_renewal(now, Term(term), base, &record),
            RenewalMessage::Query { register } => self.announce_lease(now, &register, Some(from)),
        }
    }
}
