//! Objects stored in quorum registers (Leases).
//!
//! The store plans a change against the published object, and publishes the value that the quorum committed. The node
//! drives the commit: it has the leader compare-and-swap the published value with the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::{Key, json};

use crate::store::class::{self, Class};
use crate::store::parts::to_json;
use crate::store::state::{Store, entry_of, without_revision};
use crate::store::view::Entry;

use super::delete::with_propagation;
use super::plan::{check_finalizers, check_size, finalizers_of};
use super::request::{Change, Committed, DeleteOptions, Precondition, Rejected};

/// The objects held in quorum registers, as JSON. Only [`Store::publish_decided`] modifies them.
#[derive(Debug, Default)]
pub(in crate::store) struct QuorumObjects(BTreeMap<Key, Arc<[u8]>>);

impl QuorumObjects {
    /// Returns the JSON of the object at `key`.
    pub fn get(&self, key: &Key) -> Option<&[u8]> {
        self.0.get(key).map(|json| &**json)
    }

    /// Returns whether there is an object at `key`.
    pub fn has(&self, key: &Key) -> bool {
        self.0.contains_key(key)
    }
}

/// A planned change to an object stored in a quorum register.
#[derive(Clone, Debug, PartialEq)]
pub struct QuorumWrite {
    /// The object's uid.
    pub uid: Uid,
    /// The uid of the object's namespace.
    pub namespace: Option<Uid>,
    /// The published object, or `None` if it is being created.
    pub before: Option<Arc<Entry>>,
    /// The object's state after the change.
    pub after: QuorumEffect,
}

/// The effect of a [`QuorumWrite`] on its object.
#[derive(Clone, Debug, PartialEq)]
pub enum QuorumEffect {
    /// The object already has the requested state.
    Same,
    /// The object is set to this value, which has no `resourceVersion`.
    Object(Value),
    /// The object is deleted.
    Gone,
}

impl Store {
    /// Plans a change to an object stored in a quorum register, without applying it.
    ///
    /// # Errors
    /// [`Rejected`] if the change is not allowed. Also returns [`Rejected::Stale`] while the committed value is not yet
    /// published.
    pub fn plan_decided(&mut self, now: Now, change: Change) -> Result<QuorumWrite, Rejected> {
        self.advance(now);
        match change {
            Change::Create { key, object } => self.create_decided(key, object),
            Change::Update { key, object, when } => self.update_decided(key, object, &when),
            Change::Delete { key, options } => self.delete_decided(&key, &options),
            Change::Remove { key, when } => self.quorum_write(&key, &when, QuorumEffect::Gone),
            Change::Status { key, .. } | Change::Whole { key, .. } | Change::Bind { key, .. } => {
                let message = format!("a {} has neither a status nor a node", key.kind.kind);
                Err(Rejected::Forbidden { key, message })
            }
        }
    }

    /// Returns the response that a planned change would get if it were committed and published now.
    pub fn preview_decided(&self, key: &Key, decision: &QuorumWrite) -> Committed {
        let published = decision.before.as_ref();
        let revision = published.map_or(self.snapshot.revision(), |entry| entry.revision);
        match (&decision.after, published) {
            (QuorumEffect::Object(object), _) => {
                Committed { entry: entry_of(key, revision, object.clone()), removed: false }
            }
            (after, Some(entry)) => Committed { entry: Arc::clone(entry), removed: *after == QuorumEffect::Gone },
            (_, None) => unreachable!("only a create has no previous object"),
        }
    }

    /// Sets the committed value of an object, or `None` if it was deleted. A changed value is published immediately and
    /// takes precedence over a document with the same key.
    pub fn publish_decided(&mut self, now: Now, key: &Key, object: Option<&Value>) {
        self.advance(now);
        match object.filter(|object| uid_of(object).is_some()) {
            Some(object) => self.decided.0.insert(key.clone(), to_json(object)),
            None => self.decided.0.remove(key),
        };
        self.publish_or_queue(key);
    }

    /// Sets whether the snapshot lists `key` as outdated.
    pub fn set_outdated(&mut self, key: &Key, is_outdated: bool) {
        if is_outdated {
            self.snapshot.outdated.insert(key.clone());
        } else {
            self.snapshot.outdated.remove(key);
        }
    }

    /// Returns whether the object published at `key` matches the latest committed value.
    pub fn is_decided_published(&self, key: &Key) -> bool {
        let published = self.snapshot.get(key);
        let Some(decided) = self.decided.get(key) else { return published.is_none() || self.holder(key).is_some() };
        let Some((published, Ok(mut value))) = published.map(|entry| (entry, serde_json::from_slice::<Value>(decided)))
        else {
            return false;
        };
        value["metadata"]["resourceVersion"] = published.revision.to_string().into();
        json::write(&value) == *published.json.get()
    }

    /// Returns whether a document exists at `key`.
    pub fn has_document(&self, key: &Key) -> bool {
        self.holder(key).is_some()
    }

    /// Returns the uid of an object's namespace, if the namespace exists and is not terminating.
    pub fn namespace_uid(&self, key: &Key) -> Option<Uid> {
        self.namespace_for(key).ok().flatten()
    }

    fn create_decided(&mut self, key: Key, mut object: Value) -> Result<QuorumWrite, Rejected> {
        if class::of_object(&key, Some(&object)) == Class::Projection {
            return Err(Rejected::Projection { key });
        }
        let namespace = self.namespace_for(&key)?;
        if self.snapshot.get(&key).is_some() || self.holder(&key).is_some() || self.decided.has(&key) {
            return Err(Rejected::AlreadyExists { key });
        }
        let uid = self.random_uid();
        normalize(&key, &mut object);
        object["metadata"]["uid"] = uid.to_string().into();
        object["metadata"]["creationTimestamp"] = self.now.wall.to_string().into();
        check(&key, &object)?;
        Ok(QuorumWrite { uid, namespace, before: None, after: QuorumEffect::Object(object) })
    }

    fn update_decided(&self, key: Key, mut object: Value, when: &Precondition) -> Result<QuorumWrite, Rejected> {
        let before = self.published_decided(&key, when)?.value();
        normalize(&key, &mut object);
        for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
            if let Some(value) = before["metadata"].get(field) {
                object["metadata"][field] = value.clone();
            } else if let Some(meta) = object["metadata"].as_object_mut() {
                meta.remove(field);
            }
        }
        check(&key, &object)?;
        let is_terminating = before["metadata"]["deletionTimestamp"].is_string();
        let held: BTreeSet<String> = finalizers(&before).into_iter().collect();
        let remaining = finalizers(&object);
        let added = remaining.iter().filter(|name| !held.contains(*name)).map(|name| format!("{name:?}"));
        let added: Vec<String> = added.collect();
        if is_terminating && !added.is_empty() {
            let value = format!("[]string{{{}}}", added.join(", "));
            let message =
                format!("no new finalizers can be added if the object is being deleted, found new finalizers {value}");
            return Err(Rejected::Invalid { key, field: "metadata.finalizers".into(), value, message });
        }
        let after = if is_terminating && remaining.is_empty() {
            QuorumEffect::Gone
        } else if json::write(&object) == json::write(&without_revision(before)) {
            QuorumEffect::Same
        } else {
            QuorumEffect::Object(object)
        };
        self.quorum_write(&key, when, after)
    }

    fn delete_decided(&self, key: &Key, options: &DeleteOptions) -> Result<QuorumWrite, Rejected> {
        let mut object = without_revision(self.published_decided(key, &options.when)?.value());
        let before = finalizers(&object);
        let wanted = with_propagation(before.clone(), options.propagation);
        let remaining: Vec<String> = if object["metadata"]["deletionTimestamp"].is_string() {
            // A repeated delete may remove a propagation finalizer but never adds one.
            before.iter().filter(|name| wanted.contains(name)).cloned().collect()
        } else {
            let at = self.now.wall.0.div_euclid(1_000_000);
            object["metadata"]["deletionTimestamp"] = skein_base::time::Wall::from_secs(at).to_string().into();
            object["metadata"]["deletionGracePeriodSeconds"] = 0.into();
            wanted
        };
        let after = if remaining.is_empty() {
            QuorumEffect::Gone
        } else {
            QuorumEffect::Object(with_finalizers(object, remaining))
        };
        self.quorum_write(key, &options.when, after)
    }

    fn quorum_write(&self, key: &Key, when: &Precondition, after: QuorumEffect) -> Result<QuorumWrite, Rejected> {
        let before = self.published_decided(key, when)?;
        let namespace = self.namespace_uid(key);
        let same = matches!(&after, QuorumEffect::Object(object)
            if json::write(object) == json::write(&without_revision(before.value())));
        let after = if same { QuorumEffect::Same } else { after };
        Ok(QuorumWrite { uid: before.uid, namespace, before: Some(Arc::clone(before)), after })
    }

    fn published_decided(&self, key: &Key, when: &Precondition) -> Result<&Arc<Entry>, Rejected> {
        let Some(entry) = self.snapshot.get(key) else {
            if self.decided.has(key) {
                // The object exists, but after a restart it is published only once a new revision ceiling is durable.
                return Err(Rejected::Stale { key: key.clone() });
            }
            let projected = class::of_object(key, None) == Class::Projection;
            let key = key.clone();
            return Err(if projected { Rejected::Projection { key } } else { Rejected::NotFound { key } });
        };
        let pending = self.holder(key).is_some_and(|(_, object)| object.pending > 0);
        self.check(key, entry.uid, pending, when)?;
        // Changes are planned against the published object, so that must be current.
        if pending || !self.is_decided_published(key) { Err(Rejected::Stale { key: key.clone() }) } else { Ok(entry) }
    }
}

fn uid_of(object: &Value) -> Option<Uid> {
    object["metadata"]["uid"].as_str()?.parse().ok()
}

/// Sets an object's type and name from `key`, and removes the fields that the store manages.
fn normalize(key: &Key, object: &mut Value) {
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"]["name"] = key.name.clone().into();
    object["metadata"]["namespace"] = key.namespace.clone().into();
    if let Some(meta) = object["metadata"].as_object_mut() {
        for field in ["resourceVersion", "selfLink"] {
            meta.remove(field);
        }
    }
}

fn check(key: &Key, object: &Value) -> Result<(), Rejected> {
    check_size(key, object)?;
    check_finalizers(key, finalizers_of(object))
}

fn finalizers(object: &Value) -> Vec<String> {
    let names = object["metadata"]["finalizers"].as_array();
    names.into_iter().flatten().filter_map(|name| name.as_str().map(str::to_owned)).collect()
}

fn with_finalizers(mut object: Value, names: Vec<String>) -> Value {
    object["metadata"]["finalizers"] = names.into();
    object
}
