//! Changes that the store has merged but cannot publish, because its disk fails to save them.
//!
//! Clients never see them. They let a node stop deleted pods and erase deleted volumes, which may be the only way to
//! make its disk writable again.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::Key;

use crate::store::parts::{observation, render};
use crate::store::state::{Store, entry_of};

use super::entry::Entry;
use super::snapshot::Snapshot;

/// The unsaved state of a published object.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Unsaved {
    uid: Uid,
    /// The new entry, or `None` if the object was deleted.
    entry: Option<Arc<Entry>>,
    /// Whether the object was deleted only because an older object has its name.
    is_displaced: bool,
}

impl Store {
    /// Attaches to the snapshot the unsaved changes that `wanted` selects, by key and by whether the object is deleted or terminating.
    /// Returns whether they differ from those attached before.
    pub fn attach_unsaved(&mut self, wanted: impl Fn(&Key, bool) -> bool) -> bool {
        let mut unsaved = BTreeMap::new();
        for uid in self.publish_queue.changed_objects() {
            let (Some(published), Some(object)) = (self.snapshot.by_uid(uid), self.objects.get(&uid)) else { continue };
            let (key, parts) = (&published.key, &object.working);
            if !unsaved.contains_key(key) && wanted(key, parts.gone || parts.mark.is_some()) {
                let entry = || entry_of(key, published.revision.next(), render(uid, parts, observation(object)));
                let is_displaced = self.tombstones.get(uid).is_some_and(|tombstone| tombstone.displaced);
                unsaved.insert(key.clone(), Unsaved { uid, entry: (!parts.gone).then(entry), is_displaced });
            }
        }
        let is_new = *self.snapshot.unsaved != unsaved;
        self.snapshot.unsaved = Arc::new(unsaved);
        is_new
    }
}

impl Snapshot {
    /// Returns whether [`Store::attach_unsaved`] has attached any change.
    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Returns whether the object at `key` has an unsaved change.
    pub fn has_unsaved_at(&self, key: &Key) -> bool {
        self.unsaved.contains_key(key)
    }

    /// Returns this snapshot with its unsaved changes applied, or `None` if it has none. Its revisions must not reach a client.
    pub fn with_unsaved(&self) -> Option<Self> {
        let mut view = self.has_unsaved().then(|| self.clone())?;
        for (key, Unsaved { uid, entry, is_displaced }) in std::mem::take(&mut view.unsaved).iter() {
            if view.get(key).is_some_and(|published| published.uid == *uid) {
                view.publish(key, entry.clone(), view.revision().next());
                if entry.is_none() {
                    view.set_gone(*uid, *is_displaced);
                }
            }
        }
        Some(view)
    }
}
