//! The primary's part in copies that are made beside the link: checkpoints, and the *seed* of a new replica.
//!
//! ```text
//! track -> copy all -> take the changes -> copy those -> ... -> a checkpoint, once a take finds no change
//!                                                         `---> switch -> link -> InSync -> the record -> confirm
//! ```
//!
//! The old replica stays in sync while a seed is made. From the switch until the confirmation no flush completes, so the
//! record is true whichever of the two it names.

use std::ops::Range;

use crate::{Changes, Disk, Regions};

use super::{Phase, Primary};

/// The groups at which a copy's changes are dropped. That is 4 MB of a helper's locked memory, for writes all over 32 GiB.
const MAX_TRACKED_GROUPS: usize = 1 << 17;

impl Primary {
    /// Starts to track the changes for the copy `id`, which is a random number. A restart ends that.
    pub fn track(&mut self, id: u64) {
        self.tracked.insert(id, Changes::default());
    }

    /// Stops tracking for a copy, or for all.
    pub fn untrack(&mut self, id: Option<u64>) {
        self.tracked.retain(|own, _| id.is_some_and(|id| id != *own));
    }

    /// Returns the blocks that were written since the last call for a copy; `None` if they are not known.
    pub fn take_changes(&mut self, id: u64) -> Option<Changes> {
        self.tracked.get_mut(&id).map(std::mem::take)
    }

    /// Leaves its replica for the seed of the copy `id`, which is a torn disk of that pair in epoch 0. The seed must have
    /// all changes that were taken, durably. Does nothing if the later ones are not known.
    pub fn switch<D: Disk>(&mut self, disk: &mut D, id: u64) -> Result<(), D::Error> {
        let Some(changes) = self.tracked.remove(&id) else { return Ok(()) };
        let was_in_sync = self.link.phase == Phase::InSync;
        self.unlink();
        let mut lacking = Regions::default();
        for bytes in changes.ranges::<D>() {
            lacking.insert(bytes.start / D::REGION_BYTES..bytes.end.div_ceil(D::REGION_BYTES));
        }
        self.header.dirty.add(&lacking);
        self.header.pair = id;
        self.header.epoch = 0;
        self.header.is_unrecorded = !self.header.is_alone;
        disk.save(&self.header)?;
        if was_in_sync {
            // The app waits for the sweep, which would read every region that it has written in the last half minute.
            disk.flush_checksums()?;
            disk.flush()?;
            self.header.dirty = lacking;
            disk.save(&self.header)?;
        }
        Ok(())
    }

    /// Lets flushes complete with the replica that it has [switched](Self::switch) to, which the quorum has recorded.
    pub fn confirm<D: Disk>(&mut self, disk: &mut D) -> Result<(), D::Error> {
        self.header.is_unrecorded = false;
        disk.save(&self.header)
    }

    /// Notes a change of the disk for every copy.
    pub(super) fn note_change<D: Disk>(&mut self, bytes: &Range<u64>) {
        self.tracked.retain(|_, changes| {
            changes.insert::<D>(bytes);
            changes.groups() <= MAX_TRACKED_GROUPS
        });
    }
}
