//! Deletions on a node whose disk fails writes.
//!
//! The snapshot contains only durable state, so it is frozen on such a node. Without this module the node would keep
//! running and serving a pod after its volume was promoted elsewhere, and a deleted volume would keep filling the disk.

use serde_json::Value;

use skein_base::time::Now;
use skein_kubelet as kubelet;
use skein_object::{Key, kinds};
use skein_state::storage::{snapshots, text};
use skein_state::store::Snapshot;

use crate::ledger::Ledger;

use super::Host;

impl Host {
    /// Passes deletions that wait for a failing disk to the kubelet, the routes and the volume manager. Called on every
    /// tick.
    pub fn follow_unsaved_deletions(&mut self, now: Now, ledger: &mut Ledger) {
        if self.health.is_writable() && !ledger.store.snapshot().has_unsaved() {
            return;
        }
        // A record that was dropped may have changed a reclaim policy to Retain.
        let may_erase = !self.health.has_dropped_records();
        let state = (ledger.store.unsaved().0, ledger.durable, may_erase);
        if self.unsaved_seen.replace(state) == Some(state) {
            return;
        }
        let wanted = |key: &Key, is_deleted: bool| match key.kind {
            kind if *kind == kinds::POD => is_deleted,
            kind if *kind == kinds::PERSISTENT_VOLUME_CLAIM => may_erase && is_deleted,
            kind => may_erase && (*kind == kinds::PERSISTENT_VOLUME || kind.group == snapshots::GROUP),
        };
        if ledger.store.attach_unsaved(wanted) {
            ledger.force_publish();
            self.traffic.mark_all_stale(ledger.store.snapshot());
            self.wake(now, ledger, kubelet::Input::Changed);
        }
    }
}

/// Removes from EndpointSlices the pods whose deletion waits for the disk.
pub(super) fn drop_deleted_endpoints(view: &Snapshot, slices: &mut [Value]) {
    if !view.has_unsaved() {
        return;
    }
    for endpoints in slices.iter_mut().filter_map(|slice| slice.get_mut("endpoints")?.as_array_mut()) {
        endpoints.retain(|endpoint| {
            let pod = &endpoint["targetRef"];
            !view.has_unsaved_at(&Key::new(&kinds::POD, text(&pod["namespace"]), text(&pod["name"])))
        });
    }
}
