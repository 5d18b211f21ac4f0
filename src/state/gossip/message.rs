//! The messages of the gossip protocol.

use std::sync::Arc;

use minicbor::{Decode, Encode};

use crate::store::{MAX_RECORD_BYTES, Range, RecordId, Verified};

use super::fingerprint::{Buckets, Fingerprint, Mask, Probe};
use super::wire::Malformed;
use super::{Origin, VersionVector, wire};

/// Maximum size of the records or ids in one message, in bytes. A larger record is sent alone.
pub(super) const MAX_FRAME_BYTES: usize = 256 << 10;
/// Maximum number of ids in one message.
pub(super) const MAX_FRAME_IDS: usize = MAX_FRAME_BYTES / 16;
/// Maximum number of ranges whose ids one message lists.
pub(super) const MAX_FRAME_RANGES: usize = 1_024;
/// Maximum number of probes in one message.
pub(super) const MAX_PROBES: usize = 1_792;
/// Maximum number of records in one message.
pub(super) const MAX_FRAME_RECORDS: usize = 2_048;
/// Maximum number of batches requested by one pull.
pub(super) const MAX_PULL_BATCHES: usize = 256;
/// Allowance for a message's encoding overhead, in bytes.
const ENCODING_SLACK_BYTES: usize = 16 << 10;

/// A gossip message. Wire numbers are never reused.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Message {
    /// Batches of one origin: a broadcast, or the answer to a pull.
    #[n(0)]
    Batches {
        /// The origin of the batches.
        #[cbor(n(0), with = "wire::origin")]
        origin: Origin,
        /// The batches.
        #[n(1)]
        batches: Vec<Batch>,
    },
    /// Requests batches. The peer sends as many as fit into one message.
    #[n(1)]
    Pull {
        /// The origin of the batches.
        #[cbor(n(0), with = "wire::origin")]
        origin: Origin,
        /// The batch numbers, at most 256.
        #[n(1)]
        numbers: Vec<u64>,
    },
    /// The sender no longer has any of the pulled batches.
    #[n(2)]
    Lacking {
        /// The origin of the batches.
        #[cbor(n(0), with = "wire::origin")]
        origin: Origin,
    },
    /// A message of an anti-entropy session.
    #[n(3)]
    Exchange {
        /// The session.
        #[n(0)]
        session: SessionId,
        /// The protocol step.
        #[n(1)]
        step: SessionStep,
    },
    /// A batch of the sender, for the recipient and the other members of its site. Sent from feature level 8.
    #[n(4)]
    Forward {
        /// The origin of the batch.
        #[cbor(n(0), with = "wire::origin")]
        origin: Origin,
        /// The batch.
        #[n(1)]
        batch: Batch,
    },
    /// Confirms a [`Message::Forward`].
    #[n(5)]
    Forwarded {
        /// The batch's number.
        #[n(0)]
        number: u64,
        /// The number of other members of its site to which the sender is connected.
        #[n(1)]
        reached: u32,
    },
}

/// A numbered batch of records.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Batch {
    /// The batch's number within its origin.
    #[n(0)]
    pub number: u64,
    /// The batch's records.
    #[cbor(n(1), with = "wire::records")]
    pub records: Records,
}

/// Records in transit.
#[derive(Clone, Debug)]
pub enum Records {
    /// Encoded records, as sent.
    Raw(Arc<[Arc<[u8]>]>),
    /// Received records whose signatures were verified.
    Verified {
        /// The records.
        records: Vec<Verified>,
        /// The number of records dropped for an invalid signature or a kind unknown to this version.
        left_out: usize,
    },
}

/// Identifies an anti-entropy session. A node never reuses an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SessionId {
    /// The initiator's run.
    #[n(0)]
    pub incarnation: u64,
    /// The session's number within that run, starting at 1.
    #[n(1)]
    pub number: u64,
}

/// The position of a message within a multi-part list or record transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Part {
    /// The zero-based part number.
    #[n(0)]
    pub number: u32,
    /// Whether this is the last part.
    #[n(1)]
    pub last: bool,
}

/// A step of an anti-entropy session.
///
/// ```text
/// initiator                      responder
/// Begin: fingerprint     -->
///                        <--     Reply: bucket sums, if the fingerprints differ (or Busy)
/// Probes: subrange sums  -->              (repeated while the differing ranges hold many ids)
///                        <--     Probes: subrange sums of the ranges that differ
/// Listed: ids            -->              (Ids if nothing was probed; with no buckets, the sets are equal: done)
///                        <--     Want: ids       Records: those that the initiator lacks
/// Records: those wanted  -->
/// ```
///
/// Each `Records` part is acknowledged, and only a few are in flight at a time.
#[derive(Clone, Debug, Encode, Decode)]
pub enum SessionStep {
    /// Starts a session.
    #[n(0)]
    Begin {
        /// The fingerprint of the sender's records.
        #[n(0)]
        fingerprint: Fingerprint,
        /// The sender's version vector.
        #[cbor(n(1), with = "wire::numbers")]
        numbers: VersionVector,
    },
    /// Accepts a session.
    #[n(1)]
    Reply {
        /// The sender's bucket sums, or `None` if the fingerprints are equal.
        #[n(0)]
        buckets: Option<Buckets>,
        /// The sender's version vector.
        #[cbor(n(1), with = "wire::numbers")]
        numbers: VersionVector,
    },
    /// Declines a session because too many are running. The initiator retries shortly.
    #[n(2)]
    Busy {},
    /// The sender's ids in the differing buckets.
    #[n(3)]
    Ids {
        /// The position in the list.
        #[n(0)]
        part: Part,
        /// The differing buckets, repeated in every part.
        #[n(1)]
        mask: Mask,
        /// Whether more differs than fits into one session.
        #[n(2)]
        rest: bool,
        /// The ids.
        #[cbor(n(3), with = "wire::ids")]
        ids: Vec<RecordId>,
    },
    /// Requests the records with these ids.
    #[n(4)]
    Want {
        /// The position in the list.
        #[n(0)]
        part: Part,
        /// The ids.
        #[cbor(n(1), with = "wire::ids")]
        ids: Vec<RecordId>,
    },
    /// Records that the recipient lacks.
    #[n(5)]
    Records {
        /// The position in the transfer.
        #[n(0)]
        part: Part,
        /// Whether some of the wanted records are no longer held.
        #[n(1)]
        gone: bool,
        /// The records.
        #[cbor(n(2), with = "wire::records")]
        records: Records,
    },
    /// Acknowledges a `Records` part.
    #[n(6)]
    Ack {
        /// The part's number.
        #[n(0)]
        number: u32,
    },
    /// The sender's subrange sums for ranges that differ.
    #[n(7)]
    Probes {
        /// Whether more ranges differ than are included.
        #[n(0)]
        rest: bool,
        /// The ranges and their sums.
        #[cbor(n(1), with = "wire::probes")]
        probes: Vec<Probe>,
    },
    /// The sender's ids in the differing ranges.
    #[n(8)]
    Listed {
        /// The position in the list.
        #[n(0)]
        part: Part,
        /// Whether more differs than is listed.
        #[n(1)]
        rest: bool,
        /// The ranges, each listed completely.
        #[cbor(n(2), with = "wire::ranges")]
        ranges: Vec<Range>,
        /// The ids in those ranges.
        #[cbor(n(3), with = "wire::ids")]
        ids: Vec<RecordId>,
    },
}

impl Message {
    /// Returns whether the message carries any records.
    pub fn has_records(&self) -> bool {
        match self {
            Self::Batches { batches, .. } => batches.iter().any(|batch| batch.records.count() > 0),
            Self::Exchange { step: SessionStep::Records { records, .. }, .. } => records.count() > 0,
            Self::Forward { batch, .. } => batch.records.count() > 0,
            Self::Exchange { .. } | Self::Forwarded { .. } | Self::Pull { .. } | Self::Lacking { .. } => false,
        }
    }

    /// Encodes the message.
    pub fn to_bytes(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("writing to a Vec cannot fail")
    }

    /// Decodes a message and verifies the signatures of its records, which takes about 50 us each and up to 0.1 s in
    /// total. Records with an invalid signature or of an unknown kind are dropped.
    ///
    /// # Errors
    /// [`Malformed`] if the message as a whole is invalid or too large.
    pub fn of_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() > MAX_RECORD_BYTES + ENCODING_SLACK_BYTES {
            return Err(Malformed(format!("{} bytes", bytes.len())));
        }
        let mut message: Self = minicbor::decode(bytes).map_err(|e| Malformed(e.to_string()))?;
        let count: usize = message.records_mut().map(|records| records.count()).sum();
        if count > MAX_FRAME_RECORDS || (count != 1 && bytes.len() > MAX_FRAME_BYTES + ENCODING_SLACK_BYTES) {
            return Err(Malformed(format!("{count} records in {} bytes", bytes.len())));
        }
        message.records_mut().for_each(Records::verify);
        Ok(message)
    }

    fn records_mut(&mut self) -> impl Iterator<Item = &mut Records> {
        let (batches, one) = match self {
            Self::Batches { batches, .. } => (batches.as_mut_slice(), None),
            Self::Exchange { step: SessionStep::Records { records, .. }, .. } => (Default::default(), Some(records)),
            Self::Forward { batch, .. } => (std::slice::from_mut(batch), None),
            _ => (Default::default(), None),
        };
        batches.iter_mut().map(|batch| &mut batch.records).chain(one)
    }
}

impl Records {
    fn count(&self) -> usize {
        match self {
            Self::Raw(raws) => raws.len(),
            Self::Verified { records, left_out } => records.len() + left_out,
        }
    }

    fn verify(&mut self) {
        let Self::Raw(raws) = self else { return };
        let mut records = Vec::with_capacity(raws.len());
        for raw in raws.iter() {
            match Verified::read(Arc::clone(raw)) {
                Ok(record) => records.push(record),
                Err(error) => tracing::debug!(%error, "dropped an invalid record from a peer"),
            }
        }
        let left_out = raws.len() - records.len();
        *self = Self::Verified { records, left_out };
    }

    /// Returns the verified records, and whether none was dropped.
    pub(super) fn into_verified(self) -> (Vec<Verified>, bool) {
        match self {
            // Unverified records are never accepted.
            Self::Raw(raws) => (Vec::new(), raws.is_empty()),
            Self::Verified { records, left_out } => (records, left_out == 0),
        }
    }
}
