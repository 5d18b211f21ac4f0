//! Removal records: the end of a membership, signed by the leader that committed it.
//!
//! On the wire, a removal is a CBOR map with numbered fields, followed by a 64-byte signature over exactly those bytes.

use ed25519_dalek::SigningKey;
use minicbor::{Decode, Encode};

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::signed;
use super::signed::MAX_MEMBER_BYTES;

const CONTEXT: &[u8] = b"skein removal 1\0";

/// The contents of a removal record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Removal {
    /// The time of the removal.
    pub at: Wall,
    /// The member that signed the removal.
    pub by: NodeId,
    /// For a machine that may be compromised, the incarnation and sequence number of its last record that stays valid.
    pub lost: Option<(u64, u64)>,
    /// For a machine that may be compromised, from feature level 8 on: the id of the manifest record that lists its
    /// valid records. An id is a hash, so unlike the numbers in [`Removal::lost`] an attacker cannot choose it.
    pub manifest: Option<[u8; 16]>,
}

impl Removal {
    /// Encodes and signs the removal of the member with the given `record`. `key` must be that of [`Removal::by`].
    pub fn sign(&self, record: &[u8], key: &SigningKey) -> Vec<u8> {
        let wire =
            Wire { record, by: self.by.0, at: self.at.0, lost: self.lost, manifest: self.manifest.map(Into::into) };
        signed::sign(CONTEXT, minicbor::to_vec(&wire).expect("encoding into a Vec cannot fail"), key)
    }

    /// Decodes a removal and verifies its signature. Also returns the embedded membership record.
    pub fn read(raw: &[u8]) -> Option<(Self, &[u8])> {
        let wire: Wire<'_> = minicbor::decode(signed::body(raw).filter(|_| raw.len() <= MAX_MEMBER_BYTES)?).ok()?;
        let removal =
            Self { at: Wall(wire.at), by: NodeId(wire.by), lost: wire.lost, manifest: wire.manifest.map(|id| *id) };
        signed::is_by(CONTEXT, raw, &removal.by).then_some((removal, wire.record))
    }

    /// Returns whether the removed member's record with this incarnation and sequence number stays valid.
    pub fn keeps_record(&self, incarnation: u64, seq: u64) -> bool {
        self.lost.is_none_or(|last| (incarnation, seq) <= last)
    }
}

/// The field numbers are disjoint from a membership record's, so that neither can be decoded as the other.
#[derive(Encode, Decode)]
#[cbor(map)]
struct Wire<'a> {
    #[cbor(b(20), with = "minicbor::bytes")]
    record: &'a [u8],
    #[cbor(n(21), with = "minicbor::bytes")]
    by: [u8; 32],
    #[n(22)]
    at: i64,
    #[n(23)]
    lost: Option<(u64, u64)>,
    #[n(24)]
    manifest: Option<minicbor::bytes::ByteArray<16>>,
}
