//! Starts the disk on bulk data while more of it arrives.
//!
//! The volume's file system has already decided to write what reaches a helper. Left in the page cache, it would wait
//! for the next flush, and the helpers and their disks would work by turns.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use nix::libc;

use crate::fuse::MIN_BULK_BYTES;

/// The bulk data that is passed to the disk at once.
const BATCH_BYTES: usize = 2 << 20;

/// Counts the bulk data that is only in the page cache.
#[derive(Default)]
pub struct Writeback {
    pending_bytes: usize,
}

impl Writeback {
    /// Notes a write. Returns whether a batch is due to [`start`].
    pub fn note_write(&mut self, length: usize) -> bool {
        // Small writes are left to the next flush, since they are often repeated or merged before it.
        if length >= MIN_BULK_BYTES {
            self.pending_bytes += length;
        }
        let is_due = self.pending_bytes >= BATCH_BYTES;
        if is_due {
            self.pending_bytes = 0;
        }
        is_due
    }

    /// Notes a flush, which leaves nothing to start.
    pub fn note_flush(&mut self) {
        self.pending_bytes = 0;
    }
}

/// Submits a file's dirty pages to its disk. That makes nothing durable, and waits only for room in the disk's queue.
#[allow(unsafe_code)]
pub fn start(file: &File) {
    // No flag to wait: it would consume a write error, which the next `fdatasync` must report.
    // SAFETY: this call takes only integers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bulk_data_between_flushes_makes_a_batch() {
        let mut writeback = Writeback::default();
        assert!(!(0..10_000).any(|_| writeback.note_write(8_192)));
        assert!(!writeback.note_write(BATCH_BYTES / 2));
        writeback.note_flush();
        let due = [(); 4].map(|()| writeback.note_write(BATCH_BYTES / 2));
        assert_eq!(due, [false, true, false, true]);
    }
}
