//! Projections: objects that every node computes for itself and nobody writes.
//!
//! A user may delete one. It goes, and is there again at once as another object, as where a controller
//! would make it anew. This node alone remembers that, and only until it stops.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::Key;

use crate::store::change::{Change, Committed, Precondition, Rejected};
use crate::store::parts::to_json;
use crate::store::state::{Store, without_revision};

use super::snapshot::Entry;

/// What is computed, by name.
#[derive(Debug, Default)]
pub(in crate::store) struct Projections {
    /// As compact JSON without a resourceVersion.
    objects: BTreeMap<Key, Arc<[u8]>>,
    /// Those that were deleted, and what came in their place.
    renewed: BTreeMap<Key, Renewed>,
}

/// What took the place of a projection that was deleted.
#[derive(Clone, Debug)]
struct Renewed {
    /// The uid with which it is computed still.
    computed: Uid,
    /// The one that it has now.
    uid: Uid,
    /// When it came.
    created: String,
}

impl Renewed {
    /// Makes a computed object the one that took its place. One that is computed from something else is new anyway.
    fn put_into(&self, object: &mut Value) -> bool {
        let fits = object["metadata"]["uid"] == self.computed.to_string();
        if fits {
            object["metadata"]["uid"] = self.uid.to_string().into();
            object["metadata"]["creationTimestamp"] = self.created.clone().into();
        }
        fits
    }
}

impl Projections {
    /// Tells whether something is computed for a key.
    pub(in crate::store) fn has(&self, key: &Key) -> bool {
        self.objects.contains_key(key)
    }

    /// Finds what is computed for a key.
    pub(super) fn get(&self, key: &Key) -> Option<(Uid, Value)> {
        let value: Value = serde_json::from_slice(self.objects.get(key)?).ok()?;
        let uid = value["metadata"]["uid"].as_str()?.parse().ok()?;
        Some((uid, value))
    }

    /// Sets what is computed for a key. If that was deleted, it is what took its place, as long as it is computed from the
    /// same.
    fn set(&mut self, key: &Key, mut object: Value) {
        if self.renewed.get(key).is_some_and(|renewed| !renewed.put_into(&mut object)) {
            self.renewed.remove(key);
        }
        self.objects.insert(key.clone(), to_json(&object));
    }

    fn remove(&mut self, key: &Key) {
        self.objects.remove(key);
        self.renewed.remove(key);
    }

    /// Puts another object in the place of the one that is shown: the same, but for `uid` and when it came.
    fn renew(&mut self, shown: &Entry, uid: Uid, created: String) {
        let before = shown.uid;
        let computed = self.renewed.get(&shown.key).filter(|old| old.uid == before).map_or(before, |old| old.computed);
        let renewed = Renewed { computed, uid, created };
        let mut object = without_revision(shown.value());
        object["metadata"]["uid"] = computed.to_string().into();
        renewed.put_into(&mut object);
        self.objects.insert(shown.key.clone(), to_json(&object));
        self.renewed.insert(shown.key.clone(), renewed);
    }
}

impl Store {
    /// Sets what every node computes for itself, `None` if it is no more. Shown at once, if it differs. Of no effect
    /// where a user's object has the name.
    pub fn project(&mut self, now: Now, key: &Key, object: Option<Value>) {
        self.advance(now);
        match object.map(without_revision) {
            Some(object) => {
                let readable = object["metadata"]["uid"].as_str().is_some_and(|uid| uid.parse::<Uid>().is_ok());
                debug_assert!(readable, "a projection's uid derives from its source");
                if !readable {
                    return;
                }
                self.projections.set(key, object);
            }
            None => self.projections.remove(key),
        }
        self.reveal_or_follow(key);
    }

    /// Reads a change that is the deletion of a projection which is made anew.
    pub(in crate::store) fn renewal<'a>(&self, change: &'a Change) -> Option<(&'a Key, &'a Precondition)> {
        let Change::Delete { key, options } = change else { return None };
        let is_renewed = self.projections.has(key) && self.holder(key).is_none();
        is_renewed.then_some((key, &options.when))
    }

    /// Returns what would be answered to such a deletion.
    pub(in crate::store) fn try_renewal(&self, key: &Key, when: &Precondition) -> Result<Committed, Rejected> {
        let entry = self.snapshot.get(key).ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
        self.check(key, entry.uid, false, when)?;
        Ok(Committed { entry: Arc::clone(entry), removed: true })
    }

    /// Deletes a projection and shows the one that takes its place.
    pub(in crate::store) fn renew(&mut self, key: &Key, when: &Precondition) -> Result<Committed, Rejected> {
        let gone = self.try_renewal(key, when)?;
        if !self.revisions.has(2) {
            // Right after a start; the caller looks again.
            return Err(Rejected::Stale { key: key.clone() });
        }
        let (uid, created) = (self.random_uid(), self.now.wall.to_string());
        self.projections.renew(&gone.entry, uid, created);
        self.reveal(key);
        Ok(gone)
    }
}
