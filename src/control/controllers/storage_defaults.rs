//! What storage needs nobody to install: the class `local`, and from the first local volume on the definitions of snapshots. A cluster
//! without such volumes has none that could be in the way of upstream's.

use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_state::storage::{self, HOME, class, snapshots};
use skein_state::store::{Snapshot, WatchEvent};

use super::Plan;
use super::volumes::doing;

/// Makes what is missing at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let object = if view.get(key).is_some() {
        None
    } else if *key.kind == kinds::STORAGE_CLASS {
        Some(class::built_in(view))
    } else {
        let mut volumes = view.list(&kinds::PERSISTENT_VOLUME, None);
        volumes.find(|volume| volume.labels.contains_key(HOME)).and_then(|_| snapshots::definition(key))
    };
    doing(object.map(|object| storage::create(key.clone(), object)))
}

/// Names all of it.
pub fn wanted() -> Vec<Key> {
    let definitions = snapshots::PLURALS.map(snapshots::definition_key);
    definitions.into_iter().chain([Key::cluster(&kinds::STORAGE_CLASS, class::BUILT_IN)]).collect()
}

/// Names it when a local volume comes, or something goes that may be part of it.
pub fn missed(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    let may_miss = match &event.new {
        Some(new) => *new.key.kind == kinds::PERSISTENT_VOLUME && new.labels.contains_key(HOME),
        None => [&kinds::STORAGE_CLASS, &kinds::CUSTOM_RESOURCE_DEFINITION].contains(&event.key().kind),
    };
    if may_miss { wanted() } else { Vec::new() }
}
