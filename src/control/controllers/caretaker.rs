//! What a caretaker does of what a leader would: it keeps what is asked for running, and does nothing that needs the whole
//! cluster's word. What that comes to for a controller says its row.

use skein_base::time::Now;
use skein_object::Key;
use skein_state::store::{Change, Entry, Snapshot};

use super::registry::Reconcile;
use super::{Controller, Plan};

/// The annotation of pods that a caretaker has made.
pub const MADE_BY_CARETAKER: &str = "skein.dev/made-by-caretaker";

/// Tells whether a caretaker has made a pod.
pub fn is_made_by_caretaker(pod: &Entry) -> bool {
    pod.value()["metadata"]["annotations"][MADE_BY_CARETAKER].is_string()
}

/// What a caretaker does of a controller's work.
#[derive(Debug)]
pub enum Care {
    /// All that a leader does.
    All,
    /// The changes that this allows, of those that a leader makes.
    Within(fn(&Snapshot, &Change) -> bool),
    /// What this decides in the place of the leader's reconcile.
    Other(Reconcile),
    /// Nothing.
    Nothing,
}

/// As [`super::reconcile`], within what a caretaker may do.
pub fn look_after(controller: Controller, view: &Snapshot, key: &Key, now: Now) -> Plan {
    let row = controller.row();
    match row.caretaker {
        Care::All => (row.reconcile)(view, key, now),
        Care::Within(may) => (row.reconcile)(view, key, now).only(|change| may(view, change)),
        Care::Other(look_after) => look_after(view, key, now),
        // When to look again stands all the same.
        Care::Nothing => Plan { again: (row.reconcile)(view, key, now).again, ..Plan::default() },
    }
}
