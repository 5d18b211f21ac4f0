//! Record ids.

use sha2::{Digest, Sha256};

pub(super) const SIGNATURE_BYTES: usize = 64;

/// A record's id, which nodes use to compare their records: a hash of its signature, which is unique to the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId(pub [u8; 16]);

impl RecordId {
    /// Computes the id of an encoded record.
    pub fn of(raw: &[u8]) -> Self {
        let signature = &raw[raw.len().saturating_sub(SIGNATURE_BYTES)..];
        let digest = Sha256::digest(signature);
        let mut id = [0; 16];
        id.copy_from_slice(&digest[..16]);
        Self(id)
    }
}
