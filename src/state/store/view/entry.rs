//! Published objects and their watch events.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;

use skein_base::ids::{Revision, Uid};
use skein_object::{Key, json, kinds};
use skein_packed::Packed;

use super::facets;

/// A published object: its canonical JSON and its most frequently used fields.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The object's key.
    pub key: Key,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub revision: Revision,
    /// The whole object as compact JSON in canonical order, as written by `skein_object::json`.
    pub json: Packed,
    /// `metadata.labels`. Shared with the preceding object in key order, or with the controller, if they are equal.
    pub labels: Arc<BTreeMap<String, String>>,
    /// The uid of the controlling owner reference.
    pub controller: Option<Uid>,
    /// The uids of all owner references, in their order.
    pub owners: Vec<Uid>,
    /// `spec.nodeName` of a Pod.
    pub node: Option<String>,
    /// `status.phase`.
    pub phase: Option<String>,
    /// Whether `metadata.deletionTimestamp` is set.
    pub terminating: bool,
    /// The microseconds that `metadata.creationTimestamp` leaves out, or 0 if the object is not stored.
    pub created_micros: u32,
    /// The names of a pod's claims, a volume's claim, or a claim's volume.
    pub ties: Box<[String]>,
    /// Hashes of the facets through which the object refers to others. Only one of them is indexed.
    pub(super) hooks: Box<[u64]>,
}

impl Entry {
    /// Creates the entry for `object`, whose metadata must already have its uid and `resourceVersion`.
    ///
    /// # Panics
    /// If the object has no valid uid, which the store never allows.
    pub fn of(key: Key, revision: Revision, object: &Value) -> Self {
        Self::with_json(key, revision, object, json::write(object))
    }

    /// Like [`Entry::of`], for an object that is already serialized.
    pub(super) fn with_json(key: Key, revision: Revision, object: &Value, json: Vec<u8>) -> Self {
        let meta = &object["metadata"];
        let text = |v: &Value| v.as_str().map(str::to_owned);
        let uid = meta["uid"].as_str().and_then(|u| u.parse().ok()).expect("the store gives every object a uid");
        let labels = meta["labels"]
            .as_object()
            .map(|m| m.iter().filter_map(|(k, v)| Some((k.clone(), text(v)?))).collect::<BTreeMap<_, _>>())
            .unwrap_or_default();
        // Any worker can write an Event, so none of its fields may link it to another object.
        let links = if *key.kind == kinds::EVENT { &Value::Null } else { object };
        Self {
            uid,
            revision,
            json: json.into(),
            labels: labels.into(),
            controller: controller_of(links),
            owners: owners_of(links),
            node: text(&links["spec"]["nodeName"]),
            phase: text(&links["status"]["phase"]),
            terminating: links["metadata"]["deletionTimestamp"].is_string(),
            created_micros: 0,
            ties: facets::ties(&key, &object["spec"]),
            hooks: facets::hooks(key.kind, object),
            key,
        }
    }

    /// Returns whether the object's JSON contains `text`, which is much cheaper to find out than parsing it.
    pub fn mentions(&self, text: &str) -> bool {
        memchr::memmem::find(&self.json.get(), text.as_bytes()).is_some()
    }

    /// Returns whether a pod has terminated for good, and no longer uses resources.
    pub fn is_finished(&self) -> bool {
        self.phase.as_deref().is_some_and(skein_object::typed::is_final_phase)
    }

    /// Parses the object.
    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.json.get()).expect("an entry holds valid JSON")
    }

    /// Parses the object as a k8s-openapi type. `None` if its shape does not fit, which validation prevents.
    pub fn typed<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.json.get()).ok()
    }
}

fn controller_of(object: &Value) -> Option<Uid> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|o| o["controller"] == true)?["uid"].as_str()?.parse().ok()
}

fn owners_of(object: &Value) -> Vec<Uid> {
    let owners = object["metadata"]["ownerReferences"].as_array();
    let mut uids: Vec<Uid> = owners.into_iter().flatten().filter_map(|o| o["uid"].as_str()?.parse().ok()).collect();
    uids.shrink_to_fit();
    uids
}

/// A published change of one object.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchEvent {
    /// The revision of the change.
    pub revision: Revision,
    /// The previous object, or `None` if it was created.
    pub old: Option<Arc<Entry>>,
    /// The new object, or `None` if it was deleted.
    pub new: Option<Arc<Entry>>,
}

impl WatchEvent {
    /// Returns the key of the changed object.
    pub fn key(&self) -> &Key {
        let entry = self.new.as_ref().or(self.old.as_ref());
        &entry.expect("an event has an old or a new object").key
    }
}
