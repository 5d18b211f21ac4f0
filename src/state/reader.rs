//! Dependency tracking for snapshot reads, so that a computation reruns only when its inputs have changed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use skein_base::duration::DurationSyntax;
use skein_base::ids::Revision;
use skein_object::{Key, Kind};

use crate::store::{Entry, Snapshot};

/// A snapshot wrapper that records what is read.
pub struct Reader<'a> {
    view: &'a Snapshot,
    read: RefCell<ReadSet>,
}

/// The objects that a computation has read.
#[derive(Debug)]
pub struct ReadSet {
    at: Revision,
    kinds: BTreeMap<&'static Kind, KindReads>,
}

#[derive(Debug, Default)]
struct KindReads {
    all: bool,
    keys: BTreeSet<Key>,
    namespaces: BTreeSet<String>,
    node: Option<String>,
    tie: Option<&'static str>,
    label: Option<&'static str>,
    namespace: Option<&'static str>,
}

impl KindReads {
    fn covers(&self, entry: &Entry) -> bool {
        self.all
            || self.keys.contains(&entry.key)
            || self.namespace == Some(&*entry.key.namespace)
            || self.namespaces.contains(&entry.key.namespace)
            || self.node.is_some() && self.node == entry.node
            || entry.ties.iter().any(|tie| Some(&**tie) == self.tie)
            || self.label.is_some_and(|label| entry.labels.contains_key(label))
    }
}

impl<'a> Reader<'a> {
    /// Runs `compute` on a snapshot and returns its result with its read set.
    pub fn track<T>(view: &'a Snapshot, compute: impl FnOnce(&Self) -> T) -> (T, ReadSet) {
        let reader = Self { view, read: RefCell::new(ReadSet { at: view.revision(), kinds: BTreeMap::new() }) };
        (compute(&reader), reader.read.into_inner())
    }

    fn record(&self, kind: &'static Kind, more: impl FnOnce(&mut KindReads)) -> &'a Snapshot {
        more(self.read.borrow_mut().kinds.entry(kind).or_default());
        self.view
    }

    /// Returns one object, and records a dependency on it even if it is missing.
    pub fn get(&self, kind: &'static Kind, namespace: &str, name: &str) -> Option<&'a Arc<Entry>> {
        let key = Key::new(kind, namespace, name);
        self.record(kind, |wanted| wanted.keys.extend([key.clone()])).get(&key)
    }

    /// Returns the snapshot and records a dependency on all objects of `kind`.
    pub fn any(&self, kind: &'static Kind) -> &'a Snapshot {
        self.record(kind, |wanted| wanted.all = true)
    }

    /// Lists the objects of `kind`, oldest first, because the older object wins a conflict.
    pub fn by_age(&self, kind: &'static Kind) -> Vec<Object> {
        by_age(self.any(kind).list(kind, None))
    }

    /// Lists the objects of `kind` in one namespace, oldest first.
    pub fn in_namespace(&self, kind: &'static Kind, namespace: &str) -> Vec<Object> {
        by_age(self.record(kind, |wanted| wanted.namespaces.extend([namespace.to_owned()])).list(kind, Some(namespace)))
    }

    /// Lists the objects of `kind` that have `tie`, oldest first.
    pub fn tied(&self, kind: &'static Kind, tie: &'static str) -> Vec<Object> {
        by_age(self.record(kind, |wanted| wanted.tie = Some(tie)).tied(kind, None, tie))
    }

    /// Lists the objects of `kind` that have `label`, oldest first.
    pub fn labelled(&self, kind: &'static Kind, label: &'static str) -> Vec<Object> {
        let all = self.record(kind, |wanted| wanted.label = Some(label)).list(kind, None);
        by_age(all.filter(|entry| entry.labels.contains_key(label)))
    }

    /// Lists the objects of `kind` in one namespace, by name.
    pub fn within(&self, kind: &'static Kind, namespace: &'static str) -> Vec<&'a Arc<Entry>> {
        self.record(kind, |wanted| wanted.namespace = Some(namespace)).list(kind, Some(namespace)).collect()
    }

    /// Lists the pods that are bound to `node`.
    pub fn pods_on(&self, node: &str) -> Vec<Arc<Entry>> {
        self.record(&skein_object::kinds::POD, |wanted| wanted.node = Some(node.to_owned()))
            .on_node(node)
            .cloned()
            .collect()
    }
}

impl ReadSet {
    /// Returns whether anything that was read has changed in `view`. Each event is examined once.
    pub fn is_stale(&mut self, view: &Snapshot) -> bool {
        let stale = self.kinds.iter().any(|(kind, wanted)| {
            let Ok(mut events) = view.events_since(kind, self.at) else { return true };
            events.any(|event| event.old.iter().chain(&event.new).any(|side| wanted.covers(side)))
        });
        if !stale {
            self.at = view.revision();
        }
        stale
    }
}

/// An entry with its parsed JSON.
pub struct Object {
    /// The stored entry.
    pub entry: Arc<Entry>,
    /// Its JSON, without `managedFields`.
    pub value: Value,
}

impl Object {
    /// Returns the namespace, which is empty for a cluster-scoped object.
    pub fn namespace(&self) -> &str {
        &self.entry.key.namespace
    }

    /// Returns `spec`.
    pub fn spec(&self) -> &Value {
        &self.value["spec"]
    }

    /// Returns the creation time, in RFC 3339.
    pub fn created(&self) -> &str {
        text(&self.value["metadata"]["creationTimestamp"])
    }

    /// Returns the value of an annotation.
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.value["metadata"]["annotations"][name].as_str()
    }

    /// Returns the kind and name, as in `Ingress shop/web`.
    pub fn title(&self) -> String {
        let Key { kind, namespace, name } = &self.entry.key;
        format!("{} {namespace}/{name}", kind.kind)
    }
}

fn by_age<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Vec<Object> {
    let parsed = entries.map(|entry| {
        let mut value = entry.value();
        // Parsed `managedFields` take more memory than the rest of the object.
        value["metadata"]["managedFields"].take();
        Object { entry: Arc::clone(entry), value }
    });
    let mut all: Vec<_> = parsed.collect();
    all.sort_by_cached_key(|object| object.created().to_owned());
    all
}

/// Returns whether an object's JSON contains `text`. A cheap filter that avoids parsing most objects.
pub fn mentions(entry: &Entry, text: &str) -> bool {
    entry.mentions(text)
}

/// Returns a JSON string, or an empty one for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Iterates over a JSON array. Any other value has no items.
pub fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// Returns the [`text`] of each item of a JSON array.
pub fn texts(list: &Value) -> Vec<String> {
    items(list).map(|item| text(item).to_owned()).collect()
}

/// Returns a non-negative JSON integer, if it fits `T`.
pub fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

/// Parses a duration such as `1h30m`, `500ms` or `1d`. Returns `None` unless it is valid and positive.
pub fn duration(text: &str) -> Option<std::time::Duration> {
    DurationSyntax::Skein.parse(text).filter(|duration| !duration.is_zero())
}
