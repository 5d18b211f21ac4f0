//! Asynchronous, block-level replication of a directory that is being written to. Volume replicas, moves, snapshots,
//! clones and backups all use it.
//!
//! Each *sync* is a pre-copy, whose passes compare the directory with an index of what the replica holds and stream the
//! differences. The receiver journals the operations and applies them only after the commit.
//!
//! ```text
//! directory -> scan against the index -> operations ~~> journal -> commit -> apply -> replica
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

mod apply;
mod blocks;
mod diff;
mod digests;
mod index;
mod mirror;
mod redo;
mod replica;
mod sender;
mod slot;
mod spool;
mod store;
mod tracking;
mod watched;
mod wire;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use apply::Tree;
pub(crate) use mirror::{MakeRoom, Mirror};
pub(crate) use replica::{check_room, reserve_bytes};
pub(crate) use tracking::has_mounts;
pub(crate) use wire::FileOp;

pub use replica::{Replica, ReplicaState};
pub use sender::{SyncJob, SyncReport};
pub use store::Index;
pub use wire::{fuzz, refusal};
