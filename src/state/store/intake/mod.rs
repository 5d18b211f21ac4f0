//! Takes records of peers in, in any order and any number of times, with the same outcome on every node.
//!
//! ```text
//! record -> refused before? within bounds? -> merge -> new: to disk, then shown
//!                                                   -> waiting: for what it builds on
//!                                                   -> quarantine: nobody can take it
//! ```
//!
//! Members are trusted to be who they are, not to be right: one may run a build with an error, or from a disk that was
//! set back. Where two records contradict each other, `evict` (two changes under one number) and `rename` (two names
//! for one uid) say which of them stands, by what they say and not by which came first.
//!
//! Invariants:
//! - *convergence*: what is held is a function of the set of records;
//! - *a refused record changes nothing*, and is never asked for again;
//! - *memory is bounded*, whatever is sent: the oldest that waits or is refused is forgotten, and exchanged anew.

pub(super) mod evict;
mod merge;
mod quarantine;
mod rename;
mod waiting;

pub(super) use evict::{Rank, evicted};
pub use merge::{MergeError, Merged};
pub(super) use merge::{elder, merge_mark, merge_told};
pub(super) use quarantine::Quarantine;
pub use quarantine::Quarantined;
pub(super) use rename::named;
pub(super) use waiting::Waiting;
