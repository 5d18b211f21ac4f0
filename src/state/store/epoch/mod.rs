//! History compaction. An object's history is periodically replaced by a snapshot, so that it does not grow forever.
//!
//! A CRDT document keeps every change, because a concurrent change may depend on any of them. To bound that, the leader
//! starts a new *epoch*. It signs a *decision* with a *base change*, which recreates the document's current contents,
//! and a vector clock of the changes that the base change covers. A change that the clock does not cover is *late*: its
//! author had not seen the decision. Every node rewrites a late change into the same *image*, an equivalent change in
//! the new epoch.
//!
//! ```text
//! too long -> compact: base computes the base change -> signed decision -> every node: merge -> assemble
//! a change that the decision does not cover -> images: one change in the new epoch
//! ```
//!
//! `decision` defines decisions and which of two wins. `compact` finds long histories and writes the decision, and
//! `base` computes the base change. `merge` accepts decisions and places changes from other epochs, `images` rewrites
//! late changes, and `assemble` builds a document from records of any epochs.
//!
//! Invariants:
//! - Histories are bounded: a decision replaces all the changes that it covers.
//! - No late change is lost or applied twice: a decision's clock states exactly which changes are covered.
//! - Base changes and images are functions of signed records, so every node computes the same bytes.

mod assemble;
mod base;
mod compact;
mod decision;
mod ids;
mod images;
mod merge;
mod pending;

pub(super) use assemble::assemble;
pub use compact::CompactionCandidate;
pub use decision::{Coverage, Epoch, EpochDecision, MAX_EPOCH, MAX_RUNS, VectorClock};
pub use ids::{EpochName, Serial};
pub(super) use images::{ChangeRecord, ImageError};
pub(super) use merge::Placement;
pub(super) use pending::EpochState;
