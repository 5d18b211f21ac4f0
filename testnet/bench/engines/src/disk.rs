//! The agent's write-ahead log, compiled from its own sources.

#![allow(dead_code, unreachable_pub)]

#[path = "../../../../src/disk/files.rs"]
pub mod files;
#[path = "../../../../src/disk/frame.rs"]
mod frame;
#[path = "../../../../src/disk/wal.rs"]
pub mod wal;
