//! Merges two values in long syntax: an override file into its base, or a service into the one that it extends.

use std::collections::{BTreeMap, BTreeSet};

use super::shape::{Identity, Merge, Shape};
use crate::load::node::{Data, Node, Tag};

/// Merges `over` into `base`. Its tags stay, because they apply to earlier files too.
pub fn merge(base: &mut Node, over: Node, shape: &Shape) {
    let differs = |key| matches!((base.get(key), over.get(key)), (Some(a), Some(b)) if a.as_str() != b.as_str());
    let replaces = shape.merge == Merge::Replace || (shape.merge == Merge::SameDriver && differs("driver"));
    if replaces || over.tag != Tag::Merge || base.tag == Tag::Reset {
        *base = over;
        return;
    }
    match (&mut base.data, over.data) {
        (_, Data::Null) => {}
        (Data::Map(entries), Data::Map(others)) => {
            for (key, value) in others {
                match (entries.get_mut(&key), shape.child(&key)) {
                    (Some(entry), Some(shape)) => merge(entry, value, shape),
                    _ => drop(entries.insert(key, value)),
                }
            }
        }
        (Data::List(items), Data::List(others)) => merge_lists(items, others, shape),
        (_, data) => *base = Node { substituted: over.substituted, ..Node::new(over.at, data) },
    }
}

fn merge_lists(items: &mut Vec<Node>, others: Vec<Node>, shape: &Shape) {
    if let (Merge::Subnets, Some(pool_shape)) = (shape.merge, shape.child("")) {
        let mut pools = BTreeMap::new();
        for pool in items.drain(..) {
            pools.insert(pool.field("subnet").to_owned(), pool);
        }
        for other in others {
            let mut pool = pools.remove(other.field("subnet")).unwrap_or_else(|| other.with(Data::Null));
            merge(&mut pool, other, pool_shape);
            items.push(pool);
        }
        return;
    }
    if let Merge::Unique(identity) = shape.merge {
        items.extend(others);
        return deduplicate(items, identity);
    }
    let mut present = BTreeSet::new();
    present.extend(items.iter().map(|item| item.to_json().to_string()));
    items.extend(others.into_iter().filter(|other| present.insert(other.to_json().to_string())));
}

/// Keeps the last of the items with one identity, in the place of the first.
pub fn deduplicate(items: &mut Vec<Node>, identity: Identity) {
    let mut places = BTreeMap::new();
    for item in std::mem::take(items) {
        let place = *places.entry(identify(&item, identity)).or_insert(items.len());
        match items.get_mut(place) {
            Some(earlier) => *earlier = item,
            None => items.push(item),
        }
    }
}

fn identify(item: &Node, identity: Identity) -> String {
    let part = |key, default: &str| item.get(key).and_then(Node::scalar_text).unwrap_or_else(|| default.to_owned());
    match (item.as_str(), identity) {
        (Some(text), Identity::Key) => text.split('=').next().unwrap_or(text).to_owned(),
        (Some(text), _) => text.to_owned(),
        (None, Identity::Target(dir)) => part("target", &format!("{dir}/{}", item.field("source"))),
        (None, Identity::Port) => {
            [part("host_ip", "0.0.0.0"), part("published", ""), part("target", ""), part("protocol", "tcp")].join(" ")
        }
        (None, _) => part("path", ""),
    }
}
