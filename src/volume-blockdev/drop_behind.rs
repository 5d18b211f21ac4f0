//! Drop-behind: bulk data leaves the page cache of a volume's file soon after it has passed through.
//!
//! The volume's file system caches the same data, and no app reads a replica. A second copy would only displace other
//! programs' pages, and it is cheaper to use the same few pages again than to take new ones.

use std::collections::VecDeque;
use std::fs::File;
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::Advice;

use crate::fuse::MIN_BULK_BYTES;

/// The bulk data that stays cached. It gives the disk time, since pages that are being written cannot be dropped.
const WINDOW_BYTES: u64 = 32 << 20;
/// A stream is dropped in aligned steps of this size, since a large folio goes only if one step covers all of it.
const STEP_BYTES: u64 = 2 << 20;

/// The ranges of a file that bulk data has passed through, oldest first.
#[derive(Default)]
pub struct DropBehind {
    ranges: VecDeque<Range<u64>>,
    bytes: u64,
}

impl DropBehind {
    /// Notes a read or a write, and drops what it pushes out of the window.
    pub fn advance(&mut self, file: &File, offset: u64, length: usize) {
        self.note(offset, length as u64);
        while let Some(range) = self.pop_expired() {
            // The kernel keeps dirty pages, and leaves write errors for the next `fdatasync`.
            rustix::fs::fadvise(file, range.start, NonZeroU64::new(range.end - range.start), Advice::DontNeed).ok();
        }
    }

    fn note(&mut self, offset: u64, length: u64) {
        match self.ranges.back_mut() {
            Some(last) if last.end == offset => last.end += length,
            _ if length >= MIN_BULK_BYTES as u64 => self.ranges.push_back(offset..offset + length),
            _ => return,
        }
        self.bytes += length;
    }

    fn pop_expired(&mut self) -> Option<Range<u64>> {
        let oldest = self.ranges.front_mut().filter(|_| self.bytes > WINDOW_BYTES)?;
        let expired = oldest.start..oldest.end.min((oldest.start + 1).next_multiple_of(STEP_BYTES));
        oldest.start = expired.end;
        if oldest.is_empty() {
            self.ranges.pop_front();
        }
        self.bytes -= expired.end - expired.start;
        Some(expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired(transfers: impl Iterator<Item = (u64, u64)>) -> Vec<Range<u64>> {
        let mut window = DropBehind::default();
        let mut all = Vec::new();
        for (offset, length) in transfers {
            window.note(offset, length);
            all.extend(std::iter::from_fn(|| window.pop_expired()));
        }
        all
    }

    #[test]
    fn a_stream_is_dropped_in_aligned_steps_behind_the_window() {
        let length = STEP_BYTES / 8;
        let stream = (0..(WINDOW_BYTES + STEP_BYTES) / length).map(|number| (4_096 + number * length, length));
        assert_eq!(expired(stream), [4_096..STEP_BYTES, STEP_BYTES..2 * STEP_BYTES]);
    }

    #[test]
    fn small_transfers_stay_cached() {
        assert_eq!(expired((0..100_000).map(|number| (number * 8_192, 8_192))), []);
    }
}
