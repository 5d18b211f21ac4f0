//! Extraction of an object's field paths, and comparison of two objects by path.

use std::collections::BTreeMap;

use serde_json::Value;

use super::element::Element;
use super::set::FieldSet;
use super::topology::Topology;

/// Returns the paths that an applied configuration specifies: its leaves, list items, map entries and empty objects.
pub fn fields(topology: Topology<'_>, value: &Value) -> FieldSet {
    let mut out = FieldSet::default();
    let mut put = |element: Element, item: &Value, always: bool| {
        let inner = topology.member(&element);
        let inside = fields(inner, item);
        let empty = item.as_object().is_some_and(serde_json::Map::is_empty);
        out.put(element, always || empty || !inner.is_granular(item), inside);
    };
    match (topology, value) {
        (_, Value::Object(members)) if topology.is_granular(value) => {
            for (name, item) in members {
                let element = Element::Field(name.clone());
                let is_map_entry = !topology.declares(&element);
                put(element, item, is_map_entry);
            }
        }
        (_, Value::Array(items)) if topology.is_granular(value) => {
            topology.elements(items).into_iter().zip(items).for_each(|(element, item)| put(element, item, true));
        }
        _ => {}
    }
    out
}

/// The paths at which two versions of an object differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Paths present only in the new object.
    pub added: FieldSet,
    /// Paths whose value changed.
    pub modified: FieldSet,
    /// Paths present only in the old object.
    pub removed: FieldSet,
}

impl Comparison {
    /// Compares two objects.
    pub fn of(topology: Topology<'_>, old: &Value, new: &Value) -> Self {
        Self::of_children(topology, Some(old), Some(new)).unwrap_or_default()
    }

    /// Returns whether the objects are equal.
    pub fn is_same(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }

    /// Returns the added and modified paths, which the writer comes to own.
    pub fn into_written(self) -> FieldSet {
        self.added.union(&self.modified)
    }

    /// Compares two values child by child. Returns `None` if they can only be compared as a whole.
    fn of_children(topology: Topology<'_>, old: Option<&Value>, new: Option<&Value>) -> Option<Self> {
        let full = |v: Option<&Value>| v.is_some_and(|v| topology.is_granular(v) && !is_empty(v));
        let fits = |v: Option<&Value>| v.is_none_or(|v| v.is_null() || topology.is_granular(v));
        if !(full(old) || full(new)) || !(fits(old) && fits(new)) {
            return None;
        }
        let (mut found, mut before) = (Self::default(), children(topology, old));
        for (element, new) in children(topology, new) {
            let old = before.remove(&element);
            found.compare(topology, &element, old, Some(new));
        }
        for (element, old) in before {
            found.compare(topology, &element, Some(old), None);
        }
        Some(found)
    }

    /// Records the differences at and below the child `element` of `parent`.
    fn compare(&mut self, parent: Topology<'_>, element: &Element, old: Option<&Value>, new: Option<&Value>) {
        if old == new {
            return;
        }
        let inside = Self::of_children(parent.member(element), old, new);
        let is_modified = inside.is_none() && old.is_some() && new.is_some();
        let Self { added, modified, removed } = inside.unwrap_or_default();
        let put = |set: &mut FieldSet, member: bool, inside: FieldSet| {
            if member || !inside.is_empty() {
                set.put(element.clone(), member, inside);
            }
        };
        put(&mut self.added, old.is_none(), added);
        put(&mut self.modified, is_modified, modified);
        put(&mut self.removed, new.is_none(), removed);
    }
}

/// Returns whether `value` is an empty object or list.
pub fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(serde_json::Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

/// Returns the children of `value` by path element. Of items with the same key, the first wins.
pub fn children<'a>(topology: Topology<'_>, value: Option<&'a Value>) -> BTreeMap<Element, &'a Value> {
    let mut found = BTreeMap::new();
    match value {
        Some(Value::Object(members)) => {
            found.extend(members.iter().map(|(name, item)| (Element::Field(name.clone()), item)));
        }
        Some(Value::Array(items)) => {
            for (element, item) in topology.elements(items).into_iter().zip(items) {
                found.entry(element).or_insert(item);
            }
        }
        _ => {}
    }
    found
}
