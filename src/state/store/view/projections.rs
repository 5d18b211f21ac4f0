//! Projections: read-only objects that each node computes locally.
//!
//! A user may delete a projection. It is then replaced immediately by an object with a new uid, as if a controller had
//! re-created it. Only this node remembers the replacement, and only until it restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::Key;

use crate::store::change::{Change, Committed, Precondition, Rejected};
use crate::store::parts::to_json;
use crate::store::state::{Store, without_revision};

use super::entry::Entry;

/// The computed objects, by key.
#[derive(Debug, Default)]
pub(in crate::store) struct Projections {
    /// The objects as compact JSON without a `resourceVersion`.
    objects: BTreeMap<Key, Arc<[u8]>>,
    /// The replacements for deleted projections.
    renewed: BTreeMap<Key, Renewed>,
}

/// The identity of the object that replaced a deleted projection.
#[derive(Clone, Debug)]
struct Renewed {
    /// The uid that the projection is still computed with.
    computed: Uid,
    /// The uid that it is published with.
    uid: Uid,
    /// The creation time of the replacement.
    created: String,
}

impl Renewed {
    /// Gives a computed object this identity. Returns `false` if the object has a different source and so already has a
    /// new uid.
    fn apply_to(&self, object: &mut Value) -> bool {
        let fits = object["metadata"]["uid"] == self.computed.to_string();
        if fits {
            object["metadata"]["uid"] = self.uid.to_string().into();
            object["metadata"]["creationTimestamp"] = self.created.clone().into();
        }
        fits
    }
}

impl Projections {
    /// Returns whether there is a projection at `key`.
    pub(in crate::store) fn has(&self, key: &Key) -> bool {
        self.objects.contains_key(key)
    }

    /// Returns the uid and value of the projection at `key`.
    pub(super) fn get(&self, key: &Key) -> Option<(Uid, Value)> {
        let value: Value = serde_json::from_slice(self.objects.get(key)?).ok()?;
        let uid = value["metadata"]["uid"].as_str()?.parse().ok()?;
        Some((uid, value))
    }

    /// Sets the projection at `key`. After a deletion it keeps the replacement's identity for as long as its source is
    /// the same.
    fn set(&mut self, key: &Key, mut object: Value) {
        if self.renewed.get(key).is_some_and(|renewed| !renewed.apply_to(&mut object)) {
            self.renewed.remove(key);
        }
        self.objects.insert(key.clone(), to_json(&object));
    }

    fn remove(&mut self, key: &Key) {
        self.objects.remove(key);
        self.renewed.remove(key);
    }

    /// Replaces a published projection with a copy that has a new `uid` and creation time.
    fn renew(&mut self, published: &Entry, uid: Uid, created: String) {
        let before = published.uid;
        let computed =
            self.renewed.get(&published.key).filter(|old| old.uid == before).map_or(before, |old| old.computed);
        let renewed = Renewed { computed, uid, created };
        let mut object = without_revision(published.value());
        object["metadata"]["uid"] = computed.to_string().into();
        renewed.apply_to(&mut object);
        self.objects.insert(published.key.clone(), to_json(&object));
        self.renewed.insert(published.key.clone(), renewed);
    }
}

impl Store {
    /// Sets the projection at `key`, or removes it if `object` is `None`. A change is published immediately. A user's
    /// object with the same key hides the projection.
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
        self.publish_or_queue(key);
    }

    /// Returns the key and precondition if `change` deletes a projection.
    pub(in crate::store) fn renewal<'a>(&self, change: &'a Change) -> Option<(&'a Key, &'a Precondition)> {
        let Change::Delete { key, options } = change else { return None };
        let is_renewed = self.projections.has(key) && self.holder(key).is_none();
        is_renewed.then_some((key, &options.when))
    }

    /// Returns the response to deleting a projection, without deleting it.
    pub(in crate::store) fn try_renewal(&self, key: &Key, when: &Precondition) -> Result<Committed, Rejected> {
        let entry = self.snapshot.get(key).ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
        self.check(key, entry.uid, false, when)?;
        Ok(Committed { entry: Arc::clone(entry), removed: true })
    }

    /// Deletes a projection and publishes its replacement.
    pub(in crate::store) fn renew(&mut self, key: &Key, when: &Precondition) -> Result<Committed, Rejected> {
        let gone = self.try_renewal(key, when)?;
        if !self.revisions.has(2) {
            // No revisions are available right after startup. The caller retries.
            return Err(Rejected::Stale { key: key.clone() });
        }
        let (uid, created) = (self.random_uid(), self.now.wall.to_string());
        self.projections.renew(&gone.entry, uid, created);
        self.publish(key);
        Ok(gone)
    }
}
