//! The replicated cluster state: a CRDT store of Kubernetes objects.
//!
//! A CRDT (conflict-free replicated data type) lets every node accept writes without asking the others. Each write
//! becomes a signed, immutable *record*, in one format for disk and network. Merging a record is commutative,
//! associative and idempotent, so records may arrive in any order and any number of times: a node's state depends only
//! on the *set* of records it holds. Nodes that hold the same set have the same state (strong eventual consistency),
//! which leaves `gossip` with the single job of getting every record to every node.
//!
//! # The merge
//!
//! [`Store`] is one node's replica. It splits each object into parts and merges each part by its own rule:
//!
//! | part | data type | concurrent writes |
//! |---|---|---|
//! | *intent*: metadata and spec | Automerge map from field path to value | all kept; one winner per field |
//! | *decision*: controller status, a pod's node | last-writer-wins (LWW) register | the highest election term wins |
//! | *observation*: kubelet status | LWW register per node | each node replaces only its own |
//! | status written by clients | LWW register per field or condition | the latest hybrid timestamp wins |
//! | deletion mark | monotonic value | earliest time, shortest grace, common finalizers |
//! | tombstone | remove-wins flag | overrides everything else |
//!
//! For example, suppose that one side of a partition scales a Deployment while the other changes its image. The edits
//! touch different fields, so both survive. If both sides set `spec.replicas`, every node picks the same winner, and
//! the node whose edit lost emits a `MergeConflict` Event. Two valid edits can merge into an invalid object; every node
//! then repairs it in the same deterministic way. Conflicts that span objects, such as two objects with one name, are
//! left to the leader.
//!
//! Events are kept in memory only. *Projections*, such as EndpointSlices, are computed by each node and never stored.
//!
//! # Data flow
//!
//! ```text
//! Change -> plan -> commit -> outbox -> take_batch -> (disk) -> persisted -> Snapshot, responses
//! a peer's record -> merge ----^      `-> take_news -> (peers)     ^
//! observation, Event, projection ----------------------------------' immediately
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `change` | plans local writes and turns them into records |
//! | `intake` | merges records from peers, buffers them until their dependencies arrive, or rejects them |
//! | `record` | the record format |
//! | `document` | an object's intent as a CRDT document; the only module that uses Automerge |
//! | `parts` | the parts of one object, and how they are rendered |
//! | `epoch` | history compaction |
//! | `conflicts` | repairs, resolves and reports the results of concurrent writes |
//! | `tombstones` | tombstones and their garbage collection |
//! | `peers` | the records offered to other members, and the index used for anti-entropy |
//! | `secrets` | Secret values: encrypted in records, decrypted in snapshots |
//! | `view` | snapshots, and when changes are published in them |
//! | `state`, `open` | the [`Store`] struct, and loading it from the records on disk |
//! | `class` | classifies data as intent, decision, observation or projection |
//! | `history` | an object's edit history for users, and undo |
//! | `restore` | builds a new cluster's initial records from a backup |
//!
//! # Invariants
//!
//! Each of these has tests.
//!
//! - *Durable before visible*: a snapshot includes intent, decisions and client status only once they are durable.
//! - *No lost acknowledgements*: an acknowledged write survives a crash.
//! - *Convergence*: stores with the same records publish the same objects, except for revisions and projections. After
//!   anti-entropy they have the same records.
//! - *Every ticket is answered*, whatever happens to its object in the meantime.
//! - *Tombstones win*: a deleted object never returns. A deletion cannot be undone, and finalizers only shrink after
//!   it.
//! - *Revisions increase* and are never reused, even across a crash.
//! - *The index is exact*: it always equals an index rebuilt from all objects.
//! - *Histories are bounded*: an epoch decision replaces the changes it covers, and no late change is lost or applied
//!   twice.
//! - *No-op writes are free*: an idle store writes nothing, and a write that changes nothing creates no record or
//!   revision.

// `Rejected` is large because it carries everything the API response needs. It is rare and not propagated far.
#![allow(clippy::result_large_err)]

mod change;
pub mod class;
mod conflicts;
mod document;
pub mod epoch;
#[doc(hidden)]
pub mod fuzzing;
pub mod history;
mod intake;
mod open;
mod parts;
mod peers;
pub mod record;
mod restore;
mod secrets;
mod state;
mod tombstones;
mod view;

#[cfg(test)]
mod tests;

pub use change::{
    Author, Change, Committed, DeleteOptions, HistoryPosition, MAX_OBJECT_BYTES, Precondition, Propagation, Proposal,
    QuorumEffect, QuorumWrite, Rejected, has_random_uid,
};
pub use conflicts::{Resolution, displaced};
pub use document::{DocumentError, ListKeys};
pub use epoch::CompactionCandidate;
pub use history::{Edit, FieldEdit, UndoError, undo};
pub use intake::{MergeError, Merged, Quarantined};
pub use open::{OpenReport, Refusal};
pub use parts::{Birth, DeletionMark, Slot};
pub use peers::{Index, PARTS, Range, Sum};
pub use record::{Attribution, MAX_RECORD_BYTES, RecordError, RecordId, Verified};
pub use restore::{Restored, restore};
pub use secrets::{SecretKeys, SecretTask};
pub use skein_packed::Packed;
pub use state::{Batch, Config, News, Receipt, Store, Ticket};
pub use tombstones::{Displaced, DisplacedKind, RETAINED_WATERMARKS, Watermark, WatermarkProgress};
pub(crate) use view::kept_data;
pub use view::{
    Derived, Entry, NODE_UNREACHABLE, Reach, Snapshot, TooOld, UNREACHABLE, WatchEvent, snapshot, visits, with_memo,
};
