//! Extraction of an object's field paths, and comparison of two objects by path.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::element::{Element, Path};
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
        let mut found = Self::default();
        found.walk(topology, &mut Vec::new(), Some(old), Some(new));
        found
    }

    /// Returns whether the objects are equal.
    pub fn is_same(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }

    /// Returns the added and modified paths, which the writer comes to own.
    pub fn written(&self) -> FieldSet {
        self.added.clone().union(&self.modified)
    }

    fn walk(&mut self, topology: Topology<'_>, path: &mut Path, old: Option<&Value>, new: Option<&Value>) {
        let full = |v: Option<&Value>| v.is_some_and(|v| topology.is_granular(v) && !is_empty(v));
        let fits = |v: Option<&Value>| v.is_none_or(|v| v.is_null() || topology.is_granular(v));
        if !(full(old) || full(new)) || !(fits(old) && fits(new)) {
            match (old, new) {
                (None, Some(_)) => self.added.insert(path),
                (Some(_), None) => self.removed.insert(path),
                (Some(old), Some(new)) if old != new => self.modified.insert(path),
                _ => {}
            }
            return;
        }
        let (before, after) = (children(topology, old), children(topology, new));
        let all: BTreeSet<&Element> = before.keys().chain(after.keys()).collect();
        for element in all {
            path.push(element.clone());
            self.walk(topology.member(element), path, before.get(element).copied(), after.get(element).copied());
            path.pop();
        }
        match (old, new) {
            (None, _) => self.added.insert(path),
            (_, None) => self.removed.insert(path),
            _ => {}
        }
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
