//! Index from keys to uids. A key usually has one object, but has several if it was created concurrently on different
//! nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::{Key, Kind};

use super::small::SmallMap;

/// The uids at each key, including hidden and terminating objects. Keys without an object have no entry.
#[derive(Debug, Default)]
pub(in crate::store) struct NameIndex(BTreeMap<Arc<Key>, SmallMap<Uid, ()>>);

impl NameIndex {
    /// Adds an object at `key`. Returns whether another object has the same key.
    pub fn add(&mut self, key: &Key, uid: Uid) -> bool {
        let uids = self.0.entry(Arc::new(key.clone())).or_default();
        uids.insert(uid, ());
        uids.keys().nth(1).is_some()
    }

    /// Removes an object from `key`. Returns whether it was the last one there.
    pub fn remove(&mut self, key: &Key, uid: Uid) -> bool {
        let last = self.0.get_mut(key).is_some_and(|uids| uids.remove(&uid).is_some() && uids.is_empty());
        if last {
            self.0.remove(key);
        }
        last
    }

    /// Lists the objects at `key`.
    pub fn of(&self, key: &Key) -> impl Iterator<Item = Uid> {
        self.0.get(key).into_iter().flat_map(SmallMap::keys).copied()
    }

    /// Returns the index's copy of `key`, for the snapshot to share.
    pub fn shared(&self, key: &Key) -> Option<&Arc<Key>> {
        self.0.get_key_value(key).map(|(key, _)| key)
    }

    /// Lists all keys in order.
    pub fn all(&self) -> impl Iterator<Item = &Key> {
        self.0.keys().map(Arc::as_ref)
    }

    /// Lists the keys in a namespace, kind by kind, without scanning other namespaces.
    pub fn within<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Key> {
        // "~" sorts after every valid namespace.
        let beyond = |kind: &'static Kind| Key::new(kind, "~", "");
        let first = self.0.first_key_value().map(|(key, _)| key.kind);
        let next = move |kind: &&'static Kind| self.0.range(beyond(kind)..).next().map(|(key, _)| key.kind);
        std::iter::successors(first, next).flat_map(move |kind| {
            let from = self.0.range(Key::new(kind, namespace, "")..).map(|(key, _)| &**key);
            from.take_while(move |key| key.kind == kind && key.namespace == namespace)
        })
    }
}
