//! Reports VolumeSnapshots that no node can take. All others are handled by the volume's primary node or its CSI
//! driver.

use skein_base::time::Now;
use skein_object::Key;
use skein_object::NoteType::Warning;
use skein_state::storage::{Claim, snapshots};
use skein_state::store::{Snapshot, WatchEvent};

use super::Plan;
use super::volumes::plan_event;

/// Records an Event if no node can take the VolumeSnapshot at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| snapshots::is_pending(entry)) else { return Plan::default() };
    let Some(name) = entry.ties.first().filter(|name| !name.is_empty()) else { return Plan::default() };
    let why = match Claim::named(view, &key.namespace, name).map(|claim| claim.volume(view)) {
        None => "not found",
        Some(None) => "is not bound yet",
        Some(Some(volume)) if volume.object["spec"]["csi"].is_null() => {
            "is bound to a volume that does not support snapshots"
        }
        Some(Some(_)) => return Plan::default(),
    };
    plan_event(entry, Warning, "SnapshotContentCreationFailed", format!("persistentvolumeclaim {name:?} {why}"))
}

/// Returns the changed VolumeSnapshot if it has not been taken yet.
pub fn changed_snapshot(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    event.new.iter().filter(|new| snapshots::is_pending(new)).map(|new| new.key.clone()).collect()
}
