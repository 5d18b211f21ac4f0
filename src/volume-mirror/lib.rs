//! Synchronous block replication of one volume to one replica, after DRBD's protocol C and its activity log.
//!
//! The [`Primary`] writes each block to its own [`Disk`] and sends it to the [`Replica`]. It completes a flush once both
//! disks have it, or by itself while it is *alone*. The agent decides by [`supervise`] when it may be alone.
//!
//! Invariants:
//! * *No synced write is lost*: the primary is alone only while the quorum's record names no replica, and a replica is
//!   recorded only after the primary has durably stopped being alone.
//!   After a [switch](Primary::switch) to another replica, no flush completes until the record names that one.
//! * *The bitmaps cover every difference*: a region is durably marked before it is written, and cleared only once both
//!   disks have flushed it. Two disks of one *pair* are equal elsewhere, whichever of them is the primary.
//! * *A replica is a state after a power cut*, unless it is marked as torn. It differs from a primary that is not alone
//!   only by writes that no flush has covered, and any mix of those is valid. That needs the file system to be mounted
//!   only once the primary [can flush](Status::can_flush).
//! * *A disk that has gone back in time is noticed*, by its epoch, which advances at each cleaning that finds a marked
//!   region. A primary is noticed only from two epochs back, and only within its pair; a failed one that returns as
//!   the replica, from one. Only a full comparison finds the rest.
//! * *No repair destroys the last good copy*: a piece is overwritten only if a checksum or a later write proves it wrong,
//!   or after the replica has [set it aside](Disk::set_aside). The checksums also repair the primary from its replica.

mod changes;
mod checksums;
mod evidence;
mod header;
mod message;
mod primary;
mod regions;
mod replica;
pub mod supervise;

#[cfg(test)]
mod tests;

pub use changes::Changes;
pub use header::{HEADER_BYTES, Header, STATE_BYTES};
pub use message::{Hash, Reply, Request};
pub use primary::{Error, Findings, Phase, Primary, Status};
pub use regions::Regions;
pub use replica::Replica;

/// The blocks of a volume, and their [`Header`]. Offsets do not count the header.
pub trait Disk {
    /// A failure of the disk.
    type Error;
    /// The unit in which [`Changes`] are tracked.
    const BLOCK_BYTES: u64 = 4 << 10;
    /// The unit that is compared and sent again.
    const PIECE_BYTES: u64 = 256 << 10;
    /// The number of pieces in a region, which is the unit of the bitmap. At most 32.
    const REGION_PIECES: u64 = 16;
    /// The size of a region.
    const REGION_BYTES: u64 = Self::PIECE_BYTES * Self::REGION_PIECES;

    /// Fills a buffer.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), Self::Error>;
    /// Writes data, which a power cut may undo until the next flush.
    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Self::Error>;
    /// Like a write of zeros, but frees the space.
    fn discard(&mut self, offset: u64, length: u64) -> Result<(), Self::Error>;
    /// Makes all writes durable.
    fn flush(&mut self) -> Result<(), Self::Error>;
    /// Stores the header durably: first its bitmap, then the rest at once. It need not flush other writes.
    fn save(&mut self, header: &Header) -> Result<(), Self::Error>;
    /// Returns whether a range is known to hold only zeros.
    fn is_hole(&mut self, offset: u64, length: u64) -> bool;
    /// Returns, for each piece of a region, the hash that it had when both disks last agreed on it.
    fn checksums(&mut self, region: u64) -> Result<Vec<Option<Hash>>, Self::Error>;
    /// Stores the checksums of a region, which a power cut may undo until they are flushed.
    fn set_checksums(&mut self, region: u64, checksums: &[Option<Hash>]) -> Result<(), Self::Error>;
    /// Makes all checksums durable.
    fn flush_checksums(&mut self) -> Result<(), Self::Error>;
    /// Forgets all checksums durably.
    fn clear_checksums(&mut self) -> Result<(), Self::Error>;
    /// Durably saves a copy of the pieces at these offsets.
    fn set_aside(&mut self, offsets: &[u64], doubt: Doubt) -> Result<(), Self::Error>;
}

/// The reason why a replica sets pieces aside before they are overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// It is catching up. Writes that were not synced explain a difference, but so does damage on the primary.
    Resync,
    /// It is in sync, so one of the disks is damaged.
    Damage,
    /// It is the primary, and is repaired by a checksum. That is outdated if the other disk was put back from an image.
    Repair,
}
