//! What other members are given of this node's records, and how two of them find out what one lacks.
//!
//! News go out as they are written (`news`). What got lost on the way, or was written while members could not reach
//! each other, an exchange brings: both sum up the ids of all that they hold (`index`), range by range (`range`), and
//! narrow down where the sums differ. `holdings` says which records those are.
//!
//! Invariants:
//! - *the index is the holdings*: whatever happened, it is what a recount of all objects would make it;
//! - *durable first*: nothing that this node's disk could still lose is told or counted, observations and Events apart.

mod holdings;
mod index;
mod news;
mod range;

pub(super) use holdings::{visit_documents, visit_parts};
pub use index::Index;
pub(super) use news::Untold;
pub use range::{PARTS, Range, Sum};
