//! Merges records from peers. They may arrive in any order and any number of times, with the same result on every node.
//!
//! ```text
//! record -> not rejected before? within bounds? -> merge -> new: persisted, then published
//!                                                        -> waiting: a dependency is missing
//!                                                        -> quarantine: invalid on every node
//! ```
//!
//! Members are authenticated but may be faulty: one may run a buggy build or from a rolled-back disk. When two records
//! contradict each other, `evict` (two changes with one sequence number) and `rename` (two names for one uid) pick the
//! winner by content, not by arrival order.
//!
//! Invariants:
//! - The state is a function of the set of records.
//! - A rejected record changes nothing and is not requested again.
//! - Memory is bounded for any input: the oldest waiting or rejected record is dropped, and anti-entropy fetches it
//!   again.

pub(super) mod evict;
mod merge;
mod quarantine;
mod rename;
mod waiting;

pub(super) use evict::{Rank, evicted};
pub use merge::{MergeError, Merged};
pub(super) use merge::{earlier_birth, merge_client_status, merge_mark};
pub(super) use quarantine::Quarantine;
pub use quarantine::Quarantined;
pub(super) use rename::winning_birth;
pub(super) use waiting::WaitQueue;
