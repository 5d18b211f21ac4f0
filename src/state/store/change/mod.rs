//! What this node changes: asked, thought through, written down.
//!
//! ```text
//! Change -> plan -> Same: nothing to do
//!                -> Plan: what the object becomes, and the records that say so -> commit -> records, a step to show
//! ```
//!
//! `request` has the words in which others ask and are answered. `plan` says what a change comes to, without making it,
//! so that a dry run and a commit never disagree; `decide` does so for a status and a binding, `delete` for a deletion,
//! `decided` for objects that quorum registers hold; `shared_status` has the rules of a status that a controller and clients
//! both write. `uid` says where uids come from, `allocate` gives Services their addresses and ports. `commit` carries a
//! plan out.
//!
//! Invariants:
//! - *rejected is untouched*: a change that is refused has changed nothing;
//! - *idle is silent*: what is as it was asked for makes no record and no revision;
//! - *what two sides may make at once has one uid*, so that it is one object when they meet.

mod allocate;
mod commit;
mod decide;
mod decided;
mod delete;
mod plan;
mod request;
mod shared_status;
pub(super) mod uid;

pub(super) use allocate::Allocations;
pub(super) use decided::Decided;
pub use decided::{After, Decision};
pub use plan::MAX_OBJECT_BYTES;
pub(super) use plan::check_size;
pub use request::{Author, Change, Committed, DeleteOptions, Precondition, Propagation, Rejected};
pub use uid::has_random_uid;
