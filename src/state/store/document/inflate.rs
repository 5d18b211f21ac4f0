//! Rebuilds an object from its leaves, including inconsistent sets of leaves produced by a merge.
//!
//! A merge can leave leaves that match no object, such as an image without its container, or a list that is both atomic
//! and keyed. These rules turn any set of leaves into the same object on every node:
//! - An atomic value or scalar wins over the leaves below its path. An empty map or list loses to them.
//! - A list element exists only while its key fields match its path.
//! - Elements missing from the list's order leaf come last, sorted. An order leaf without elements is an empty list.
//! - Leaves that are unreadable or nested too deeply are ignored.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Number, Value};

use crate::store::class;

use super::leaves::{Leaf, Leaves, Shape, depth, element_id, set_id};
use super::path::{self, MAX_DEPTH, Segment};

/// Builds the object that `leaves` describe.
pub fn inflate(shape: Shape, leaves: &Leaves) -> Value {
    let leaves = super::ranked::resolve(leaves);
    let mut root = Node::default();
    for (path, leaf) in &*leaves {
        if let Some(segments) = path::parse(path) {
            root.insert(&segments, leaf);
        }
    }
    let mut build = Builder { shape, path: Vec::new(), depth: 0 };
    Value::Object(build.map(&root.keys))
}

type Children<'a> = BTreeMap<Cow<'a, str>, Node<'a>>;

#[derive(Default)]
struct Node<'a> {
    leaf: Option<&'a Leaf>,
    order: Option<&'a Leaf>,
    keys: Children<'a>,
    elements: Children<'a>,
}

impl<'a> Node<'a> {
    fn insert(&mut self, segments: &[Segment<'a>], leaf: &'a Leaf) {
        match segments {
            [] => self.leaf = Some(leaf),
            [Segment::Element(id)] if id.is_empty() => self.order = Some(leaf),
            [Segment::Key(key), rest @ ..] => self.keys.entry(key.clone()).or_default().insert(rest, leaf),
            [Segment::Element(id), rest @ ..] => self.elements.entry(id.clone()).or_default().insert(rest, leaf),
        }
    }
}

struct Builder<'a> {
    shape: Shape,
    path: Vec<&'a str>,
    depth: usize,
}

impl<'a> Builder<'a> {
    fn value(&mut self, node: &'a Node<'_>) -> Option<Value> {
        let own = node.leaf.and_then(|leaf| self.leaf(leaf));
        if let Some(Value::Object(base)) = &own
            && self.is_atom()
        {
            return Some(Value::Object(self.overlaid(base.clone(), node)));
        }
        match own {
            Some(own) if !is_empty_container(&own) => Some(own),
            own if node.order.is_some() || node.keys.is_empty() && !node.elements.is_empty() => {
                let items = self.list(node);
                if items.is_empty() && node.order.is_none() { own } else { Some(Value::Array(items)) }
            }
            own => {
                let map = self.map(&node.keys);
                if map.is_empty() { own } else { Some(Value::Object(map)) }
            }
        }
    }

    fn is_atom(&self) -> bool {
        class::atoms(self.shape.kind).iter().any(|atom| atom.path.iter().eq(self.path.iter()))
    }

    fn leaf(&self, leaf: &Leaf) -> Option<Value> {
        Some(match leaf {
            Leaf::Null => Value::Null,
            Leaf::Bool(b) => Value::Bool(*b),
            Leaf::Int(n) => Value::from(*n),
            Leaf::Uint(n) => Value::from(*n),
            Leaf::Float(n) => Value::Number(Number::from_f64(*n)?),
            Leaf::Text(text) => Value::String(text.clone()),
            Leaf::Json(json) => serde_json::from_slice(json).ok().filter(|v| self.depth + depth(v) <= MAX_DEPTH)?,
        })
    }

    fn below(&mut self, key: &'a str, node: &'a Node<'_>) -> Option<Value> {
        self.path.push(key);
        self.depth += 1;
        let value = self.value(node);
        self.depth -= 1;
        self.path.pop();
        value
    }

    fn map(&mut self, keys: &'a Children<'_>) -> Map<String, Value> {
        keys.iter().filter_map(|(key, node)| Some((String::from(&**key), self.below(key, node)?))).collect()
    }

    fn list(&mut self, node: &'a Node<'_>) -> Vec<Value> {
        let order: Vec<String> = match node.order {
            Some(Leaf::Json(json)) => serde_json::from_slice(json).unwrap_or_default(),
            _ => Vec::new(),
        };
        let mut left: BTreeMap<&str, &Node<'_>> = node.elements.iter().map(|(id, n)| (&**id, n)).collect();
        let mut items = Vec::new();
        for id in &order {
            items.extend(left.remove(&**id).and_then(|n| self.element(id, n)));
        }
        for (id, n) in left {
            items.extend(self.element(id, n));
        }
        items
    }

    fn element(&mut self, id: &str, node: &'a Node<'_>) -> Option<Value> {
        self.depth += 1;
        let value = if class::is_set(&self.path) {
            let element_value = node.leaf.and_then(|leaf| self.leaf(leaf));
            element_value.filter(|element_value| set_id(element_value).as_deref() == Some(id))
        } else {
            let keys = (self.shape.list_keys)(self.shape.kind, &self.path);
            let value = Value::Object(self.map(&node.keys));
            keys.is_some_and(|keys| element_id(keys, &value).as_deref() == Some(id)).then_some(value)
        };
        self.depth -= 1;
        value
    }

    /// Overlays an atom with its separately stored fields. Fields whose parent no longer exists in the atom are
    /// dropped.
    fn overlaid(&mut self, mut base: Map<String, Value>, node: &'a Node<'_>) -> Map<String, Value> {
        for (key, below) in &node.keys {
            match base.get_mut(&**key) {
                Some(Value::Array(items)) if !below.elements.is_empty() => {
                    self.path.push(key);
                    self.overlay_elements(items, below);
                    self.path.pop();
                }
                Some(_) => {}
                None => base.extend(self.below(key, below).map(|value| (String::from(&**key), value))),
            }
        }
        base
    }

    fn overlay_elements(&mut self, items: &mut [Value], node: &'a Node<'_>) {
        let Some(keys) = (self.shape.list_keys)(self.shape.kind, &self.path) else { return };
        self.depth += 2;
        for item in items {
            let Some(below) = element_id(keys, item).and_then(|id| node.elements.get(&*id)) else { continue };
            let fields = self.map(&below.keys);
            let Value::Object(item) = item else { continue };
            for (field, value) in fields {
                item.entry(field).or_insert(value);
            }
        }
        self.depth -= 2;
    }
}

fn is_empty_container(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}
