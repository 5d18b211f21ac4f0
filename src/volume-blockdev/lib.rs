//! The block device of a synchronous volume, and the helper processes that keep it and its replica.
//!
//! ```text
//! pod -> ext4 -> loop device -> one FUSE file -> primary helper -> the volume's file
//!                                                      ~~> replica helper -> the replica's file
//! ```
//!
//! The helpers run the protocol of `skein_volume_mirror`. They hold no state that is not in their files, so killing one is
//! always safe. The agent gives them their links, and they need it for nothing else until a link fails. All functions
//! block.

#![allow(clippy::disallowed_methods)]

pub mod check;
pub mod control;
pub mod ext4;
pub mod link;
pub mod offline;
pub mod primary;
pub mod replica;
pub mod set_aside;

mod checksums;
mod drop_behind;
mod file;
mod fuse;
mod overlay;
mod reserve;
mod splice;
mod stuck_agent;
mod sysfs;
mod writeback;

#[cfg(test)]
mod guest;

pub use checksums::CHECKSUMS_FILE;
pub use file::{MAX_LENGTH, VolumeFile, has_room, open_noatime};

use nix::libc;

/// Keeps a helper working while the kernel waits for it to write out pages. Without `CAP_SYS_RESOURCE` it goes on
/// unprotected.
#[allow(unsafe_code)]
fn protect_from_memory_pressure() {
    const PR_SET_IO_FLUSHER: i32 = 57;
    // SAFETY: both calls take only integers.
    unsafe {
        libc::prctl(PR_SET_IO_FLUSHER, 1_usize, 0_usize, 0_usize, 0_usize);
        libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT);
    }
    std::fs::write("/proc/self/oom_score_adj", "-1000").ok();
}
