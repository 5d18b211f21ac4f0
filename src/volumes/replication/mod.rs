//! Asynchronous, block-level replication of a directory that is being written to. Volume replicas, moves, snapshots,
//! clones and backups all use it.
//!
//! Each *sync* works like pre-copy live migration. The sender scans the directory against an index of what the replica
//! holds and streams the differences. It repeats this while writers are active, then freezes them for one short final
//! pass. The receiver journals the operations and applies them only after the commit.
//!
//! ```text
//! directory -> scan against the index -> operations ~~> journal -> commit -> apply -> replica
//!              live passes, then one pass with the writers frozen
//! ```
//!
//! A replica is a plain directory rather than a chunk repository like restic's. So a rename promotes it regardless of
//! size, and it can be read without Skein. Files are compared in blocks at fixed offsets, because databases update
//! pages in place.
//!
//! Invariants:
//! * *Point-in-time consistency*: a sync ends with a pass that found no change, or during which nothing could write.
//! * *Atomicity*: a complete replica changes only through a committed journal, which is replayed after a crash.
//! * *The index is a cache*: if it does not match the replica's last sync, it is rebuilt by reading the replica.
//! * *Confinement*: no symlink made by a pod and no path sent by a peer can escape either directory.
//!
//! All functions block, so they must run on dedicated threads.

#![allow(clippy::disallowed_methods)]

mod apply;
mod blocks;
mod diff;
mod digests;
mod index;
mod mirror;
mod replica;
mod sender;
mod wire;

#[cfg(test)]
mod tests;

pub(crate) use apply::Tree;
pub(crate) use diff::{MAX_CLONES, MIN_CLONE_BYTES, open as open_file, write_back};
pub(crate) use index::temp_file;
pub(crate) use mirror::Mirror;
pub(crate) use replica::reserve_bytes;
pub(crate) use wire::{FileOp, with_path};

pub use index::Index;
pub use replica::{Replica, ReplicaState};
pub use sender::{Freeze, SyncJob, SyncReport, Thaw, no_freeze};
pub use wire::{fuzz, refusal};
