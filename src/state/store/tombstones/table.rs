//! This node's tombstones, and the highest incarnation of each origin.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::Key;

use crate::store::change::uid;
use crate::store::parts::Birth;

/// Incarnations of an owned object start above `floor << INCARNATION_BITS`. So a uid is never reused, although the
/// incarnations of dropped tombstones are not remembered.
const INCARNATION_BITS: u32 = 20;

/// The record of a deleted object.
#[derive(Clone, Debug)]
pub struct Tombstone {
    /// The object's creation metadata, including its key and incarnation.
    pub birth: Birth,
    /// Whether the object lost its name to an older one. If so, its dependents are not garbage collected.
    pub displaced: bool,
    /// The signed record.
    pub record: Arc<[u8]>,
}

/// The tombstones, and the incarnations that must not be reused.
#[derive(Debug, Default)]
pub(in crate::store) struct Tombstones {
    by_uid: BTreeMap<Uid, Tombstone>,
    /// The highest incarnation of each origin.
    incarnations: BTreeMap<Uid, u64>,
}

impl Tombstones {
    /// Returns an object's tombstone.
    pub fn get(&self, uid: Uid) -> Option<&Tombstone> {
        self.by_uid.get(&uid)
    }

    /// Returns whether an object has a tombstone.
    pub fn has(&self, uid: Uid) -> bool {
        self.by_uid.contains_key(&uid)
    }

    /// Iterates over all tombstones.
    pub fn iter(&self) -> impl Iterator<Item = (Uid, &Tombstone)> {
        self.by_uid.iter().map(|(uid, tombstone)| (*uid, tombstone))
    }

    /// Returns the number of tombstones.
    pub fn count(&self) -> usize {
        self.by_uid.len()
    }

    /// Returns whether a tombstone record should be stored. Of two for one object, every node keeps the smaller record.
    pub fn wants(&self, uid: Uid, record: &Arc<[u8]>) -> bool {
        self.get(uid).is_none_or(|known| *record < known.record)
    }

    /// Stores a tombstone and returns the one it replaces.
    pub fn insert(&mut self, uid: Uid, tombstone: Tombstone) -> Option<Tombstone> {
        self.by_uid.insert(uid, tombstone)
    }

    /// Removes a tombstone as if it had never existed.
    pub fn forget(&mut self, uid: Uid) -> Option<Tombstone> {
        self.by_uid.remove(&uid)
    }

    /// Drops a collected tombstone. Also drops its origin's counter if the latest incarnation has neither an object nor
    /// a tombstone. `exists` returns whether an object exists.
    pub fn drop_collected(&mut self, uid: Uid, exists: impl Fn(Uid) -> bool) -> Option<Tombstone> {
        let tombstone = self.by_uid.remove(&uid)?;
        if let Some(origin) = tombstone.birth.origin {
            let top = self.incarnations.get(&origin).map(|incarnation| uid::of_incarnation(origin, *incarnation));
            if top.is_some_and(|top| !exists(top) && !self.has(top)) {
                self.incarnations.remove(&origin);
            }
        }
        Some(tombstone)
    }

    /// Records the incarnation of a created object.
    pub fn note_incarnation(&mut self, birth: &Birth) {
        raise(&mut self.incarnations, birth);
    }

    /// Recomputes the incarnation counters from the tombstones and the `alive` objects.
    pub fn recount_incarnations<'a>(&mut self, alive: impl Iterator<Item = &'a Birth>) {
        let mut incarnations = BTreeMap::new();
        alive.for_each(|birth| raise(&mut incarnations, birth));
        self.by_uid.values().for_each(|tombstone| raise(&mut incarnations, &tombstone.birth));
        self.incarnations = incarnations;
    }

    /// Returns the incarnation for the next object of `origin`, given that tombstones up to watermark `floor` are
    /// dropped.
    pub fn next_incarnation(&self, key: &Key, origin: Uid, floor: u64) -> u64 {
        let next = self.incarnations.get(&origin).copied().unwrap_or(0).saturating_add(1);
        if uid::is_by_name(key.kind) {
            return next;
        }
        next.max((floor << INCARNATION_BITS) + 1)
    }

    /// Returns whether a tombstone is what remembers the highest incarnation of a name. Such a tombstone is kept
    /// forever, or as long as its namespace exists.
    pub fn pins_incarnation(&self, birth: &Birth, exists: impl Fn(Uid) -> bool) -> bool {
        let highest = |origin| self.incarnations.get(&origin) == Some(&birth.incarnation);
        uid::is_by_name(birth.key.kind) && birth.origin.is_some_and(highest) && birth.namespace.is_none_or(exists)
    }
}

fn raise(incarnations: &mut BTreeMap<Uid, u64>, birth: &Birth) {
    if let Some(origin) = birth.origin {
        let incarnation = incarnations.entry(origin).or_default();
        *incarnation = birth.incarnation.max(*incarnation);
    }
}
