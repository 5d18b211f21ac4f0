//! The replicated cluster state: intent is merged, decisions are fenced, observations are replaced, projections are
//! computed.
//!
//! [`Store`] is one node's copy of all of it. What is asked of an object (intent) is a document, merged field by field;
//! its status and a pod's node are registers, the highest stamp wins; Events live in memory; what is gone leaves a
//! tombstone that beats everything. All of it is told by signed records, the same on disk and between nodes, and the
//! state is a function of the *set* of records, whatever their order.
//!
//! ```text
//! Change -> plan -> commit -> outbox -> take_batch -> (disk) -> persisted -> Snapshot, answers
//! record of a peer -> merge ----^      `-> take_news -> (peers)    ^
//! observation, Event, projection ----------------------------------' at once
//! ```
//!
//! A folder is a group of files with a task of its own; its `mod.rs` says how it goes about it and what it holds to.
//!
//! | folder | what it does |
//! |---|---|
//! | `change` | what this node is asked to change: thought through, then written down as records |
//! | `intake` | records of peers: merged, put aside until what they build on has come, or refused |
//! | `record` | the format of records |
//! | `document` | what is asked of an object, as a document that merges; the only one that knows Automerge |
//! | `parts` | all that is held of one object, and how it is put together |
//! | `epoch` | histories that begin anew before they grow too long |
//! | `conflicts` | what sides that did not hear of each other have left: made valid, put in order, told |
//! | `tombstones` | what is gone, and how that is forgotten in the end |
//! | `peers` | which records other members are given, and how two of them compare what they hold |
//! | `secrets` | values of Secrets: sealed in records, open in Snapshots |
//! | `view` | what readers see, and when |
//!
//! `state` is the [`Store`] itself, made of parts that belong to the groups; `open` makes one of the records on a disk. `class`
//! is the table of what is intent, decision, observation or projection. `history` reads an object's history to people
//! and puts a change back, `restore` makes a new cluster's first records of a backup.
//!
//! Invariants, each with its tests:
//! - *durable first*: a Snapshot shows intent, decisions and clients' status only once they are durable;
//! - *acknowledged survives*: what was answered is there after a crash;
//! - *convergence*: stores that hold the same records show the same objects, revisions and projections apart, and once
//!   they have exchanged what they hold they hold the same;
//! - *every ticket is answered*, whatever becomes of its object meanwhile;
//! - *tombstones win*: what is gone does not come back; a deletion is never taken back and finalizers then only shrink;
//! - *revisions grow* and none is shown twice, crash or not;
//! - *the index is the holdings*: whatever happened, it is what a recount of all objects would make it;
//! - *histories are bounded*: a decision takes the place of what it counts, and no late change is lost or taken twice;
//! - *idle is silent*: nothing asked, nothing written; what changes nothing makes no record and no revision.

// A `Rejected` says all that the API's answer needs, on a path that is rare and ends there.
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
    After, Author, Change, Committed, Decision, DeleteOptions, MAX_OBJECT_BYTES, Precondition, Propagation, Rejected,
    has_random_uid,
};
pub use conflicts::{Orders, displaced};
pub use document::{DocumentError, ListKeys};
pub use epoch::Overgrown;
pub use history::{CannotUndo, Edit, FieldEdit, undo};
pub use intake::{MergeError, Merged, Quarantined};
pub use open::{OpenReport, Refusal};
pub use parts::{Birth, Mark, Slot};
pub use peers::{Index, PARTS, Range, Sum};
pub use record::{Credit, MAX_RECORD_BYTES, RecordError, RecordId, Verified};
pub use restore::{Restored, restore};
pub use secrets::{Keys, Want};
pub use state::{Batch, Config, News, Receipt, Store, Ticket};
pub use tombstones::{Displaced, Horizon, HorizonProgress, How, KEPT};
pub use view::{
    Entry, NODE_UNREACHABLE, RETURNING, Reach, Snapshot, TooOld, UNREACHABLE, WatchEvent, snapshot, visits,
};
