//! Removals: that a member is one no more, signed by the leader that had it decided.
//!
//! On the wire it is CBOR, a map of numbered fields, and behind it 64 bytes of signature over exactly these bytes.

use ed25519_dalek::SigningKey;
use minicbor::{Decode, Encode};

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::member::MAX_MEMBER_BYTES;
use super::signed;

const CONTEXT: &[u8] = b"skein removal 1\0";

/// What a removal says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Removal {
    /// When it was decided.
    pub at: Wall,
    /// Who signed.
    pub by: NodeId,
    /// Of a machine that may be in wrong hands: run and number of the last record of its own that counts.
    pub lost: Option<(u64, u64)>,
    /// Of such a machine, from feature level 8 on: the id of the record that lists those of its records that count. An id is
    /// a hash, so unlike the numbers in [`Removal::lost`] a thief cannot choose it.
    pub manifest: Option<[u8; 16]>,
}

impl Removal {
    /// Writes and signs it, for the member whose `record` is given. The key is that of [`Removal::by`].
    pub fn sign(&self, record: &[u8], key: &SigningKey) -> Vec<u8> {
        let wire =
            Wire { record, by: self.by.0, at: self.at.0, lost: self.lost, manifest: self.manifest.map(Into::into) };
        signed::sign(CONTEXT, minicbor::to_vec(&wire).expect("a vector takes any number of bytes"), key)
    }

    /// Reads one and checks its signature. Returns the membership record too.
    pub fn read(raw: &[u8]) -> Option<(Self, &[u8])> {
        let wire: Wire<'_> = minicbor::decode(signed::body(raw).filter(|_| raw.len() <= MAX_MEMBER_BYTES)?).ok()?;
        let removal =
            Self { at: Wall(wire.at), by: NodeId(wire.by), lost: wire.lost, manifest: wire.manifest.map(|id| *id) };
        signed::is_by(CONTEXT, raw, &removal.by).then_some((removal, wire.record))
    }

    /// Tells whether a record of the member that was removed counts, by its run and number.
    pub fn leaves(&self, incarnation: u64, seq: u64) -> bool {
        self.lost.is_none_or(|last| (incarnation, seq) <= last)
    }
}

/// The numbers are none of a membership record's, so that neither is read as the other.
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
