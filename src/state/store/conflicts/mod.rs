//! Conflict resolution after concurrent writes, such as those from two sides of a partition.
//!
//! `repair` makes a merged object valid again. It is a pure function of the document, so every node applies it
//! immediately and gets the same result. Conflicts between objects need a single decision, so the leader runs `resolve`
//! after it has synced with all reachable members. That covers duplicate names, objects in a deleted namespace, and
//! Services with the same address. An object that loses its name is saved as a copy (`displaced`). `notices` reports
//! lost edits to users.
//!
//! Invariants:
//! - No edit is lost silently: each losing edit is reported once, by the node that wrote it.
//! - Nothing is deleted because its owner lost its name: dependents are orphaned first.

pub mod displaced;
mod notices;
mod repair;
mod resolve;

pub(super) use notices::Notices;
pub(super) use repair::materialize;
pub use resolve::Resolution;
pub(super) use resolve::Unresolved;
