//! Creates the built-in PriorityClasses if they are missing. Pods may reference them even before they exist.

use skein_base::time::Now;
use skein_object::kinds::PRIORITY_CLASS;
use skein_object::{Key, classes};
use skein_state::store::{Change, Snapshot};

use super::Plan;

/// Creates the class at `key` if it is built in and missing.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let missing = classes::built_in(&key.name).filter(|_| view.get(key).is_none());
    let changes = missing.map(|object| Change::Create { key: key.clone(), object });
    Plan { changes: changes.into_iter().collect(), ..Plan::default() }
}

/// Returns the keys of the built-in classes.
pub fn default_keys() -> Vec<Key> {
    classes::BUILT_IN.iter().map(|(name, ..)| Key::cluster(&PRIORITY_CLASS, *name)).collect()
}
