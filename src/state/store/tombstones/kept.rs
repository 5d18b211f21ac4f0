//! The tombstones that this node holds, and how many objects each origin has had.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_object::Key;

use crate::store::change::uid;
use crate::store::parts::Birth;

/// Turns of an owned object begin anew above this power of two times the floor: a uid is never given twice, and
/// the turns of what is dropped need not be remembered.
const TURN_BITS: u32 = 20;

/// What remains of an object that is gone.
#[derive(Clone, Debug)]
pub struct Tombstone {
    /// Where it lived, and the turn.
    pub birth: Birth,
    /// Whether it went because an older one has its name: then nothing is deleted for having been its.
    pub displaced: bool,
    /// The signed record.
    pub record: Arc<[u8]>,
}

/// Tombstones, and the turns that must not be given again.
#[derive(Debug, Default)]
pub(in crate::store) struct Tombstones {
    by_uid: BTreeMap<Uid, Tombstone>,
    /// The highest turn of each origin.
    turns: BTreeMap<Uid, u64>,
}

impl Tombstones {
    /// Finds an object's.
    pub fn get(&self, uid: Uid) -> Option<&Tombstone> {
        self.by_uid.get(&uid)
    }

    /// Tells whether an object has one.
    pub fn has(&self, uid: Uid) -> bool {
        self.by_uid.contains_key(&uid)
    }

    /// Lists all.
    pub fn iter(&self) -> impl Iterator<Item = (Uid, &Tombstone)> {
        self.by_uid.iter().map(|(uid, tombstone)| (*uid, tombstone))
    }

    /// Returns how many there are.
    pub fn count(&self) -> usize {
        self.by_uid.len()
    }

    /// Tells whether a tombstone is to be kept. Of two of one object every node keeps the same one.
    pub fn wants(&self, uid: Uid, record: &Arc<[u8]>) -> bool {
        self.get(uid).is_none_or(|known| *record < known.record)
    }

    /// Keeps a tombstone. Returns the one whose place it takes.
    pub fn insert(&mut self, uid: Uid, tombstone: Tombstone) -> Option<Tombstone> {
        self.by_uid.insert(uid, tombstone)
    }

    /// Forgets a tombstone as if it had never been.
    pub fn forget(&mut self, uid: Uid) -> Option<Tombstone> {
        self.by_uid.remove(&uid)
    }

    /// Drops a tombstone that is collected, and its origin's turn if nothing is left of the last that had one. `lives` tells
    /// which objects there are.
    pub fn drop_collected(&mut self, uid: Uid, lives: impl Fn(Uid) -> bool) -> Option<Tombstone> {
        let tombstone = self.by_uid.remove(&uid)?;
        if let Some(origin) = tombstone.birth.origin {
            let top = self.turns.get(&origin).map(|turn| uid::of_turn(origin, *turn));
            if top.is_some_and(|top| !lives(top) && !self.has(top)) {
                self.turns.remove(&origin);
            }
        }
        Some(tombstone)
    }

    /// Notes the turn of an object that was made.
    pub fn note_turn(&mut self, birth: &Birth) {
        raise(&mut self.turns, birth);
    }

    /// Counts turns anew, from the tombstones and what is `alive`.
    pub fn recount_turns<'a>(&mut self, alive: impl Iterator<Item = &'a Birth>) {
        let mut turns = BTreeMap::new();
        alive.for_each(|birth| raise(&mut turns, birth));
        self.by_uid.values().for_each(|tombstone| raise(&mut turns, &tombstone.birth));
        self.turns = turns;
    }

    /// Returns the turn of the next object of an origin, where tombstones up to the horizon `floor` are dropped.
    pub fn next_turn(&self, key: &Key, origin: Uid, floor: u64) -> u64 {
        let next = self.turns.get(&origin).copied().unwrap_or(0).saturating_add(1);
        if uid::is_by_name(key.kind) {
            return next;
        }
        next.max((floor << TURN_BITS) + 1)
    }

    /// Tells whether a tombstone is what remembers the highest turn of a name: such a one is kept for ever, or as long
    /// as the namespace that it is in.
    pub fn keeps_turn(&self, birth: &Birth, lives: impl Fn(Uid) -> bool) -> bool {
        let highest = |origin| self.turns.get(&origin) == Some(&birth.turn);
        uid::is_by_name(birth.key.kind) && birth.origin.is_some_and(highest) && birth.namespace.is_none_or(lives)
    }
}

fn raise(turns: &mut BTreeMap<Uid, u64>, birth: &Birth) {
    if let Some(origin) = birth.origin {
        let turn = turns.entry(origin).or_default();
        *turn = birth.turn.max(*turn);
    }
}
