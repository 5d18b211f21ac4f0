//! The messages of conditional writes, and the entries of their log. All are CBOR, and fields may only be added.

use std::sync::Arc;

use minicbor::bytes::{ByteArray, ByteVec};
use minicbor::{Decode, Encode};

use skein_base::ids::Uid;
use skein_state::store::Proposal;

/// A message about conditional writes. Requires [`skein_base::features::Feature::ConditionalWrites`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum WriteMessage {
    /// Asks the leader to decide a write. The origin learns of its success from the log.
    #[n(0)]
    Request {
        /// The only term in which the request may be accepted.
        #[n(0)]
        term: u64,
        /// The write.
        #[n(1)]
        request: Box<WriteRequest>,
    },
    /// Tells the origin that a write is not accepted in a term.
    #[n(1)]
    Refused {
        /// The term.
        #[n(0)]
        term: u64,
        /// The request ID.
        #[n(1)]
        id: u64,
        /// The reason.
        #[n(2)]
        refusal: WriteRefusal,
    },
    /// Tells the leader which entries of the log are durable in the sender's store.
    #[n(2)]
    Stored {
        /// The entries.
        #[n(0)]
        entries: Vec<EntryId>,
    },
}

/// The reason why the leader did not accept a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum WriteRefusal {
    /// The leader has another version of the object, which may be older or newer, or another key for Secrets.
    #[n(0)]
    Mismatch,
    /// The leader stepped down before it got to the write.
    #[n(1)]
    SteppedDown,
    /// The disk of the only voter has failed, so the cluster is as good as without a leader.
    #[n(2)]
    Unable,
    /// The leader did not get to the write in time.
    #[n(3)]
    Busy,
}

/// A [`Proposal`] on its way to the leader.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
#[cbor(map)]
pub struct WriteRequest {
    /// The request ID. An origin's IDs increase, also across its runs.
    #[n(0)]
    pub id: u64,
    /// See [`Proposal::uid`].
    #[cbor(n(1), with = "minicbor::bytes")]
    pub uid: [u8; 16],
    /// See [`Proposal::name`].
    #[cbor(n(2), with = "minicbor::bytes")]
    pub name: [u8; 16],
    /// See [`Proposal::expected`].
    #[n(3)]
    pub expected: Option<ByteArray<16>>,
    /// See [`Proposal::records`].
    #[n(4)]
    pub records: Vec<ByteVec>,
    /// See [`crate::Conditional::pod_node`].
    #[n(5)]
    pub pod_node: Option<String>,
    /// See [`Proposal::key_id`].
    #[n(6)]
    pub key_id: Option<String>,
}

impl WriteRequest {
    pub(super) fn new(id: u64, proposal: &Proposal, pod_node: Option<String>) -> Self {
        let records = proposal.records.iter().map(|record| record.to_vec().into()).collect();
        let (expected, key_id) = (proposal.expected.map(ByteArray::from), proposal.key_id.clone());
        Self { id, uid: proposal.uid.0, name: proposal.name.0, expected, records, pod_node, key_id }
    }

    pub(super) fn proposal(&self) -> Proposal {
        let records = self.records.iter().map(|record| Arc::from(record.as_slice())).collect();
        let (expected, key_id) = (self.expected.map(Into::into), self.key_id.clone());
        Proposal { uid: Uid(self.uid), name: Uid(self.name), expected, records, key_id }
    }

    /// Returns the size of the records in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(|record| record.len()).sum()
    }
}

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct EntryId {
    /// The term of the leader that accepted the write.
    #[n(0)]
    pub term: u64,
    /// The number of the write in that term.
    #[n(1)]
    pub number: u64,
}

/// An accepted write.
#[derive(Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct Entry {
    #[cbor(n(0), with = "minicbor::bytes")]
    pub origin: [u8; 32],
    #[n(1)]
    pub request: WriteRequest,
    /// Local writes that the records depend on. Their author may die before its gossip has reached anyone else.
    #[n(2)]
    pub dependencies: Vec<ByteVec>,
}
