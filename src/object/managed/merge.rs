//! Structured merge of an applied configuration into the live object, and removal of field paths.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::element::Element;
use super::set::FieldSet;
use super::topology::Topology;

/// Returns `live` with `applied` merged into it.
pub fn merge(topology: Topology<'_>, live: &Value, applied: &Value) -> Value {
    if !(topology.is_granular(live) && topology.is_granular(applied)) {
        return applied.clone();
    }
    match (live, applied) {
        (Value::Object(live), Value::Object(applied)) => {
            let mut out = live.clone();
            for (name, value) in applied {
                let inner = topology.member(&Element::Field(name.clone()));
                let merged = live.get(name).map_or_else(|| value.clone(), |live| merge(inner, live, value));
                out.insert(name.clone(), merged);
            }
            Value::Object(out)
        }
        (Value::Array(live), Value::Array(applied)) => Value::Array(list(topology, live, applied)),
        _ => applied.clone(),
    }
}

/// Merges two associative lists. Applied items keep their applied order, and other items stay after their predecessor.
fn list(topology: Topology<'_>, live: &[Value], applied: &[Value]) -> Vec<Value> {
    let (live_elements, elements) = (topology.elements(live), topology.elements(applied));
    let at: BTreeMap<&Element, usize> = live_elements.iter().enumerate().rev().map(|(at, e)| (e, at)).collect();
    let wanted: BTreeSet<&Element> = elements.iter().collect();
    let mut out = Vec::with_capacity(live.len() + applied.len());
    let mut next = 0;
    let keep = |out: &mut Vec<Value>, from: usize, to: usize| {
        let kept = live_elements[from..to].iter().zip(&live[from..to]).filter(|(e, _)| !wanted.contains(e));
        out.extend(kept.map(|(_, item)| item.clone()));
    };
    for (element, item) in elements.iter().zip(applied) {
        match at.get(element) {
            Some(&position) => {
                if position >= next {
                    keep(&mut out, next, position);
                    next = position + 1;
                }
                out.push(merge(topology.member(element), &live[position], item));
            }
            None => out.push(item.clone()),
        }
    }
    keep(&mut out, next, live.len());
    out
}

/// Returns `value` without the paths in `removed` and their contents. Containers left empty are removed too, because
/// the schema's types do not distinguish empty from absent.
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
    (!emptied).then_some(left)
}

fn inside(topology: Topology<'_>, item: &Value, element: &Element, removed: &FieldSet) -> Value {
    match removed.inside(element) {
        Some(removed) => remove(topology.member(element), item, removed),
        None => item.clone(),
    }
}
