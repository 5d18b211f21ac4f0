//! What readers see: the [`Snapshot`], and all that gets something into it.
//!
//! A Snapshot is the cluster at one moment, immutable and cheap to clone. `facets` finds objects in it by what is true
//! of them, `watch_history` is how far a watch can look back, `visits` counts what readers go through,
//! `tallies` keeps how much there is where a quota limits that.
//!
//! `show` brings it up to date, name by name: a write once its batch is durable (`steps`), the rest at once, each under
//! a number that `revision` gives out. Besides documents it shows what lives in memory only: Events (`ephemeral`), what
//! every node computes for itself (`projections`), and how nodes are (`reach`).
//!
//! Invariants:
//! - *durable first*: intent, decisions and clients' status are shown only once they are durable;
//! - *revisions grow* and none is shown twice, crash or not;
//! - *every ticket is answered*, whatever becomes of its object meanwhile.

mod ephemeral;
mod facets;
mod projections;
mod reach;
mod revision;
mod show;
pub mod snapshot;
mod steps;
mod tallies;
mod unsaved;
mod visits;
mod watch_history;

pub(super) use ephemeral::Ephemerals;
pub(super) use projections::Projections;
pub use reach::{NODE_UNREACHABLE, RETURNING, Reach, UNREACHABLE};
pub(super) use reach::{Sights, strip_taints};
pub(super) use revision::Revisions;
pub use snapshot::{Entry, Snapshot, TooOld, WatchEvent};
pub(super) use steps::{Steps, What};
pub use visits::visits;
