//! The read side of the store: the [`Snapshot`], and the publication of changes into it.
//!
//! A snapshot is an immutable view of the cluster at one revision, and is cheap to clone. `facets` is its secondary
//! index, `watch_history` retains recent events for watches, `visits` counts the entries that readers touch, and
//! `tallies` tracks quota usage.
//!
//! `publish` updates the snapshot key by key. A write is published once its batch is durable (`publish_queue`), and
//! everything else immediately, each with a number from `revision`. Besides documents, a snapshot contains in-memory
//! state: Events (`ephemeral`), locally computed objects (`projections`), and node reachability (`reach`).
//!
//! A revision is assigned when a change is published, not when it is made. Revisions then follow the order of watch
//! events, even when a status update overtakes a write that waits for the disk. Pod and node status does that: it is
//! published at once, and written within two seconds.
//!
//! The cost of a change depends on what it touches. Objects are indexed by label, owner, node, Event subject and
//! selector, so no reconcile, placement or projection in the event loop scans a whole kind. `tests/scenarios/visits.rs`
//! counts the objects that one change visits.
//!
//! Invariants:
//! - Intent, decisions and client status are published only once they are durable.
//! - Revisions increase and are never reused, even across a crash.
//! - Every ticket is answered, whatever happens to its object in the meantime.

mod entry;
mod ephemeral;
mod facets;
pub(crate) mod kept_data;
mod memo;
mod overrides;
mod projections;
mod publish;
mod publish_queue;
mod reach;
mod revision;
pub mod snapshot;
mod tallies;
mod unsaved;
mod visits;
mod watch_history;

pub use entry::{Entry, WatchEvent};
pub(super) use ephemeral::Ephemerals;
pub use memo::{Derived, with_memo};
pub(super) use overrides::with_conditions;
pub(super) use projections::Projections;
pub(super) use publish_queue::{PublishAction, PublishQueue};
pub use reach::{NODE_UNREACHABLE, Reach, UNREACHABLE};
pub(super) use reach::{Reachability, strip_taints};
pub(super) use revision::Revisions;
pub use snapshot::{Snapshot, TooOld};
pub use visits::visits;
