//! The parts that syncs, checkpoints and captures share.

mod metadata;
pub mod parallel;

pub use metadata::{Attributes, EntryKind, Stamp};
