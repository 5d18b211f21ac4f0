//! ReplicationController controller. Delegates to the ReplicaSet controller, which behaves the same.

use skein_base::time::Now;
use skein_object::Key;
use skein_state::store::Snapshot;

use super::{Plan, replica_set};

pub use replica_set::{refused, selector};

/// Reconciles the pods of the ReplicationController at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    replica_set::reconcile(view, key, now)
}

/// Like [`reconcile`], but without a leader.
pub fn reconcile_as_caretaker(view: &Snapshot, key: &Key, now: Now) -> Plan {
    replica_set::reconcile_as_caretaker(view, key, now)
}
