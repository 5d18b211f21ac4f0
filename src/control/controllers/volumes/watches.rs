//! Maps watch events to the affected claims and volumes.

use std::sync::Arc;

use skein_object::Key;
use skein_object::keys;
use skein_object::kinds::{self, CSI_DRIVER, NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, STORAGE_CLASS};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::{VolumeBinding, snapshots, text};
use skein_state::store::{Entry, Snapshot, WatchEvent};

/// Returns the claims that `event` affects.
pub fn claims(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let claim = |namespace: &str, name: &str| Key::new(&PERSISTENT_VOLUME_CLAIM, namespace, name);
    let naming =
        |volume: &str| Vec::from_iter(view.tied(&PERSISTENT_VOLUME_CLAIM, None, volume).map(|c| c.key.clone()));
    let (kind, mut keys) = (event.key().kind, Vec::new());
    let any_waits = || view.tied(&PERSISTENT_VOLUME_CLAIM, None, "").next().is_some();
    let mut may_unblock = *kind == STORAGE_CLASS
        || kind.group == snapshots::GROUP
        || *kind == NODE && any_waits() && node_storage_changed(event);
    for entry in sides(event) {
        if *kind == POD {
            keys.extend(entry.ties.iter().map(|name| claim(&entry.key.namespace, name)));
        } else if *kind == PERSISTENT_VOLUME {
            let named = &entry.value()["spec"]["claimRef"];
            keys.push(claim(text(&named["namespace"]), text(&named["name"])));
            keys.extend(naming(&entry.key.name));
            // The volume may be available for binding, or be the data source of another claim.
            may_unblock |= named.is_null() || event.old.is_none();
        } else if let Some(binding) = VolumeBinding::read(entry) {
            keys.extend(binding.claim.and_then(|uid| view.by_uid(uid)).map(|claim| claim.key.clone()));
            keys.extend(naming(&binding.volume));
            may_unblock |= binding.claim.is_none() || event.new.is_none();
        }
    }
    if may_unblock {
        keys.extend(naming(""));
    }
    keys
}

/// Returns whether `entry` is a PersistentVolume or a volume binding.
pub fn is_volume(entry: &Entry) -> bool {
    *entry.key.kind == PERSISTENT_VOLUME || VolumeBinding::is_key(&entry.key)
}

/// Returns the volumes that `event` affects.
pub fn volumes(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let (kind, mut names) = (event.key().kind, Vec::new());
    for entry in sides(event) {
        let Key { namespace, name, .. } = &entry.key;
        if *kind == POD {
            let claims =
                entry.ties.iter().filter_map(|name| view.get(&Key::new(&PERSISTENT_VOLUME_CLAIM, namespace, name)));
            names.extend(claims.flat_map(|claim| claim.ties.iter().cloned()));
        } else if *kind == PERSISTENT_VOLUME_CLAIM {
            names.extend(
                entry
                    .ties
                    .iter()
                    .cloned()
                    .chain(VolumeBinding::of_claim(view, entry.uid).map(|binding| binding.volume)),
            );
            // The volumes that share its pods may have waited for this one to fail over.
            if entry.mentions(keys::PROMOTE) {
                names.extend(
                    view.list(&PERSISTENT_VOLUME_CLAIM, Some(namespace)).flat_map(|it| it.ties.iter().cloned()),
                );
            }
            if event.new.is_none() || event.old.as_ref().is_none_or(|old| old.ties != entry.ties) {
                names.extend(view.tied(&PERSISTENT_VOLUME, None, name).map(|volume| volume.key.name.clone()));
            }
        } else if *kind == kinds::NAMESPACE && entry.mentions(keys::MOVE) {
            names.extend(view.list(&PERSISTENT_VOLUME_CLAIM, Some(name)).flat_map(|claim| claim.ties.iter().cloned()));
        } else if *kind == kinds::VOLUME_ATTACHMENT {
            names.extend(entry.ties.iter().cloned());
        } else if *kind == PERSISTENT_VOLUME {
            names.push(name.clone());
        } else {
            names.extend(VolumeBinding::read(entry).map(|binding| binding.volume));
        }
    }
    let has_volumes = || {
        view.list(&PERSISTENT_VOLUME, None).next().is_some()
            || VolumeBinding::of_node(view, &event.key().name).next().is_some()
    };
    // Any volume may have a replica or a pod on that node, and replicas are not indexed.
    if *kind == CSI_DRIVER || *kind == STORAGE_CLASS || *kind == NODE && has_volumes() && node_storage_changed(event) {
        names.extend(view.list(&PERSISTENT_VOLUME, None).map(|volume| volume.key.name.clone()));
        names.extend(VolumeBinding::of_node(view, &event.key().name).map(|binding| binding.volume));
    }
    names.into_iter().filter(|name| !name.is_empty()).map(|name| Key::cluster(&PERSISTENT_VOLUME, name)).collect()
}

fn sides(event: &WatchEvent) -> impl Iterator<Item = &Arc<Entry>> {
    event.old.iter().chain(&event.new)
}

/// Returns whether a node was added, removed or changed in a way that affects volumes. This parses the Node twice, so
/// check it last.
fn node_storage_changed(event: &WatchEvent) -> bool {
    let state = |side: &Option<Arc<Entry>>| {
        let disk = StorageNode::read(side.as_ref()?)?;
        let failures =
            [disk.wal_failure(), disk.runtime_failure(), disk.damaged_volumes()].map(|why| why.map(str::to_owned));
        Some((disk::capacity(&disk.node), disk.node.spec.clone(), disk.node.metadata.labels.clone(), failures))
    };
    state(&event.old) != state(&event.new)
}
