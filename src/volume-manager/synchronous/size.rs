//! The size of a volume's file system, and the report of its limits.

use std::io;

use skein_state::storage::{Claim, VolumeBinding, limits, synchronous};
use skein_state::store::{Change, Snapshot};
use skein_volume_blockdev::{MAX_LENGTH, ext4};

use crate::run_detached;

use super::served::Served;

/// The room for the journal, and the share for inodes and other metadata, that a file system has beyond its claim.
const JOURNAL_BYTES: u64 = 32 << 20;
const METADATA_DIVISOR: u64 = 10;
/// The share with which released builds create a file system. It has half as many inodes.
const RELEASED_METADATA_DIVISOR: u64 = 14;
/// A copy's check of its room counts this much for each entry, besides the blocks.
const ENTRY_BYTES: u64 = 1 << 10;
/// The inodes count as used up when fewer than one in this many are free: an app that is refused deletes a few files.
const INODE_MARGIN: u64 = 100;

/// Returns the length of a new file system that holds `limit` bytes, or as much as its disk.
pub fn length(limit: Option<i64>, capacity: Option<i64>) -> u64 {
    // Some file systems report a different size all the time.
    let whole = || capacity.unwrap_or(0).unsigned_abs().next_multiple_of(1 << 30);
    let length = limit.map_or_else(whole, |bytes| with_metadata(bytes, METADATA_DIVISOR));
    length.min(MAX_LENGTH).next_multiple_of(ext4::LENGTH_STEP)
}

/// Returns the length of a file system with some room beyond the `bytes` of a directory's `entries`.
pub fn length_for(entries: u64, bytes: u64) -> u64 {
    let needed = (bytes + entries * ENTRY_BYTES).max(entries * ext4::BLOCK_BYTES);
    length(i64::try_from(needed / 4 * 5).ok(), None)
}

/// Returns the length that a file system of the `present` one should have. An upgrade alone makes none grow, which
/// would fail without `CAP_SYS_RESOURCE`.
pub fn grown_length(present: u64, limit: Option<i64>, capacity: Option<i64>) -> u64 {
    let released = |bytes| with_metadata(bytes, RELEASED_METADATA_DIVISOR) >> 22 << 22;
    if limit.is_some_and(|bytes| released(bytes) <= present) { present } else { length(limit, capacity).max(present) }
}

fn with_metadata(bytes: i64, divisor: u64) -> u64 {
    bytes.unsigned_abs().saturating_add(bytes.unsigned_abs() / divisor + JOURNAL_BYTES)
}

impl Served {
    /// Reports in the claim whether the volume's size is enforced, whether it has run out of inodes, and whether its
    /// helper is an older one.
    pub async fn report_limits(&self, binding: &VolumeBinding, claim: &Claim) -> io::Result<()> {
        let manager = &self.manager;
        let report = manager.supervisors.get(&binding.volume).map(|it| it.seen.borrow().report.clone());
        let is_older = report.as_ref().is_some_and(|it| !it.status.can_track());
        let header = report.map(|it| it.header);
        let mut exhausted = None;
        let is_enforced = match header {
            // The helper has yet to report.
            Some(header) if header.length == 0 => return Ok(()),
            Some(header) => {
                let mounted = self.dir.mount_point(binding.generation);
                let own = run_detached(move || Ok(rustix::fs::statvfs(&mounted)?)).await?;
                exhausted = (own.f_ffree < own.f_files / INODE_MARGIN).then_some(own.f_files);
                Some(!header.is_unlimited && claim.is_size_enforced(&manager.handle.snapshot()))
            }
            // The conversion that is due needs to know what held before.
            None => (!synchronous::is_wanted(&manager.handle.snapshot(), claim)).then_some(false),
        };
        let plan = |claim: &Claim| -> Option<Change> {
            let now = (manager.clock)();
            let size = is_enforced.and_then(|is_enforced| limits::report_size(claim, is_enforced, now));
            let inodes = || limits::report_inodes(claim, exhausted, now);
            size.or_else(inodes).or_else(|| limits::report_helper(claim, is_older, now))
        };
        if plan(claim).is_none() {
            return Ok(());
        }
        manager.write(|view: &Snapshot| plan(&Claim::by_uid(view, claim.entry.uid)?)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_a_released_build_grows_only_with_its_claim() {
        let released = 136 << 20;
        assert_eq!(length(Some(100 << 20), None), 144 << 20);
        assert_eq!(grown_length(released, Some(100 << 20), None), released);
        assert_eq!(grown_length(released, Some(200 << 20), None), 256 << 20);
        assert_eq!(grown_length(released, None, Some(3 << 30)), 3 << 30);
        assert_eq!(grown_length(4 << 30, None, Some(3 << 30)), 4 << 30);
        assert_eq!(length(Some(i64::MAX), None), MAX_LENGTH);
    }
}
