//! Flattens an object into *leaves* (path -> scalar), so that edits to different fields merge.
//!
//! Maps are traversed by key. Lists with merge keys in the schema are traversed by those keys and get a separate leaf
//! for their order. Any other list, and any very large map, is a single leaf. An empty map or list is a *weak* leaf: it
//! records that the container exists, and is overridden by any contents.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use skein_object::Kind;

use crate::store::class::{self, Atom};

use super::path::{push_element, push_key};

/// Maximum number of keys in a map that merges by key. A larger map is a single leaf.
pub const MAX_KEYS: usize = 2_048;

/// Looks up the merge keys of the list at a path, or returns `None` if it has none. The path consists of field names
/// only, without list elements. Implemented by `skein_object::schema::list_map_keys`.
pub type ListKeys = fn(&Kind, &[&str]) -> Option<&'static [String]>;

/// The value of a leaf.
#[derive(Clone, Debug, PartialEq)]
pub enum Leaf {
    /// `null`.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// An integer above `i64::MAX`.
    Uint(u64),
    /// Any other number.
    Float(f64),
    /// A string.
    Text(String),
    /// A list or map that merges as a single value: compact JSON with sorted keys.
    Json(Vec<u8>),
}

/// A flattened object: leaves by path.
pub type Leaves = BTreeMap<String, Leaf>;

/// A list of leaves to set, or to delete if the value is `None`.
pub type Delta = Vec<(String, Option<Leaf>)>;

/// The schema information needed to flatten an object.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The object's kind.
    pub kind: &'static Kind,
    /// The schema's list keys.
    pub list_keys: ListKeys,
}

/// Flattens `object` into leaves.
pub fn flatten(shape: Shape, object: &Value) -> Leaves {
    let mut walk = Walk { shape, at: String::new(), path: Vec::new(), leaves: Vec::new() };
    if let Value::Object(map) = object {
        walk.map(map);
    }
    walk.leaves.into_iter().collect()
}

/// Returns the delta that turns `from` into `to`. It is empty if they are equal.
pub fn diff(from: &Leaves, to: &Leaves) -> Delta {
    let gone = from.keys().filter(|path| !to.contains_key(*path)).map(|path| (path.clone(), None));
    let put = to.iter().filter(|(path, leaf)| from.get(*path) != Some(leaf));
    gone.chain(put.map(|(path, leaf)| (path.clone(), Some(leaf.clone())))).collect()
}

/// Applies `delta` to `leaves`.
pub fn apply(leaves: &mut Leaves, delta: Delta) {
    for (path, leaf) in delta {
        match leaf {
            Some(leaf) => {
                leaves.insert(path, leaf);
            }
            None => {
                leaves.remove(&path);
            }
        }
    }
}

/// Returns the approximate size of `leaves` in bytes.
pub fn size(leaves: &Leaves) -> usize {
    leaves.iter().map(|(path, leaf)| leaf_size(path, leaf)).sum()
}

/// Returns the approximate size of one leaf in bytes.
pub fn leaf_size(path: &str, leaf: &Leaf) -> usize {
    let value = match leaf {
        Leaf::Text(text) => text.len(),
        Leaf::Json(json) => json.len(),
        _ => 8,
    };
    path.len() + value + 8
}

/// Returns the nesting depth of `value`, which is 0 for a scalar.
pub fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(map) => 1 + map.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns the id of each element of the list at `path`, or `None` if the list has no merge keys or they do not
/// identify its elements uniquely.
pub fn element_ids(shape: Shape, path: &[&str], items: &[Value]) -> Option<Vec<String>> {
    let ids: Vec<String> = if class::is_set(path) {
        items.iter().map(set_id).collect::<Option<_>>()?
    } else {
        let keys = (shape.list_keys)(shape.kind, path)?;
        items.iter().map(|item| element_id(keys, item)).collect::<Option<_>>()?
    };
    let distinct: BTreeSet<&String> = ids.iter().collect();
    (distinct.len() == ids.len()).then_some(ids)
}

/// Returns the id of a set element, or `None` if it is not a string.
pub fn set_id(item: &Value) -> Option<String> {
    item.is_string().then(|| item.to_string())
}

/// Returns the id of a keyed list element: the values of its key fields. Returns `None` if it has no key field, or if
/// one of them is not a scalar.
pub fn element_id(keys: &[String], item: &Value) -> Option<String> {
    let map = item.as_object()?;
    if !keys.iter().any(|key| map.contains_key(key)) {
        return None;
    }
    let mut id = String::new();
    for (i, key) in keys.iter().enumerate() {
        if i > 0 {
            id.push(',');
        }
        match map.get(key) {
            // Encode an absent key differently from a null one, so that the element round-trips.
            None => {}
            Some(Value::Array(_) | Value::Object(_)) => return None,
            Some(scalar) => id.push_str(&scalar.to_string()),
        }
    }
    Some(id)
}

struct Walk<'a> {
    shape: Shape,
    /// The encoded path.
    at: String,
    /// The schema's path: keys only.
    path: Vec<&'a str>,
    leaves: Vec<(String, Leaf)>,
}

impl<'a> Walk<'a> {
    fn value(&mut self, value: &'a Value) {
        match value {
            Value::Object(map) => match class::atoms(self.shape.kind).iter().find(|atom| atom.path == self.path) {
                Some(atom) => self.atom(atom, map),
                // Merging this many keys individually would be expensive, so the last writer replaces the whole map.
                None if map.is_empty() || map.len() > MAX_KEYS => self.leaf(json_leaf(value)),
                None => self.map(map),
            },
            Value::Array(items) if !items.is_empty() => match element_ids(self.shape, &self.path, items) {
                Some(ids) => self.keyed(&ids, items),
                None => self.leaf(json_leaf(value)),
            },
            value => self.leaf(scalar_leaf(value)),
        }
    }

    fn leaf(&mut self, leaf: Leaf) {
        self.leaves.push((self.at.clone(), leaf));
    }

    fn map(&mut self, map: &'a Map<String, Value>) {
        for (key, value) in map {
            self.below(key, |walk| walk.value(value));
        }
    }

    fn below(&mut self, key: &'a str, then: impl FnOnce(&mut Self)) {
        let length = self.at.len();
        push_key(&mut self.at, key);
        self.path.push(key);
        then(self);
        self.path.pop();
        self.at.truncate(length);
    }

    fn element(&mut self, id: &str, then: impl FnOnce(&mut Self)) {
        let length = self.at.len();
        push_element(&mut self.at, id);
        then(self);
        self.at.truncate(length);
    }

    fn keyed(&mut self, ids: &[String], items: &'a [Value]) {
        self.element("", |walk| walk.leaf(Leaf::Json(to_json(&ids))));
        for (id, item) in ids.iter().zip(items) {
            self.element(id, |walk| match item {
                Value::Object(map) => walk.map(map),
                scalar => walk.leaf(scalar_leaf(scalar)),
            });
        }
    }

    fn atom(&mut self, atom: &Atom, map: &'a Map<String, Value>) {
        let mut rest = map.clone();
        for pattern in atom.except {
            match pattern {
                [list, "*", field] => self.except_in_list(&mut rest, map, list, field),
                [field] => {
                    if let (Some((key, value)), Some(_)) = (map.get_key_value(*field), rest.remove(*field)) {
                        self.below(key, |walk| walk.value(value));
                    }
                }
                _ => {}
            }
        }
        self.leaf(Leaf::Json(to_json(&rest)));
    }

    fn except_in_list(&mut self, rest: &mut Map<String, Value>, map: &'a Map<String, Value>, list: &str, field: &str) {
        let Some((list_key, Value::Array(items))) = map.get_key_value(list) else { return };
        let Some(Value::Array(remaining)) = rest.get_mut(list) else { return };
        self.below(list_key, |walk| {
            let Some(ids) = element_ids(walk.shape, &walk.path, items) else { return };
            for ((id, item), remaining) in ids.iter().zip(items).zip(remaining) {
                let Some((key, value)) = item.as_object().and_then(|m| m.get_key_value(field)) else { continue };
                walk.element(id, |walk| walk.below(key, |walk| walk.value(value)));
                if let Value::Object(remaining) = remaining {
                    remaining.remove(field);
                }
            }
        });
    }
}

fn scalar_leaf(value: &Value) -> Leaf {
    match value {
        Value::Null => Leaf::Null,
        Value::Bool(b) => Leaf::Bool(*b),
        Value::Number(n) => match (n.as_i64(), n.as_u64(), n.as_f64()) {
            (Some(int), _, _) => Leaf::Int(int),
            (None, Some(uint), _) => Leaf::Uint(uint),
            (None, None, Some(float)) => Leaf::Float(float),
            (None, None, None) => json_leaf(value),
        },
        Value::String(text) => Leaf::Text(text.clone()),
        compound => json_leaf(compound),
    }
}

fn json_leaf(value: &Value) -> Leaf {
    Leaf::Json(to_json(value))
}

fn to_json<T: serde::Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("a JSON value serialises")
}
