//! The PriorityClasses that every cluster has: one that is missing is made. Pods may name them before, and all the same.

use skein_base::time::Now;
use skein_object::kinds::PRIORITY_CLASS;
use skein_object::{Key, classes};
use skein_state::store::{Change, Snapshot};

use super::Plan;

/// Makes the class at `key` if every cluster has it and it is missing.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let missing = classes::built_in(&key.name).filter(|_| view.get(key).is_none());
    let changes = missing.map(|object| Change::Create { key: key.clone(), object });
    Plan { changes: changes.into_iter().collect(), ..Plan::default() }
}

/// Names the classes that every cluster has.
pub fn wanted() -> Vec<Key> {
    classes::BUILT_IN.iter().map(|(name, ..)| Key::cluster(&PRIORITY_CLASS, *name)).collect()
}
