//! Keeps a folder the same as another that is being written to, by *rounds* over a stream. Copies of volumes, moves, snapshots, clones
//! and backups are all that.
//!
//! ```text
//! folder -> scan against the index -> steps ~~> journal -> commit -> apply -> copy
//!           passes while it is written to, then one while its writers are frozen
//! ```
//!
//! A copy is a plain folder, so it becomes the volume by a rename, whatever its size, and can be read without this program. That is why
//! it is no repository of chunks, as restic's. Files are compared in blocks at fixed places, since databases write pages in place.
//!
//! Invariants:
//! * *Of one moment*: a round ends with a pass that found nothing changed, or during which nobody could write.
//! * *Whole or as before*: a copy that is whole changes only by a committed journal, which is applied again after a crash.
//! * *The index is a cache*: if it is not of the copy's last round, the copy is read and the index made anew.
//! * *Beneath*: no link that a pod has made, and no path that a peer sends, leads out of either folder.
//!
//! All of it blocks: it is for threads of its own.

#![allow(clippy::disallowed_methods)]

mod apply;
mod blocks;
mod calm;
mod cores;
mod index;
mod item;
mod replica;
mod round;
mod scan;
mod wire;

#[cfg(test)]
mod tests;

pub use index::Index;
pub use replica::{Replica, State};
pub use round::{Freeze, Report, Round, Thaw, nobody_writes};
pub use wire::{fuzz, refusal};
