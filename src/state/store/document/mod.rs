//! What is asked of an object, as a document whose edits merge field by field. Nothing outside of this folder knows
//! Automerge.
//!
//! ```text
//! object -> leaves (with path) -> live: a change of the leaves that differ -> chunk
//! chunk -> scan (with leb) -> live: merged, as lineage allows -> leaves -> inflate -> object
//! ```
//!
//! `leaves` takes an object apart into scalars, each under the name that `path` gives it, and `inflate` makes an object
//! of any leaves again. A `chunk` is one change as records have it. `live` is a document brought to life, which writes
//! and merges changes; `cache` keeps those used last. `fork` tells what sides that did not know of each other have left
//! in one.
//!
//! Invariants:
//! - *a peer's bytes are never trusted*: `scan` reads a change before Automerge does and refuses what is too dear or
//!   what no writer of ours makes, and `guard` turns a panic of Automerge's into an error;
//! - *verdicts are functions of the past*: whether a change can be taken follows from the change and from what it
//!   builds on (`lineage`), never from what else a node holds, so all nodes take the same ones;
//! - *a number is used once*: each run of a node writes as an actor of its own.

mod cache;
mod chunk;
mod fork;
mod guard;
mod inflate;
pub(super) mod leaves;
mod leb;
mod lineage;
mod live;
pub(super) mod path;
mod scan;

pub(super) use cache::Cache;
pub use chunk::DocumentError;
pub(super) use chunk::{Actor, Chunk, Hash};
pub(super) use fork::{Rival, Side};
pub use guard::guarded;
pub(super) use inflate::inflate;
pub use leaves::ListKeys;
pub(super) use leaves::{Delta, Leaf, Leaves, MAX_DEPTH, Shape, depth, flatten};
pub(super) use live::{Document, MAX_LEAVES, Written};
pub(super) use path::{Segment, parse};
pub(super) use scan::MAX_PARENTS;
