//! Recovery records, written by `agent recover`: a member's signed statement that it became the only voter of a new
//! generation of the cluster.
//!
//! On the wire, a recovery is a CBOR map with numbered fields, followed by a 64-byte signature over exactly those
//! bytes. Field numbers are never reused.

use ed25519_dalek::SigningKey;
use minicbor::{Decode, Encode};

use skein_base::ids::{ClusterId, NodeId, Term};
use skein_base::time::Wall;

use super::signed;

/// Maximum size of a signed recovery.
pub const MAX_RECOVERY_BYTES: usize = 512;

const VERSION: u8 = 1;
const CONTEXT: &[u8] = b"skein recovery 1\0";
/// Number of random low bits in a generation. They order two recoveries started on different sides of a partition.
const RANDOM_BITS: u32 = 24;
/// Maximum number of recoveries, far above any real use.
const MAX_RECOVERIES: u64 = 1 << 32;

/// The contents of a recovery record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The cluster.
    pub cluster: ClusterId,
    /// The new generation. Newer generations are greater.
    pub generation: u64,
    /// A term below all terms of the new generation, and far above those of the previous one.
    pub term: Term,
    /// The generation's first voter, which signs the record.
    pub by: NodeId,
    /// The time of the recovery.
    pub at: Wall,
}

/// Returns the generation after `last`, with its low bits taken from `random`.
pub fn next_generation(last: u64, random: u64) -> u64 {
    ((last >> RANDOM_BITS) + 1) << RANDOM_BITS | random & ((1 << RANDOM_BITS) - 1)
}

/// Returns the number of the recovery that started `generation`, counted from 1.
pub fn count(generation: u64) -> u64 {
    generation >> RANDOM_BITS
}

impl Recovery {
    /// Encodes and signs the record. `key` must be that of [`Recovery::by`].
    pub fn sign(&self, key: &SigningKey) -> Vec<u8> {
        let wire = Wire {
            version: VERSION,
            cluster: self.cluster.0,
            generation: self.generation,
            term: self.term.0,
            by: self.by.0,
            at: self.at.0,
        };
        signed::sign(CONTEXT, minicbor::to_vec(&wire).expect("encoding into a Vec cannot fail"), key)
    }

    /// Decodes a recovery of `cluster` and verifies its signature. Returns `None` if it is invalid. The caller must
    /// check that the signer is a member.
    pub fn read(raw: &[u8], cluster: ClusterId) -> Option<Self> {
        if raw.len() > MAX_RECOVERY_BYTES {
            return None;
        }
        let wire: Wire = minicbor::decode(signed::body(raw)?).ok()?;
        let is_valid = signed::is_by(CONTEXT, raw, &NodeId(wire.by))
            && wire.version == VERSION
            && wire.cluster == cluster.0
            && count(wire.generation) <= MAX_RECOVERIES;
        is_valid.then_some(Self {
            cluster,
            generation: wire.generation,
            term: Term(wire.term),
            by: NodeId(wire.by),
            at: Wall(wire.at),
        })
    }
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct Wire {
    #[n(0)]
    version: u8,
    #[cbor(n(1), with = "minicbor::bytes")]
    cluster: [u8; 32],
    #[n(2)]
    generation: u64,
    #[n(3)]
    term: u64,
    #[cbor(n(4), with = "minicbor::bytes")]
    by: [u8; 32],
    #[n(5)]
    at: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_tampered_or_forged_recoveries() {
        let key = SigningKey::from_bytes(&[1; 32]);
        let by = NodeId(key.verifying_key().to_bytes());
        let cluster = ClusterId::created_by(by);
        let recovery = Recovery { cluster, generation: next_generation(0, 77), term: Term(9), by, at: Wall(5) };
        let raw = recovery.sign(&key);
        assert_eq!(Recovery::read(&raw, cluster), Some(recovery.clone()));
        assert_eq!(Recovery::read(&raw, ClusterId([7; 32])), None);
        for at in 0..raw.len() {
            let mut other = raw.clone();
            other[at] ^= 1;
            assert_eq!(Recovery::read(&other, cluster), None, "byte {at}");
            assert_eq!(Recovery::read(&raw[..at], cluster), None, "{at} bytes");
        }
        let forged = recovery.sign(&SigningKey::from_bytes(&[2; 32]));
        assert_eq!(Recovery::read(&forged, cluster), None);
    }

    #[test]
    fn generations_increase_and_are_distinct() {
        let first = next_generation(0, u64::MAX);
        assert_eq!((count(0), count(first), count(next_generation(first, 0))), (0, 1, 2));
        assert!(next_generation(first, 0) > first && next_generation(0, 3) != next_generation(0, 4));
    }
}
