//! The record envelope: signing, parsing and verification. The same format is used on disk and between nodes, except
//! that Events are never written to disk.
//!
//! A record is an envelope (a CBOR map with numbered fields) followed by a 64-byte Ed25519 signature over the
//! envelope's exact bytes. The bytes are stored as received, so fields from a newer version survive. Field numbers are
//! never reused.

use std::ops::Range;
use std::sync::Arc;

use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use minicbor::{Decode, Encode};

use skein_base::ids::{NodeId, Uid};
use skein_object::Key;

use crate::store::epoch::{EpochDecision, EpochName, Serial};
use crate::store::parts::{Birth, DeletionMark, Slot};
use crate::store::tombstones::Watermark;

use super::attribution::Attribution;
use super::id::{RecordId, SIGNATURE_BYTES};
use super::wire;

/// Maximum size of a record, in bytes.
pub const MAX_RECORD_BYTES: usize = 4 << 20;

/// Room for the signing context, the envelope and the signature around a body.
const OVERHEAD_BYTES: usize = 192;

const VERSION: u8 = 1;
/// The epoch number in every record that does not belong to a later epoch of a document.
const FIRST_EPOCH: u64 = 1;
/// Domain separation prefix for signatures, so that a signature made for another purpose is not valid here.
pub(in crate::store) const CONTEXT: &[u8] = b"skein record 1\0";

/// A parsed record.
#[derive(Clone, Debug)]
pub struct Record {
    /// The encoded record, including its signature.
    pub raw: Arc<[u8]>,
    /// The node that wrote the record.
    pub author: NodeId,
    /// The author's run.
    pub incarnation: u64,
    /// The sequence number within that run.
    pub seq: u64,
    /// The contents.
    pub body: Body,
}

/// The contents of a record. The variant names are also the file names of the corpus in `tests/golden`.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// A single change to an object's document.
    Change {
        /// The object.
        uid: Uid,
        /// The creation metadata, if this is the object's first change.
        birth: Option<Birth>,
        /// Whether the change touches the spec.
        spec: bool,
        /// The byte range of the change chunk in the record.
        chunk: Range<usize>,
        /// The epoch that the change was written in, or `None` for the first.
        base: Option<EpochName>,
        /// The records that the change depends on, in any epoch. `None` if an older version wrote it.
        parents: Option<Vec<Serial>>,
    },
    /// A decision to compact the object's history and start a new epoch.
    Epoch {
        /// The object.
        uid: Uid,
        /// The object's creation metadata.
        birth: Birth,
        /// The decision.
        decision: Box<EpochDecision>,
    },
    /// A write to a register.
    Register {
        /// The object.
        uid: Uid,
        /// The register.
        slot: Slot,
        /// The stamp.
        stamp: (u64, u64),
        /// The byte range of the value in the record.
        value: Range<usize>,
    },
    /// Status fields written by a client.
    ClientStatus {
        /// The object.
        uid: Uid,
        /// The hybrid timestamp.
        time: u64,
        /// Each field or condition with its value, or `None` to clear it.
        fields: Vec<(String, Option<Arc<[u8]>>)>,
    },
    /// Marks the object for deletion.
    Mark {
        /// The object.
        uid: Uid,
        /// The mark.
        mark: DeletionMark,
    },
    /// Deletes the object permanently.
    Tombstone {
        /// The object.
        uid: Uid,
        /// The object's creation metadata.
        birth: Birth,
        /// Whether the object was deleted because an older one has its name.
        displaced: bool,
    },
    /// An upper bound on the revisions that the author issues.
    Ceiling {
        /// The highest revision number.
        ceiling: u64,
    },
    /// A validly signed body that cannot be parsed, written by a faulty node.
    Unreadable {
        /// The parse error.
        reason: String,
    },
    /// A leader's list of the tombstones for GC watermark `number`. It takes effect once the register names it.
    Sealed {
        /// The watermark number.
        number: u64,
        /// The objects.
        uids: Vec<Uid>,
    },
    /// The author's progress in tombstone garbage collection. Stored only on its own disk.
    Acked {
        /// The highest watermark that the author has acknowledged.
        number: u64,
        /// The register's value as known to the author.
        watermark: Watermark,
    },
    /// Cancels all earlier records of some objects, and some tombstone batches. Stored only on the author's own disk.
    Forgotten {
        /// The objects.
        uids: Vec<Uid>,
        /// The batches.
        batches: Vec<RecordId>,
    },
    /// A leader's list of the records of a lost member that stay valid. It takes effect once a removal names it.
    Manifest {
        /// The member.
        member: NodeId,
        /// The ids of its records.
        ids: Vec<RecordId>,
    },
    /// An ephemeral object, which is kept in memory only.
    Event {
        /// The object's uid.
        uid: Uid,
        /// The object's key.
        key: Key,
        /// The hybrid timestamp of the write, in microseconds since the Unix epoch.
        time: u64,
        /// The byte range of the object's JSON in the record, or `None` if it was deleted.
        object: Option<Range<usize>>,
    },
}

/// A record with a valid signature. `trust` decides separately whether its author is a member.
#[derive(Clone, Debug)]
pub struct Verified(Record);

impl Verified {
    /// Parses a record and verifies its signature.
    ///
    /// # Errors
    /// [`RecordError`] if the record is malformed or the signature is invalid.
    pub fn read(raw: impl Into<Arc<[u8]>>) -> Result<Self, RecordError> {
        let record = Record::read(raw)?;
        record.verify()?;
        Ok(Self(record))
    }

    /// Wraps a record that this node wrote itself.
    pub(in crate::store) fn own(raw: Arc<[u8]>) -> Self {
        Self(Record::read(raw).expect("a record written by this node parses"))
    }

    /// Wraps a stored record, which was verified when the store accepted it.
    pub(in crate::store) fn held(raw: Arc<[u8]>) -> Option<Self> {
        Record::read(raw).ok().map(Self)
    }

    /// Returns the record.
    pub fn record(&self) -> &Record {
        &self.0
    }

    pub(in crate::store) fn into_record(self) -> Record {
        self.0
    }

    /// Returns the record's id.
    pub fn id(&self) -> RecordId {
        RecordId::of(&self.0.raw)
    }
}

/// The reason a record could not be parsed or verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Too long or too short.
    #[error("record of {0} bytes")]
    Size(usize),
    /// The envelope or body cannot be read.
    #[error("malformed record: {0}")]
    Malformed(String),
    /// Written by a newer version.
    #[error("record of version {0}")]
    Version(u8),
    /// The record is of a kind that this version does not know.
    #[error("record of unknown kind {0}")]
    Kind(String),
    /// The signature does not match the author.
    #[error("record of {0} is not signed by it")]
    Signature(NodeId),
}

/// Writes and signs the records of one run of a node.
#[derive(Debug)]
pub struct RecordWriter {
    /// The node.
    pub node: NodeId,
    /// The run.
    pub incarnation: u64,
    key: SigningKey,
    seq: u64,
    attribution: Attribution,
}

/// The input to [`RecordWriter::write`]: a [`Body`] that has not been encoded yet.
#[derive(Clone, Copy, Debug)]
pub enum Draft<'a> {
    /// See [`Body::Change`].
    Change {
        /// The object.
        uid: Uid,
        /// The creation metadata, if this is the object's first change.
        birth: Option<&'a Birth>,
        /// Whether the change touches the spec.
        spec: bool,
        /// The change chunk.
        chunk: &'a [u8],
        /// The epoch that the change is written in.
        base: Option<EpochName>,
        /// The records that the change depends on, if they are to be listed.
        parents: Option<&'a [Serial]>,
    },
    /// See [`Body::Epoch`]. The last field is the base change; the decision's `chunk` range is ignored.
    Epoch(Uid, &'a Birth, &'a EpochDecision, &'a [u8]),
    /// See [`Body::Register`].
    Register(Uid, Slot, (u64, u64), &'a [u8]),
    /// Status fields written by a client. See [`Body::ClientStatus`].
    ClientStatus(Uid, u64, &'a [(String, Option<Arc<[u8]>>)]),
    /// See [`Body::Mark`].
    Mark(Uid, &'a DeletionMark),
    /// See [`Body::Tombstone`].
    Tombstone(Uid, &'a Birth),
    /// See [`Body::Tombstone`]. For an object that lost its name to an older one.
    Displaced(Uid, &'a Birth),
    /// See [`Body::Ceiling`].
    Ceiling(u64),
    /// A tombstone batch for garbage collection. See [`Body::Sealed`].
    GcBatch(u64, &'a [Uid]),
    /// See [`Body::Acked`].
    Acked(u64, &'a Watermark),
    /// See [`Body::Forgotten`].
    Forgotten(&'a [Uid], &'a [RecordId]),
    /// See [`Body::Manifest`].
    Manifest(NodeId, &'a [RecordId]),
    /// See [`Body::Event`].
    Event(Uid, &'a Key, u64, Option<&'a [u8]>),
}

impl RecordWriter {
    /// Creates the writer for a run.
    pub fn new(node: NodeId, incarnation: u64, key: SigningKey) -> Self {
        Self { node, incarnation, key, seq: 0, attribution: Attribution::default() }
    }

    /// Sets the attribution of the changes written from now on.
    pub fn set_attribution(&mut self, credit: Attribution) {
        self.attribution = credit;
    }

    /// Returns the next sequence number without consuming it.
    pub fn peek_seq(&self) -> u64 {
        self.seq + 1
    }

    /// Consumes and returns the next sequence number.
    pub fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Encodes and signs a record with the next sequence number.
    pub fn write(&mut self, draft: Draft<'_>) -> Arc<[u8]> {
        let seq = self.next_seq();
        self.write_as(seq, draft)
    }

    /// Re-signs another author's record with the next sequence number. `node` is the original author's name.
    pub fn re_sign(&mut self, record: &Record, node: Option<&str>) -> Arc<[u8]> {
        let seq = self.next_seq();
        let theirs = of_cbor::<Envelope<'_>>(&record.raw[..record.raw.len() - SIGNATURE_BYTES]);
        let theirs = theirs.expect("a parsed record parses again");
        let body = wire::with_node(theirs.kind, theirs.body, node);
        let (author, incarnation) = (self.node.0, self.incarnation);
        self.sign(&Envelope { author, incarnation, seq, body: &body, ..theirs })
    }

    /// Encodes and signs a record with a previously consumed sequence number.
    pub fn write_as(&self, seq: u64, draft: Draft<'_>) -> Arc<[u8]> {
        let epoch = match draft {
            Draft::Change { base: Some(base), .. } => base.number,
            Draft::Epoch(_, _, decision, _) => decision.number,
            _ => FIRST_EPOCH,
        };
        let serial = Serial { author: self.node, incarnation: self.incarnation, seq };
        let (kind, body) = wire::encode(draft, &self.attribution, serial);
        let envelope = Envelope {
            version: VERSION,
            author: self.node.0,
            epoch,
            incarnation: self.incarnation,
            seq,
            kind,
            body: &body,
        };
        self.sign(&envelope)
    }

    fn sign(&self, envelope: &Envelope<'_>) -> Arc<[u8]> {
        let mut bytes = Vec::with_capacity(envelope.body.len() + OVERHEAD_BYTES);
        bytes.extend_from_slice(CONTEXT);
        minicbor::encode(envelope, &mut bytes).expect("writing to a Vec cannot fail");
        bytes.extend(self.key.sign(&bytes).to_bytes());
        bytes[CONTEXT.len()..].into()
    }
}

impl Record {
    /// Parses a record without checking its signature; see [`Record::verify`]. A malformed body becomes
    /// [`Body::Unreadable`], so that its author can be reported.
    ///
    /// # Errors
    /// [`RecordError`] if the envelope is invalid or the record is from a newer version.
    pub fn read(raw: impl Into<Arc<[u8]>>) -> Result<Self, RecordError> {
        let raw: Arc<[u8]> = raw.into();
        if raw.len() > MAX_RECORD_BYTES || raw.len() <= SIGNATURE_BYTES {
            return Err(RecordError::Size(raw.len()));
        }
        let envelope: Envelope<'_> = of_cbor(&raw[..raw.len() - SIGNATURE_BYTES])?;
        if envelope.version != VERSION {
            return Err(RecordError::Version(envelope.version));
        }
        let (author, incarnation, seq) = (NodeId(envelope.author), envelope.incarnation, envelope.seq);
        let serial = Serial { author, incarnation, seq };
        let body = match wire::decode(envelope.kind, envelope.body, &raw, serial, envelope.epoch) {
            Err(RecordError::Malformed(reason)) => Body::Unreadable { reason },
            body => body?,
        };
        let later = matches!(body, Body::Epoch { .. } | Body::Change { base: Some(_), .. } | Body::Unreadable { .. });
        if !later && envelope.epoch != FIRST_EPOCH {
            return Err(RecordError::Kind(format!("epoch {}", envelope.epoch)));
        }
        Ok(Self { author, incarnation, seq, body, raw: Arc::clone(&raw) })
    }

    /// Returns the attribution of a change record, or an empty one for other records.
    pub fn attribution(&self) -> Attribution {
        let envelope = of_cbor::<Envelope<'_>>(&self.raw[..self.raw.len() - SIGNATURE_BYTES]);
        envelope.map(|envelope| wire::decode_attribution(envelope.kind, envelope.body)).unwrap_or_default()
    }

    /// Verifies the author's signature.
    ///
    /// # Errors
    /// [`RecordError::Signature`] if the signature is invalid.
    pub fn verify(&self) -> Result<(), RecordError> {
        let wrong = || RecordError::Signature(self.author);
        let (envelope, signature) = self.raw.split_at(self.raw.len() - SIGNATURE_BYTES);
        let key = VerifyingKey::from_bytes(&self.author.0).map_err(|_| wrong())?;
        let signature = Signature::from_slice(signature).map_err(|_| wrong())?;
        key.verify_strict(&signed(envelope), &signature).map_err(|_| wrong())
    }
}

fn signed(envelope: &[u8]) -> Vec<u8> {
    [CONTEXT, envelope].concat()
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Envelope<'a> {
    #[n(0)]
    version: u8,
    #[cbor(n(1), with = "minicbor::bytes")]
    author: [u8; 32],
    #[n(2)]
    epoch: u64,
    #[n(3)]
    incarnation: u64,
    #[n(4)]
    seq: u64,
    #[n(5)]
    kind: u8,
    #[cbor(b(6), with = "minicbor::bytes")]
    body: &'a [u8],
}

pub(in crate::store) fn to_cbor<T: Encode<()>>(value: &T) -> Vec<u8> {
    minicbor::to_vec(value).expect("writing to a Vec cannot fail")
}

pub(in crate::store) fn of_cbor<'b, T: Decode<'b, ()>>(bytes: &'b [u8]) -> Result<T, RecordError> {
    minicbor::decode(bytes).map_err(|e| RecordError::Malformed(e.to_string()))
}
