//! ReplicationControllers, which came before ReplicaSets and do the same: it is done by the same code.

use skein_base::time::Now;
use skein_object::Key;
use skein_state::store::Snapshot;

use super::{Plan, replica_set};

pub use replica_set::{refused, selector};

/// Brings the pods of the ReplicationController at `key` closer to what it asks for.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    replica_set::reconcile(view, key, now)
}

/// As [`reconcile`], on a side that hears no leader.
pub fn look_after(view: &Snapshot, key: &Key, now: Now) -> Plan {
    replica_set::look_after(view, key, now)
}
