//! Epochs: an object's history begins anew, so that it does not grow for ever.
//!
//! ```text
//! too long -> cut: begin computes the birth change -> decision, signed -> every node: merge -> assemble
//! a change that the decision does not count -> images: one change of the new epoch
//! ```
//!
//! `decision` says what a decision to begin an epoch holds, and which of two stands. `cut` finds histories that are due
//! and decides, `begin` computes what the new one begins with. `merge` takes decisions in, and finds the place of
//! changes that were written in other epochs; `images` makes those over; `assemble` makes a document of records
//! whatever their epochs.
//!
//! Invariants:
//! - *histories are bounded*: a decision takes the place of all that it counts;
//! - *no late change is lost or taken twice*: a decision's clock says exactly what counts;
//! - *everything is computed alike*: birth changes and images are functions of signed records, the same bytes
//!   everywhere.

mod assemble;
mod begin;
mod cut;
mod decision;
mod images;
mod merge;
mod pending;

pub(super) use assemble::assemble;
pub use cut::Overgrown;
pub use decision::{Clock, Decision, Epoch, Judged, MOST_EPOCHS, MOST_RUNS, Name, Serial};
pub(super) use images::{Found, NoImage};
pub(super) use merge::Place;
pub(super) use pending::Pending;
