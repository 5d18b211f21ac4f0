//! Speaks for VolumeSnapshots that no node will take. All others are for their volume's home, or for its driver.

use skein_base::time::Now;
use skein_object::Key;
use skein_object::NoteType::Warning;
use skein_state::storage::{Claim, snapshots};
use skein_state::store::{Snapshot, WatchEvent};

use super::Plan;
use super::volumes::telling;

/// Tells the VolumeSnapshot at `key` why no node takes it.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| snapshots::is_wanted(entry)) else { return Plan::default() };
    let Some(name) = entry.ties.first().filter(|name| !name.is_empty()) else { return Plan::default() };
    let why = match Claim::named(view, &key.namespace, name).map(|claim| claim.volume(view)) {
        None => "is not there",
        Some(None) => "is not bound yet",
        Some(Some(volume)) if volume.object["spec"]["csi"].is_null() => {
            "has a volume of which no snapshot can be taken"
        }
        Some(Some(_)) => return Plan::default(),
    };
    telling(entry, Warning, "SnapshotContentCreationFailed", format!("persistentvolumeclaim {name:?} {why}"))
}

/// Names a VolumeSnapshot that is still to be taken.
pub fn itself(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    event.new.iter().filter(|new| snapshots::is_wanted(new)).map(|new| new.key.clone()).collect()
}
