//! Tombstones: what remains of objects that are gone, and how it is forgotten in the end.
//!
//! A tombstone beats whatever is said of its object, so it may go only when nobody is left who could say something. The
//! leader seals tombstones in batches, which the cluster's [`Horizon`] numbers; `collect` says how a batch runs its
//! course and why nothing comes back. `kept` has the tombstones, `batches` what this node knows of the batches and how
//! far it has come. `rejoin` is for who slept past the horizon: it takes the cluster's state in place of its own.
//!
//! Invariants:
//! - *tombstones win*: what is gone does not come back;
//! - *what is dropped follows from the register and the batches alone*, so all members come to hold the same;
//! - *what a node says of its progress is on its disk first*.

mod batches;
mod collect;
mod horizon;
mod kept;
mod manifests;
mod rejoin;

pub(super) use batches::Batches;
pub(super) use collect::MOST_SEALED;
pub use horizon::{Horizon, HorizonProgress, KEPT};
pub(super) use kept::{Tombstone, Tombstones};
pub(super) use manifests::Manifests;
pub use rejoin::{Displaced, How};
