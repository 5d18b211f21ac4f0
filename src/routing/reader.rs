//! Reads a view and remembers what it has read, so that a computation is repeated only when its outcome may differ.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Revision;
use skein_object::{Key, Kind};
use skein_state::store::{Entry, Snapshot};

/// A view that is being read.
pub struct Reader<'a> {
    view: &'a Snapshot,
    read: RefCell<Read>,
}

/// What was read of a view.
#[derive(Debug)]
pub struct Read {
    at: Revision,
    kinds: BTreeMap<&'static Kind, Wanted>,
}

#[derive(Debug, Default)]
struct Wanted {
    all: bool,
    keys: BTreeSet<Key>,
    node: Option<String>,
    tie: Option<&'static str>,
    label: Option<&'static str>,
}

impl Wanted {
    fn covers(&self, entry: &Entry) -> bool {
        self.all
            || self.keys.contains(&entry.key)
            || self.node.is_some() && self.node == entry.node
            || entry.ties.iter().any(|tie| Some(&**tie) == self.tie)
            || self.label.is_some_and(|label| entry.labels.contains_key(label))
    }
}

impl<'a> Reader<'a> {
    /// Runs `compute` on a view, and returns what it has read too.
    pub fn track<T>(view: &'a Snapshot, compute: impl FnOnce(&Self) -> T) -> (T, Read) {
        let reader = Self { view, read: RefCell::new(Read { at: view.revision(), kinds: BTreeMap::new() }) };
        (compute(&reader), reader.read.into_inner())
    }

    fn want(&self, kind: &'static Kind, more: impl FnOnce(&mut Wanted)) -> &'a Snapshot {
        more(self.read.borrow_mut().kinds.entry(kind).or_default());
        self.view
    }

    pub(super) fn get(&self, kind: &'static Kind, namespace: &str, name: &str) -> Option<&'a Arc<Entry>> {
        let key = Key::new(kind, namespace, name);
        self.want(kind, |wanted| wanted.keys.extend([key.clone()])).get(&key)
    }

    /// Lends the view for any question about one kind.
    pub(super) fn any(&self, kind: &'static Kind) -> &'a Snapshot {
        self.want(kind, |wanted| wanted.all = true)
    }

    /// Lists a kind, the oldest first: of two that want the same, that one has it.
    pub(super) fn by_age(&self, kind: &'static Kind) -> Vec<Object> {
        by_age(self.any(kind).list(kind, None))
    }

    pub(super) fn tied(&self, kind: &'static Kind, tie: &'static str) -> Vec<Object> {
        by_age(self.want(kind, |wanted| wanted.tie = Some(tie)).tied(kind, None, tie))
    }

    pub(super) fn labelled(&self, kind: &'static Kind, label: &'static str) -> Vec<Object> {
        let all = self.want(kind, |wanted| wanted.label = Some(label)).list(kind, None);
        by_age(all.filter(|entry| entry.labels.contains_key(label)))
    }

    pub(super) fn pods_on(&self, node: &str) -> Vec<Arc<Entry>> {
        self.want(&skein_object::kinds::POD, |wanted| wanted.node = Some(node.to_owned()))
            .on_node(node)
            .cloned()
            .collect()
    }
}

impl Read {
    /// Tells whether `view` differs in what was read. Each event is looked at once.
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

/// An object, parsed.
pub(super) struct Object {
    pub entry: Arc<Entry>,
    pub value: Value,
}

impl Object {
    pub fn namespace(&self) -> &str {
        &self.entry.key.namespace
    }

    pub fn spec(&self) -> &Value {
        &self.value["spec"]
    }

    pub fn created(&self) -> &str {
        text(&self.value["metadata"]["creationTimestamp"])
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.value["metadata"]["annotations"][name].as_str()
    }

    /// `Ingress shop/web`.
    pub fn title(&self) -> String {
        let Key { kind, namespace, name } = &self.entry.key;
        format!("{} {namespace}/{name}", kind.kind)
    }
}

fn by_age<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Vec<Object> {
    let parsed = entries.map(|entry| {
        let mut value = entry.value();
        // Parsed, it takes more memory than all the rest.
        value["metadata"]["managedFields"].take();
        Object { entry: Arc::clone(entry), value }
    });
    let mut all: Vec<_> = parsed.collect();
    all.sort_by_cached_key(|object| object.created().to_owned());
    all
}

/// Returns whether an object's JSON contains `text`: a cheap test that spares most objects the parser.
pub(super) fn mentions(entry: &Entry, text: &str) -> bool {
    str::from_utf8(&entry.json).is_ok_and(|json| json.contains(text))
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map_or(&[][..], Vec::as_slice).iter()
}

pub(super) fn texts(list: &Value) -> Vec<String> {
    items(list).map(|item| text(item).to_owned()).collect()
}

pub(super) fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

/// Reads `1h30m` or `500ms`; `None` for nought too.
pub(super) fn duration(text: &str) -> Option<std::time::Duration> {
    text.parse::<jiff::SignedDuration>().ok().filter(jiff::SignedDuration::is_positive)?.try_into().ok()
}
