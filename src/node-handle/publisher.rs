//! Publishes snapshots, and spares background tasks those that only update clients' Leases.
//!
//! Operators renew their Leases several times a second, which is nearly all that happens in a quiet cluster. Each
//! renewal would otherwise wake dozens of tasks on every node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::watch;

use skein_base::ids::Revision;
use skein_node::leases::classify::is_own_name;
use skein_object::kinds::LEASE;
use skein_state::store::class::NODE_LEASES;
use skein_state::store::{Snapshot, WatchEvent};

/// The sender behind [`Handle::snapshots`](crate::Handle::snapshots) and [`Handle::changes`](crate::Handle::changes).
#[derive(Debug)]
pub struct Publisher {
    pub(crate) snapshots: watch::Sender<Snapshot>,
    pub(crate) changes: watch::Sender<Revision>,
    /// The number of times that `changes` was sent, which wraps.
    pub(crate) change_count: Arc<AtomicU32>,
}

impl Publisher {
    /// Publishes a snapshot, and returns the previous one.
    pub fn send_replace(&self, new: Snapshot) -> Snapshot {
        let change = (!only_updates_client_leases(&self.snapshots.borrow(), &new)).then(|| new.revision());
        let old = self.snapshots.send_replace(new);
        if let Some(revision) = change {
            self.change_count.fetch_add(1, Ordering::Relaxed);
            self.changes.send_replace(revision);
        }
        old
    }

    /// Returns the latest snapshot.
    pub fn latest(&self) -> Snapshot {
        self.snapshots.borrow().clone()
    }
}

/// Takeovers count too: no background task reads a client's Lease, and telling them apart would parse each renewal.
fn only_updates_client_leases(old: &Snapshot, new: &Snapshot) -> bool {
    let since = old.revision();
    new.last_change(&LEASE) > since
        && [old, new].iter().all(|view| view.is_complete() && !view.has_unsaved())
        && new.kinds_changed_since(since).all(|kind| *kind == LEASE)
        && new.events_since(&LEASE, since).is_ok_and(|mut events| events.all(|event| is_client_update(event)))
}

fn is_client_update(event: &WatchEvent) -> bool {
    let key = event.key();
    event.old.is_some() && event.new.is_some() && key.namespace != NODE_LEASES && !is_own_name(&key.name)
}

#[cfg(test)]
mod tests {
    use skein_object::Key;
    use skein_object::kinds::SECRET;
    use skein_state::store::Entry;

    use super::*;

    #[test]
    fn only_updates_of_client_leases_wake_no_background_task() {
        let (handle, inbox) = crate::channel(Snapshot::starting_at(Revision(1 << 16)));
        let object = serde_json::json!({"metadata": {"uid": "00000000-0000-4000-8000-000000000001"}});
        let wakes = |keys: &[&Key], is_complete| {
            let (mut view, mut changes, mut snapshots) = (handle.snapshot(), handle.changes(), handle.snapshots());
            changes.mark_unchanged();
            snapshots.mark_unchanged();
            for &key in keys {
                let revision = Revision(view.revision().0 + (1 << 16));
                view.publish(key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
            }
            view.set_complete(is_complete);
            inbox.snapshot.send_replace(view);
            assert!(snapshots.has_changed().unwrap());
            changes.has_changed().unwrap()
        };
        let client = Key::new(&LEASE, "kube-system", "operator");
        assert!(wakes(&[&client], true));
        assert!(!wakes(&[&client], true));
        assert!(wakes(&[], true));
        assert!(wakes(&[&client], false) && wakes(&[&client], true));
        let own = Key::new(&LEASE, "kube-system", "skein-sync.status.home");
        for other in [own, Key::new(&LEASE, NODE_LEASES, "n1"), Key::new(&SECRET, "default", "operator")] {
            assert!(wakes(&[&other], true) && wakes(&[&other, &client], true), "{other}");
        }
    }
}
