//! What the cluster looks like at one moment: an immutable, cheaply cloned view.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::de::DeserializeOwned;
use serde_json::Value;

use skein_base::ids::{Revision, Uid};
use skein_object::{Key, Kind, Selector, json, kinds};

use super::facets::{self, Facet, Facets};
use super::tallies::Tallies;
use super::unsaved::Unsaved;
use super::visits;
use super::watch_history::{Histories, History};

pub use super::watch_history::MOST_EVENTS as HISTORY_PER_KIND;

/// One object as it is shown: canonical JSON and what is asked of it most.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Where it lives.
    pub key: Key,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub revision: Revision,
    /// The whole object, as `object::json` writes it: compact JSON in one order.
    pub json: Arc<[u8]>,
    /// `metadata.labels`, shared with the object before it in the order of keys if they are the same.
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
    /// The names of a pod's claims, of a volume's claim, of a claim's volume.
    pub ties: Box<[String]>,
    /// By what it is found besides: facets of which one will do.
    pub(super) hooks: Box<[u64]>,
}

impl Entry {
    /// Makes the entry of `object`, whose metadata names uid and resourceVersion already.
    ///
    /// # Panics
    /// If the object lacks a readable uid; the store never makes one that does.
    pub fn of(key: Key, revision: Revision, object: &Value) -> Self {
        let meta = &object["metadata"];
        let text = |v: &Value| v.as_str().map(str::to_owned);
        let uid = meta["uid"].as_str().and_then(|u| u.parse().ok()).expect("the store gives every object a uid");
        let labels = meta["labels"]
            .as_object()
            .map(|m| m.iter().filter_map(|(k, v)| Some((k.clone(), text(v)?))).collect::<BTreeMap<_, _>>())
            .unwrap_or_default();
        // Any worker can write an Event, so none of its fields may tie it to another object.
        let links = if *key.kind == kinds::EVENT { &Value::Null } else { object };
        Self {
            uid,
            revision,
            json: json::write(object).into(),
            labels: labels.into(),
            controller: controller_of(links),
            owners: owners_of(links),
            node: text(&links["spec"]["nodeName"]),
            phase: text(&links["status"]["phase"]),
            terminating: links["metadata"]["deletionTimestamp"].is_string(),
            ties: facets::ties(&key, &object["spec"]),
            hooks: facets::hooks(key.kind, object),
            key,
        }
    }

    /// Parses the object.
    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.json).expect("an entry holds valid JSON")
    }

    /// Parses the object as a k8s-openapi type. `None` if its shape does not fit, which validation prevents.
    pub fn typed<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.json).ok()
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

/// What of an entry is in the indexes.
fn indexed(entry: &Arc<Entry>) -> impl PartialEq {
    (entry.uid, &entry.labels, &entry.owners, &entry.node, &entry.ties, &entry.hooks)
}

/// One step of an object's visible life.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchEvent {
    /// The revision at which it was shown.
    pub revision: Revision,
    /// The object before; `None` if it was created.
    pub old: Option<Arc<Entry>>,
    /// The object after; `None` if it is gone.
    pub new: Option<Arc<Entry>>,
}

impl WatchEvent {
    /// Returns the key of the object it is about.
    pub fn key(&self) -> &Key {
        let entry = self.new.as_ref().or(self.old.as_ref());
        &entry.expect("an event has a side").key
    }
}

/// The cluster at one revision. Clones share almost everything.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Keys are shared with the indexes: a change copies some sixteen of them on its way.
    objects: OrdMap<Arc<Key>, Arc<Entry>>,
    by_uid: OrdMap<Uid, Arc<Key>>,
    facets: Facets,
    /// Pods that have run to their end, by when they changed last.
    finished: OrdSet<(Revision, Arc<Key>)>,
    pub(super) tallies: Tallies,
    history: Histories,
    /// Events older than this process cannot be replayed for any kind.
    floor: Revision,
    revision: Revision,
    /// Objects that are gone for good.
    gone: OrdSet<Uid>,
    /// Objects, gone or not, that an older one of their name displaced.
    displaced: OrdSet<Uid>,
    /// Secrets that this node has no key for.
    sealed: OrdSet<Key>,
    /// Whether what is not here may be alive all the same.
    lost: bool,
    /// Other members may hold what has not come here.
    unsure: bool,
    /// Changes that wait for a disk that refuses them.
    pub(super) unsaved: Arc<BTreeMap<Key, Unsaved>>,
}

/// A watcher asked for events that are gone; it has to list again (HTTP 410).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: {asked} ({oldest})")]
pub struct TooOld {
    /// The revision the watcher had.
    pub asked: Revision,
    /// The oldest from which a watch can start.
    pub oldest: Revision,
}

impl Snapshot {
    /// Makes an empty snapshot whose watches start at `floor`.
    pub fn starting_at(floor: Revision) -> Self {
        Self { floor, revision: floor, ..Self::default() }
    }

    /// Tells whether what is not here is known not to be: false after records were lost to a damaged disk, and where
    /// other members may hold what has not come here.
    pub fn is_complete(&self) -> bool {
        !self.lost && !self.unsure
    }

    /// Notes whether other members may hold what has not come here.
    pub fn set_complete(&mut self, complete: bool) {
        self.unsure = !complete;
    }

    /// Notes whether records were lost to a damaged disk.
    pub fn set_lost(&mut self, lost: bool) {
        self.lost = lost;
    }

    /// Forgets that an object is gone for good: nobody speaks of it any more, or its tombstone did not count.
    pub(in crate::store) fn forget_gone(&mut self, uid: Uid) {
        self.gone.remove(&uid);
        self.displaced.remove(&uid);
    }

    /// Returns the newest revision shown.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Finds an object.
    pub fn get(&self, key: &Key) -> Option<&Arc<Entry>> {
        visits::count();
        self.objects.get(key)
    }

    /// Finds an object by its uid. Events are never found: their authors choose their uids.
    pub fn by_uid(&self, uid: Uid) -> Option<&Arc<Entry>> {
        self.get(self.by_uid.get(&uid)?)
    }

    /// Finds an object by its uid, if it is of this kind.
    pub fn by_uid_of(&self, kind: &Kind, uid: Uid) -> Option<&Arc<Entry>> {
        self.by_uid(uid).filter(|entry| entry.key.kind == kind)
    }

    /// Tells whether there is a Secret of this name that this node cannot open, or not as it is now.
    pub fn is_sealed(&self, key: &Key) -> bool {
        self.sealed.contains(key)
    }

    pub(in crate::store) fn sealed(&self) -> OrdSet<Key> {
        self.sealed.clone()
    }

    pub(in crate::store) fn set_sealed(&mut self, key: &Key, sealed: bool) {
        if sealed {
            self.sealed.insert(key.clone());
        } else if self.sealed.contains(key) {
            self.sealed.remove(key);
        }
    }

    /// Tells whether an object is known to be gone for good. One whose document has made way for a quorum register is not.
    pub fn is_gone(&self, uid: Uid) -> bool {
        self.gone.contains(&uid) && !self.by_uid.contains_key(&uid)
    }

    /// Tells whether an object has given its name to an older one, and is hidden by it or gone.
    pub fn is_displaced(&self, uid: Uid) -> bool {
        self.displaced.contains(&uid)
    }

    /// Notes that an object is gone for good, and whether it was displaced.
    pub fn set_gone(&mut self, uid: Uid, displaced: bool) {
        self.gone.insert(uid);
        self.set_displaced(uid, displaced);
    }

    /// Notes whether an older object of its name hides an object.
    pub fn set_displaced(&mut self, uid: Uid, displaced: bool) {
        if displaced {
            self.displaced.insert(uid);
        } else if self.displaced.contains(&uid) {
            self.displaced.remove(&uid);
        }
    }

    /// Lists a kind in key order, in one namespace or (with `None`) in all.
    pub fn list<'a>(
        &'a self,
        kind: &'static Kind,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        let from = Key::new(kind, namespace.unwrap_or_default(), "");
        self.objects
            .range(from..)
            .inspect(|_| visits::count())
            .map(|(_, entry)| entry)
            .take_while(move |e| e.key.kind == kind && namespace.is_none_or(|n| n == e.key.namespace))
    }

    /// Returns every kind of which an object was shown since the process started, those that users define among them.
    pub fn kinds(&self) -> impl Iterator<Item = &'static Kind> {
        self.history.kinds()
    }

    /// Finds the kind of an owner reference or another mention, among those in the table and those that were shown.
    pub fn kind_of(&self, api_version: &str, kind: &str) -> Option<&'static Kind> {
        kinds::by_api_version(api_version, kind).or_else(|| {
            let group = api_version.split_once('/')?.0;
            self.kinds().find(|k| k.is_custom() && k.group == group && k.kind == kind)
        })
    }

    /// Lists every object, in key order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.objects.values().inspect(|_| visits::count())
    }

    /// Lists every object after a key, in key order; with `None` from the first on.
    pub fn all_after(&self, key: Option<&Key>) -> impl Iterator<Item = &Arc<Entry>> {
        let from = key.map_or(Bound::Unbounded, |key| Bound::Excluded(key.clone()));
        self.objects.range((from, Bound::Unbounded)).map(|(_, entry)| entry)
    }

    /// Lists the objects of `kind` that `owner` controls.
    pub fn controlled_by<'a>(&'a self, owner: Uid, kind: &'static Kind) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        let owned = self.facets.of(Facet::Owner(owner).hash(), kind, None);
        owned.filter_map(|key| self.get(key)).filter(move |entry| entry.controller == Some(owner))
    }

    /// Lists the objects of all kinds that name `owner` in an owner reference.
    pub fn owned_by(&self, owner: Uid) -> impl Iterator<Item = &Arc<Entry>> {
        let owned = self.facets.of_any_kind(Facet::Owner(owner).hash());
        owned.filter_map(|key| self.get(key)).filter(move |entry| entry.owners.contains(&owner))
    }

    /// Lists the pods bound to a node.
    pub fn on_node<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        let bound = self.facets.of(Facet::Node(node).hash(), &kinds::POD, None);
        bound.filter_map(|key| self.get(key)).filter(move |entry| entry.node.as_deref() == Some(node))
    }

    /// Lists the objects of a kind that have a name among their [`Entry::ties`].
    pub fn tied<'a>(
        &'a self,
        kind: &'static Kind,
        namespace: Option<&'a str>,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + 'a {
        let tied = self.facets.of(Facet::Tied(name).hash(), kind, namespace);
        tied.filter_map(|key| self.get(key)).filter(move |entry| entry.ties.iter().any(|tie| tie == name))
    }

    /// Tells whether any pod of a namespace is bound to a node.
    pub fn has_pods_on(&self, node: &str, namespace: &str) -> bool {
        self.facets.of(Facet::Node(node).hash(), &kinds::POD, Some(namespace)).next().is_some()
    }

    /// Returns how many pods have run to their end and are not being deleted.
    pub fn finished_pods(&self) -> usize {
        self.finished.len()
    }

    /// Lists those pods, the one first that changed longest ago.
    pub fn longest_finished(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.finished.iter().filter_map(|(_, key)| self.get(key))
    }

    /// Lists the Events about an object.
    pub fn events_about(&self, uid: Uid) -> impl Iterator<Item = &Arc<Entry>> {
        self.facets.of(Facet::About(uid).hash(), &kinds::EVENT, None).filter_map(|key| self.get(key))
    }

    /// Lists what a selector selects, in key order, in one namespace or (with `None`) in all. It costs as much as there is with
    /// the rarest label of which the selector names the value; one that names none goes through the kind.
    pub fn selected<'a>(
        &'a self,
        kind: &'static Kind,
        namespace: Option<&'a str>,
        selector: &Selector,
    ) -> Vec<&'a Arc<Entry>> {
        if selector.is_nothing() {
            return Vec::new();
        }
        let labels: Vec<u64> = selector.needs().map(|(name, value)| Facet::Label(name, value).hash()).collect();
        let matches = |entry: &&Arc<Entry>| selector.matches(&entry.labels);
        match self.facets.of_all(&labels, kind, namespace) {
            Some(keys) => keys.into_iter().filter_map(|key| self.get(key)).filter(matches).collect(),
            None => self.list(kind, namespace).filter(matches).collect(),
        }
    }

    /// Lists the objects of a kind whose `spec.selector` may select what has these labels, in key order: a few that do not may be
    /// among them, and none that does is missing.
    pub fn selecting<'a>(
        &'a self,
        kind: &'static Kind,
        namespace: &'a str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&'a Arc<Entry>> {
        let hooks = labels.iter().map(|(name, value)| Facet::Selects(name, value)).chain([Facet::SelectsAny]);
        let keys = hooks.flat_map(|hook| self.facets.of(hook.hash(), kind, Some(namespace)));
        let mut found: Vec<_> = keys.filter_map(|key| self.get(key)).collect();
        found.sort_by(|a, b| a.key.cmp(&b.key));
        found
    }

    /// Returns when an object of a kind was last changed; of a kind that never was since the start, the start.
    pub fn last_change(&self, kind: &Kind) -> Revision {
        self.history.of(kind).and_then(History::last).unwrap_or(self.floor)
    }

    /// Returns the events of `kind` after `from`, oldest first.
    ///
    /// # Errors
    /// [`TooOld`] if some of them are forgotten already, or if `from` is no number of this node and process: nothing is
    /// known of what lies between.
    pub fn events_since(
        &self,
        kind: &'static Kind,
        from: Revision,
    ) -> Result<impl Iterator<Item = &Arc<WatchEvent>>, TooOld> {
        let history = self.history.of(kind);
        let oldest = history.map_or(self.floor, |h| h.floor().max(self.floor));
        if from < oldest || from > self.revision || from.tag() != self.revision.tag() {
            return Err(TooOld { asked: from, oldest });
        }
        Ok(history.into_iter().flat_map(move |history| history.after(from)).inspect(|_| visits::count()))
    }

    /// Shows `new` (or, with `None`, that the object is gone) at `revision`, which must be the newest yet.
    pub fn show(&mut self, key: &Key, mut new: Option<Arc<Entry>>, revision: Revision) -> Option<Arc<WatchEvent>> {
        debug_assert!(revision > self.revision, "revisions grow");
        let known = self.objects.get_key_value(key).map(|(key, entry)| (Arc::clone(key), Arc::clone(entry)));
        let (shared, old) = known.map_or_else(|| (Arc::new(key.clone()), None), |(key, old)| (key, Some(old)));
        if old.is_none() && new.is_none() {
            return None;
        }
        if let Some(entry) = new.as_mut().and_then(Arc::get_mut) {
            // Pods of one kind are neighbours, and have the same labels.
            let like = old.as_ref().or_else(|| self.objects.get_prev(key).map(|(_, entry)| entry));
            entry.labels =
                like.map(|like| &like.labels).filter(|l| **l == entry.labels).unwrap_or(&entry.labels).clone();
        }
        // Most events move nothing: only a status changes.
        if old.as_ref().map(indexed) != new.as_ref().map(indexed) {
            old.iter().for_each(|old| self.unindex(&shared, old));
            new.iter().for_each(|new| self.index(&shared, new));
        }
        if *key.kind == kinds::POD {
            let finished =
                |e: &&Arc<Entry>| !e.terminating && matches!(e.phase.as_deref(), Some("Succeeded" | "Failed"));
            let place = |e: &Arc<Entry>| (e.revision, Arc::clone(&shared));
            old.iter().filter(finished).for_each(|old| drop(self.finished.remove(&place(old))));
            new.iter().filter(finished).for_each(|new| drop(self.finished.insert(place(new))));
        }
        match &new {
            Some(entry) => {
                self.objects.insert(shared, Arc::clone(entry));
            }
            None => {
                self.objects.remove(key);
            }
        }
        self.revision = revision;
        let event = Arc::new(WatchEvent { revision, old, new });
        self.history.add(key.kind, Arc::clone(&event));
        self.count(key, event.old.as_deref(), event.new.as_deref());
        Some(event)
    }

    fn index(&mut self, key: &Arc<Key>, entry: &Entry) {
        if *key.kind != kinds::EVENT {
            self.by_uid.insert(entry.uid, Arc::clone(key));
        }
        self.facets.add(key, entry);
    }

    fn unindex(&mut self, key: &Arc<Key>, entry: &Entry) {
        if self.by_uid.get(&entry.uid) == Some(key) {
            self.by_uid.remove(&entry.uid);
        }
        self.facets.remove(key, entry);
    }
}
