//! The local write path: plans a change, then commits it as records.
//!
//! ```text
//! Change -> plan -> Same: nothing to do
//!                -> Plan: the new object state and the writes for it -> commit -> records, a queued publication
//! ```
//!
//! `request` defines the request and response types. `plan` computes the effect of a change without applying it, so a
//! dry run and a commit always agree. `decide` does the same for status and bindings, `delete` for deletions, and
//! `quorum` for objects stored in quorum registers. `shared_status` handles status that both a controller and clients
//! write. `uid` derives uids, and `allocate` assigns ClusterIPs and NodePorts. `commit` executes a plan.
//! `prepare` signs a plan that the leader has to decide first, and `proposal` is the leader's check of it.
//! `author` names the originator of a change, and `limits` keeps its records acceptable to the intake.
//!
//! For a client's write, an API task reads the object from a snapshot, patches, defaults and validates it, and submits
//! a `Change` with the version that it saw. The store signs a minimal diff of the document. Once that is on disk, it is
//! published and the client gets its answer, before the controllers react.
//!
//! Invariants:
//! - A rejected change has no effect.
//! - A no-op change creates no record and no revision.
//! - An object that both sides of a partition may create automatically has a derived uid, so the two merge into one.

mod allocate;
mod author;
mod commit;
mod decide;
mod delete;
mod limits;
mod plan;
mod prepare;
mod proposal;
mod quorum;
mod request;
mod shared_status;
pub(super) mod uid;

pub(super) use allocate::Allocations;
pub use author::Author;
pub(super) use limits::check_name;
pub use plan::MAX_OBJECT_BYTES;
pub(super) use plan::check_size;
pub(super) use prepare::PreparedWrites;
pub use proposal::{HistoryPosition, Proposal};
pub(super) use quorum::QuorumObjects;
pub use quorum::{QuorumEffect, QuorumWrite};
pub use request::{Change, Committed, DeleteOptions, Precondition, Propagation, Rejected};
pub use uid::has_random_uid;
