//! An object's intent as a CRDT document whose edits merge field by field. Only this module uses Automerge.
//!
//! The document is a flat Automerge map from field path to value. Each edit is a *change* that lists the hashes of the
//! changes it depends on, so the history forms a DAG, like Git commits. Concurrent changes to different paths both
//! apply. For concurrent changes to one path, Automerge picks the same winner on every node.
//!
//! ```text
//! object -> leaves (with path) -> linear or live: a change with the leaves that differ -> chunk
//! chunk -> scan (with leb) -> linear: append, or live: merge, checked by lineage -> leaves -> inflate -> object
//! ```
//!
//! `leaves` flattens an object into scalars keyed by `path`, and `inflate` rebuilds an object from any set of leaves. A
//! `chunk` is one encoded change. A document (`lazy`) starts as `linear`, which writes (`encode`) and appends changes
//! without Automerge. The first change that is concurrent or unusual loads it into Automerge (`live`). `cache` keeps the
//! recently used documents, `fork` inspects concurrent branches, and `ranked` lets the leader's decisions win.
//!
//! Invariants:
//! - Input from peers is untrusted. `scan` parses a change before Automerge does, and rejects it if it is too expensive
//!   or if Skein would never write it. `guard` turns an Automerge panic into an error.
//! - Whether a change is accepted depends only on the change and its ancestors (`lineage`), never on what else a node
//!   holds, so all nodes accept the same changes.
//! - `linear` accepts only changes that `live` accepts, with the same result.
//! - A sequence number is used only once: each run of a node writes as a new actor.

mod cache;
mod chunk;
mod encode;
#[cfg(test)]
mod equivalence;
mod fork;
mod guard;
mod hash;
mod inflate;
mod lazy;
pub(super) mod leaves;
mod leb;
mod lineage;
mod linear;
mod live;
pub(super) mod path;
pub(super) mod ranked;
mod scan;
mod scan_error;

pub(super) use cache::Cache;
pub use chunk::DocumentError;
pub(super) use chunk::{Actor, Chunk, LocalChange};
pub(super) use fork::Branch;
pub use guard::guarded;
pub(super) use hash::Hash;
pub(super) use inflate::inflate;
pub(super) use lazy::Document;
pub use leaves::ListKeys;
pub(super) use leaves::{Delta, Leaf, Leaves, Shape, depth, flatten};
pub(super) use live::MAX_LEAVES;
pub(super) use path::{MAX_DEPTH, Segment, parse};
pub(super) use scan::{MAX_NAME_BYTES, MAX_PARENTS};
