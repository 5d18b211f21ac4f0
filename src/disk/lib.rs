//! Durable state: the write-ahead log (WAL) of records, the vote, the quorum registers and the identity.
//!
//! The cluster state is held in memory. Every change is a signed record that is appended to the WAL and synced before
//! the write is acknowledged, and a restart rebuilds the state by replaying the WAL. Start with [`wal`] for the design,
//! and see [`writer`] for the thread that batches writes.
//!
//! * All I/O goes through [`Files`], so that tests can simulate crashes that lose unsynced data.
//! * The WAL is append-only. A new process always starts a new segment, so nothing is ever written after a torn tail.
//! * A damaged frame loses only its own record, because reading resumes at the next frame.
//! * The identity, vote and registers are separate small checksummed files, which backups never include.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod checksummed;
pub mod data_dir;
pub mod files;
mod frame;
pub mod identity;
pub mod memory;
mod packed;
pub mod registry;
mod stats;
pub mod vote_writer;
pub mod wal;
pub mod writer;

#[cfg(test)]
mod tests;

pub use data_dir::{DataDir, DataDirError};
pub use files::{DirFiles, Files};
pub use identity::{Identity, Joining, Registry, Vote};
pub use memory::{MemoryFiles, Tail};
pub use vote_writer::VoteWriter;
pub use wal::{DamagedRange, Recovered, Wal, read_concurrently};
pub use writer::{DiskReport, WalJob, WalWriter, WriterKind};
