//! Block-level copies of a volume file that is in use: checkpoints, and the *seed* of a new replica.
//!
//! The first round copies all data, and each later one the blocks that the helper has [tracked](Tracker) since. A copy on
//! another node takes what it can from that node's replica, checked by a hash, so little crosses the network.
//!
//! ```text
//! sender:    Begin         Discard..., Offer          Write...   (more batches)   End
//! receiver:         Ready                     Missing                                  Done
//! ```
//!
//! Invariants:
//! * *A copy is torn until its last round is durable*, so nothing mounts a part of one.
//! * *A round continues only its own copy*: the header has the sender's random ID once the first round is durable.

mod draft;
mod receiver;
mod sender;
mod tracker;
mod wire;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use skein_volume_blockdev::VolumeFile;
use skein_volume_mirror::{Changes, Disk as _, HEADER_BYTES};

pub use draft::DraftFile;
pub use receiver::Receiver;
pub use sender::{Outcome, Transfer};
pub use tracker::Tracker;
pub use wire::{Begin, Reply};

/// The longest range that is copied or sent at once.
const MAX_RANGE_BYTES: u64 = VolumeFile::PIECE_BYTES;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
/// The most rounds beside a running app.
const MAX_LIVE_ROUNDS: usize = 8;
/// The number of changed pieces that is not worth another round: 4 MiB.
const FEW_PIECES: usize = 16;

/// The blocks of one round.
#[derive(Clone)]
pub enum Round {
    /// All that are no holes.
    First,
    /// Those that were written.
    Changed(Vec<Changes>),
}

impl Round {
    /// Lists them by their offsets in the volume. No range is longer than [`MAX_RANGE_BYTES`].
    fn ranges<'a>(&'a self, file: &'a File) -> Box<dyn Iterator<Item = io::Result<Range<u64>>> + 'a> {
        match self {
            Self::Changed(all) => Box::new(all.iter().flat_map(Changes::ranges::<VolumeFile>).map(Ok)),
            Self::First => {
                let mut data = 0..0;
                Box::new(std::iter::from_fn(move || {
                    if data.is_empty() {
                        match next_data(file, data.end).transpose()? {
                            Ok(found) => data = found,
                            Err(error) => return Some(Err(error)),
                        }
                    }
                    let start = data.start;
                    data.start = data.end.min((start + 1).next_multiple_of(MAX_RANGE_BYTES));
                    Some(Ok(start..data.start))
                }))
            }
        }
    }
}

/// Decides when a copy is close enough to a running app's volume.
#[derive(Default)]
pub struct Convergence {
    rounds: usize,
    last_pieces: Option<usize>,
}

impl Convergence {
    /// Counts a round that has copied `changes`. Returns whether another would leave little less to do.
    pub fn is_reached(&mut self, changes: &Changes) -> bool {
        let pieces = changes.groups();
        let is_shrinking = self.last_pieces.replace(pieces).is_none_or(|last| pieces < last);
        self.rounds += 1;
        pieces <= FEW_PIECES || !is_shrinking || self.rounds >= MAX_LIVE_ROUNDS
    }
}

/// Returns the space that a file takes on its disk.
pub fn stored_bytes(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * STAT_BLOCK_BYTES)
}

/// Returns the first range from `offset` on that is no hole.
fn next_data(file: &File, mut offset: u64) -> io::Result<Option<Range<u64>>> {
    loop {
        let start = match rustix::fs::seek(file, SeekFrom::Data(HEADER_BYTES + offset)) {
            Err(Errno::NXIO) => return Ok(None),
            found => found? - HEADER_BYTES,
        };
        let end = rustix::fs::seek(file, SeekFrom::Hole(HEADER_BYTES + start))? - HEADER_BYTES;
        // The app may have discarded it between the two calls.
        if end > start {
            return Ok(Some(start..end));
        }
        offset = start;
    }
}

fn is_hole(file: &File, range: &Range<u64>) -> io::Result<bool> {
    match rustix::fs::seek(file, SeekFrom::Data(HEADER_BYTES + range.start)) {
        Err(Errno::NXIO) => Ok(true),
        found => Ok(found? >= HEADER_BYTES + range.end),
    }
}
