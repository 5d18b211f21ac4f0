//! Structured merge of an applied configuration into the live object, and removal of field paths.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::element::Element;
use super::set::FieldSet;
use super::topology::Topology;
use super::walk::is_empty;

/// Returns `live` with `applied` merged into it.
pub fn merge(topology: Topology<'_>, live: &Value, applied: &Value) -> Value {
    // A null says nothing about the parts of a value, which may belong to other managers.
    if applied.is_null() && topology.is_granular(live) && !is_empty(live) {
        return live.clone();
    }
    if !(topology.is_granular(live) && topology.is_granular(applied)) {
        return applied.clone();
    }
    match (live, applied) {
        (Value::Object(live), Value::Object(applied)) => {
            let mut out = Map::new();
            let kept = live.iter().filter(|(name, _)| !applied.contains_key(*name));
            out.extend(kept.map(|(name, value)| (name.clone(), value.clone())));
            for (name, value) in applied {
                let inner = topology.field(name).unwrap_or(Topology::Leaf);
                let merged = live.get(name).map_or_else(|| value.clone(), |live| merge(inner, live, value));
                out.insert(name.clone(), merged);
            }
            Value::Object(out)
        }
        (Value::Array(live), Value::Array(applied)) => Value::Array(list(topology, live, applied)),
        _ => applied.clone(),
    }
}

/// Merges two associative lists in the order of structured-merge-diff. Applied items keep their applied order, and live
/// items that are not applied go as early as the next shared item allows. So a new item follows those of other managers.
fn list(topology: Topology<'_>, live: &[Value], applied: &[Value]) -> Vec<Value> {
    let (live_elements, elements) = (topology.elements(live), topology.elements(applied));
    // Live items with the same key are replaced, not merged into.
    let mut by_element: BTreeMap<&Element, &Value> = BTreeMap::new();
    for (element, item) in live_elements.iter().zip(live) {
        by_element.entry(element).and_modify(|item| *item = &Value::Null).or_insert(item);
    }
    let wanted: BTreeSet<&Element> = elements.iter().collect();
    let mut shared = elements.iter().filter(|element| by_element.contains_key(element)).peekable();
    let mut rest = live_elements.iter().zip(live).peekable();
    let mut out = Vec::with_capacity(live.len() + applied.len());
    for (element, item) in elements.iter().zip(applied) {
        let next_shared = shared.peek().copied();
        let is_passed = |at: &Element| !wanted.contains(at) || next_shared.is_some_and(|next| next != at);
        while let Some((at, item)) = rest.next_if(|(at, _)| is_passed(at)) {
            out.extend((!wanted.contains(at)).then(|| item.clone()));
        }
        rest.next_if(|(at, _)| *at == element || next_shared.is_none());
        shared.next_if_eq(&element);
        out.push(merge(topology.member(element), by_element.get(element).unwrap_or(&&Value::Null), item));
    }
    out.extend(rest.filter(|(at, _)| !wanted.contains(at)).map(|(_, item)| item.clone()));
    out
}

/// Returns `value` without the paths in `removed` and their contents. A container left empty becomes null, as upstream:
/// it stays for the manager that owns it, and decoding drops it.
pub fn remove(topology: Topology<'_>, value: &Value, removed: &FieldSet) -> Value {
    match value {
        Value::Object(members) if topology.is_granular(value) => {
            let mut out = Map::new();
            for (name, item) in members {
                let element = Element::Field(name.clone());
                if let Some(left) = remove_from(topology, item, &element, removed) {
                    out.insert(name.clone(), left);
                }
            }
            Value::Object(out)
        }
        Value::Array(items) if topology.is_granular(value) => {
            let elements = topology.elements(items);
            let left = elements.iter().zip(items).filter_map(|(element, item)| {
                if removed.has(element) { None } else { Some(inside(topology, item, element, removed)) }
            });
            Value::Array(left.collect())
        }
        other => other.clone(),
    }
}

fn remove_from(topology: Topology<'_>, item: &Value, element: &Element, removed: &FieldSet) -> Option<Value> {
    if removed.has(element) {
        return None;
    }
    let left = inside(topology, item, element, removed);
    let emptied = match (item, &left) {
        (Value::Object(before), Value::Object(after)) => after.is_empty() && !before.is_empty(),
        (Value::Array(before), Value::Array(after)) => after.is_empty() && !before.is_empty(),
        _ => false,
    };
    Some(if emptied { Value::Null } else { left })
}

fn inside(topology: Topology<'_>, item: &Value, element: &Element, removed: &FieldSet) -> Value {
    match removed.inside(element) {
        Some(removed) => remove(topology.member(element), item, removed),
        None => item.clone(),
    }
}
