//! Which object has which name. Mostly one has it; more where sides that did not hear of each other each made one.

use std::collections::BTreeMap;

use skein_base::ids::Uid;
use skein_object::{Key, Kind};

use super::small::SmallMap;

/// Objects by name, hidden ones and those on their way out included. A name that nobody has is not in it.
#[derive(Debug, Default)]
pub(in crate::store) struct Names(BTreeMap<Key, SmallMap<Uid, ()>>);

impl Names {
    /// Gives an object a name. Returns whether another has it too.
    pub fn add(&mut self, key: &Key, uid: Uid) -> bool {
        let namesakes = self.0.entry(key.clone()).or_default();
        namesakes.insert(uid, ());
        namesakes.keys().nth(1).is_some()
    }

    /// Takes its name from an object. Returns whether it was the last that had it.
    pub fn remove(&mut self, key: &Key, uid: Uid) -> bool {
        let last = self.0.get_mut(key).is_some_and(|uids| uids.remove(&uid).is_some() && uids.is_empty());
        if last {
            self.0.remove(key);
        }
        last
    }

    /// Lists the objects of a name.
    pub fn of(&self, key: &Key) -> impl Iterator<Item = Uid> {
        self.0.get(key).into_iter().flat_map(SmallMap::keys).copied()
    }

    /// Lists all names, in order.
    pub fn all(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    /// Lists the names in a namespace, kind by kind: it costs what is in there, not what there is.
    pub fn within<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Key> {
        // No namespace comes after this one.
        let beyond = |kind: &'static Kind| Key::new(kind, "~", "");
        let first = self.0.first_key_value().map(|(key, _)| key.kind);
        let next = move |kind: &&'static Kind| self.0.range(beyond(kind)..).next().map(|(key, _)| key.kind);
        std::iter::successors(first, next).flat_map(move |kind| {
            let from = self.0.range(Key::new(kind, namespace, "")..).map(|(key, _)| key);
            from.take_while(move |key| key.kind == kind && key.namespace == namespace)
        })
    }
}
