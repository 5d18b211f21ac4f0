//! Tombstones and their garbage collection.
//!
//! Deleting an object in a CRDT leaves a tombstone, which overrides all other records of the object. Without it, a
//! replica that missed the deletion would bring the object back. So a tombstone can be dropped only when no member can
//! still send such records. The leader groups tombstones into numbered batches, and the cluster's GC [`Watermark`]
//! tracks which batches all members have acknowledged.
//!
//! `collect` describes the life of a batch and why nothing is resurrected. `table` holds the tombstones, and `batches`
//! this node's batches and progress. `rejoin` handles a node that was away for too long: it replaces its state with the
//! cluster's.
//!
//! Invariants:
//! - A deleted object never returns.
//! - What is dropped depends only on the register and the batches, so all members converge.
//! - A node reports only progress that is durable on its disk.

mod batches;
mod collect;
mod manifests;
mod rejoin;
mod table;
mod watermark;

pub(super) use batches::GcState;
pub(super) use collect::MAX_BATCH_TOMBSTONES;
pub(super) use manifests::Manifests;
pub use rejoin::{Displaced, DisplacedKind};
pub(super) use table::{Tombstone, Tombstones};
pub use watermark::{RETAINED_WATERMARKS, Watermark, WatermarkProgress};
