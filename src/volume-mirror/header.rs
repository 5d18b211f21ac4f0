//! The header of a volume's file: one sector of state, and from byte 4,096 the bitmap.

use minicbor::{Decode, Encode};

use crate::Regions;

/// The offset of the blocks in a volume's file.
pub const HEADER_BYTES: u64 = 1 << 20;
/// The size of the encoded state. A disk writes one sector atomically.
pub const STATE_BYTES: usize = 512;
const MAGIC: &[u8] = b"skein-volume-1\n";

/// The durable state of a primary or a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Header {
    /// The size of the volume.
    #[n(0)]
    pub length: u64,
    /// A random number that this disk shares with at most one other; 0 if it was never linked.
    #[n(1)]
    pub pair: u64,
    /// Counts the commits. A replica's is that of its primary, or one more.
    #[n(2)]
    pub epoch: u64,
    /// The volume generation in which it was last the primary, or linked to it.
    #[n(3)]
    pub generation: u32,
    /// Whether it may have completed flushes that no other disk has.
    #[n(4)]
    pub is_alone: bool,
    /// Whether it is a replica that has only a part of what it lacked, and so no valid file system.
    #[n(5)]
    pub is_torn: bool,
    /// Whether the volume grows regardless of its claim's size.
    #[n(6)]
    pub is_unlimited: bool,
    /// The time of the last full comparison, in seconds since 1970.
    #[n(7)]
    pub compared_at: i64,
    /// A random number that names the file of its checksums. A build that does not keep them up to date drops it.
    #[n(8)]
    pub checksums: Option<u64>,
    /// Whether the record may still name the replica of its previous pair. It then completes no flush.
    #[cbor(n(9), default, skip_if = "std::ops::Not::not")]
    pub is_unrecorded: bool,
    /// Whether it is a checkpoint that has not been linked. All copies of one have the same pair, so the first link
    /// replaces that. Otherwise a third copy could take the place of the replica on record.
    #[cbor(n(10), default, skip_if = "std::ops::Not::not")]
    pub is_checkpoint: bool,
    /// The regions in which the other disk of the pair may differ.
    #[cbor(skip)]
    pub dirty: Regions,
}

impl Header {
    /// Encodes all but the bitmap: the magic line, a CRC-32 of the rest, and CBOR with zeros after it.
    pub fn encode(&self) -> Vec<u8> {
        let mut state = minicbor::to_vec(self).unwrap_or_default();
        state.resize(STATE_BYTES - MAGIC.len() - size_of::<u32>(), 0);
        [MAGIC, &crc32fast::hash(&state).to_le_bytes(), &state].concat()
    }

    /// Decodes all but the bitmap; `None` if the sector is damaged or of another format.
    pub fn decode(sector: &[u8]) -> Option<Self> {
        let (checksum, state) = sector.strip_prefix(MAGIC)?.split_first_chunk()?;
        minicbor::decode(state).ok().filter(|_| crc32fast::hash(state) == u32::from_le_bytes(*checksum))
    }

    /// Returns whether this replica has writes that a primary lacks because its disk has gone back in time.
    pub fn is_ahead_of(&self, pair: u64, epoch: u64) -> bool {
        self.pair == pair && self.epoch > epoch.saturating_add(1)
    }
}
