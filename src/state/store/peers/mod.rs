//! The store's side of replication: the records it offers to peers, and the index used to compare them.
//!
//! New records are broadcast as they are written (`news`). Anti-entropy repairs whatever was lost in transit or written
//! during a partition: both members sum the ids of their records (`index`) per id range (`range`), and narrow down the
//! ranges whose sums differ. `holdings` defines which records take part.
//!
//! Invariants:
//! - The index always equals an index rebuilt from all objects.
//! - A record is neither sent nor indexed until it is durable on this node, except for observations and Events.

mod holdings;
mod index;
mod news;
mod range;

pub(super) use holdings::{visit_documents, visit_parts};
pub use index::Index;
pub(super) use news::PendingNews;
pub use range::{PARTS, Range, Sum};
