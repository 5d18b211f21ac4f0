//! Projections: objects that each node computes locally.
//!
//! A user may delete a projection. It is then replaced immediately by an object with a new uid, as if a controller had
//! re-created it. A user's update is published and then corrected in the same way, but for the metadata that upstream's
//! controllers leave alone. Only this node remembers the replacement and that metadata, and only until it restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::{Key, kinds};

use crate::store::change::{Author, Change, Committed, Precondition, Rejected, check_size};
use crate::store::class;
use crate::store::parts::to_json;
use crate::store::state::{Store, entry_of, without_revision};

use super::entry::Entry;
use super::overrides::Overrides;

/// The computed objects, by key.
#[derive(Debug, Default)]
pub(in crate::store) struct Projections {
    /// The objects as compact JSON without a `resourceVersion`.
    objects: BTreeMap<Key, Arc<[u8]>>,
    /// The replacements for deleted projections.
    renewed: BTreeMap<Key, Renewed>,
    /// The metadata that clients have written, by the projection's key.
    written: BTreeMap<Key, (Uid, Value)>,
    /// Clients' pod conditions that are published in place of the kubelet's.
    pub(super) overrides: Overrides,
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
        let mut value: Value = serde_json::from_slice(self.objects.get(key)?).ok()?;
        let uid = value["metadata"]["uid"].as_str()?.parse().ok()?;
        if let Some((_, written)) = self.written.get(key).filter(|(of, _)| *of == uid) {
            keep_metadata(key, &mut value["metadata"], written);
        }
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
        self.written.remove(key);
    }

    /// Replaces a published projection with a copy that has a new `uid` and creation time.
    fn renew(&mut self, published: &Entry, uid: Uid, created: String) {
        let before = published.uid;
        let computed =
            self.renewed.get(&published.key).filter(|old| old.uid == before).map_or(before, |old| old.computed);
        let renewed = Renewed { computed, uid, created };
        let stored = self.objects.get(&published.key).and_then(|json| serde_json::from_slice(json).ok());
        let mut object = stored.unwrap_or_else(|| without_revision(published.value()));
        self.written.remove(&published.key);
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
        Ok(Committed { entry: self.published_projection(key, when)?, removed: true })
    }

    /// Returns the projection that is published at `key`, if it meets the precondition.
    pub(in crate::store) fn published_projection(
        &self,
        key: &Key,
        when: &Precondition,
    ) -> Result<Arc<Entry>, Rejected> {
        let entry = self.snapshot.get(key).ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
        self.check(key, entry.uid, false, when)?;
        Ok(Arc::clone(entry))
    }

    /// Returns whether `key` has a projection that an update replaces with a stored object.
    pub(in crate::store) fn is_replaceable_projection(&self, key: &Key) -> bool {
        class::has_replaceable_projections(key.kind) && self.projections.has(key) && self.holder(key).is_none()
    }

    /// Returns whether `change` is a client's write to a projection, which is accepted and then corrected.
    pub(in crate::store) fn edits_projection(&self, author: Author, change: &Change) -> bool {
        let is_edit = match change {
            Change::Update { key, .. } => !class::has_replaceable_projections(key.kind),
            other => matches!(other, Change::Status { .. } | Change::Whole { .. }),
        };
        is_edit && author == Author::Client && self.projections.has(change.key()) && self.holder(change.key()).is_none()
    }

    /// Returns the response to a write to a projection, without publishing it.
    pub(in crate::store) fn try_projection_edit(&self, change: Change) -> Result<Committed, Rejected> {
        let key = change.key().clone();
        let (object, status, when) = match change {
            Change::Update { object, when, .. } => (Some(object), None, when),
            Change::Status { status, when, .. } => (None, Some(status), when),
            Change::Whole { object, status, when, .. } => (Some(object), Some(status), when),
            _ => return Err(Rejected::Projection { key }),
        };
        let before = self.published_projection(&key, &when)?;
        let old = before.value();
        let mut new = object.filter(|object| object["metadata"].is_object()).unwrap_or_else(|| old.clone());
        status.into_iter().for_each(|status| new["status"] = status);
        for name in ["name", "namespace", "uid", "creationTimestamp"] {
            old["metadata"].get(name).into_iter().for_each(|value| new["metadata"][name] = value.clone());
        }
        check_size(&key, &new)?;
        Ok(Committed { entry: entry_of(&key, before.revision, new), removed: false })
    }

    /// Publishes a client's version of a projection, and then the corrected one.
    pub(in crate::store) fn edit_projection(&mut self, change: Change) -> Result<Committed, Rejected> {
        let unpublished = self.try_projection_edit(change)?;
        let (key, uid, object) = (unpublished.entry.key.clone(), unpublished.entry.uid, unpublished.entry.value());
        if self.snapshot.get(&key).is_some_and(|old| old.json == unpublished.entry.json) {
            return Ok(unpublished);
        }
        if !self.revisions.has(3) {
            // No revisions are available right after startup. The caller retries.
            return Err(Rejected::Stale { key });
        }
        self.projections.written.insert(key.clone(), (uid, object["metadata"].clone()));
        let revision = self.revisions.next(self.now.wall);
        let entry = entry_of(&key, revision, object);
        self.snapshot.publish(&key, Some(Arc::clone(&entry)), revision);
        self.publish(&key);
        Ok(Committed { entry, removed: false })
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

/// Adds the labels, annotations and managed fields that a client has `written` to the `computed` metadata. The labels of
/// Endpoints and EndpointSlices do not last, since they are copies of the Service's.
fn keep_metadata(key: &Key, computed: &mut Value, written: &Value) {
    let keeps_labels = ![&kinds::ENDPOINTS, &kinds::ENDPOINT_SLICE].contains(&key.kind);
    for name in ["annotations"].into_iter().chain(keeps_labels.then_some("labels")) {
        let mut all: Map<String, Value> = written[name].as_object().cloned().unwrap_or_default();
        all.extend(computed[name].as_object().cloned().unwrap_or_default());
        if !all.is_empty() {
            computed[name] = all.into();
        }
    }
    written.get("managedFields").into_iter().for_each(|all| computed["managedFields"] = all.clone());
}
