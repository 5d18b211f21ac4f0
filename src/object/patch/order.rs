//! Ordering of merged lists in a strategic merge patch. Elements named by the patch follow the patch's order, and
//! server-only elements keep their position where possible. As upstream, `$setElementOrder` takes precedence over the
//! patch list, and that over the live list.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::Value;

/// The merge key of a list of objects, or `None` for a list of scalars.
pub(super) type Key<'a> = Option<&'a str>;

/// Returns the value of `item`'s merge key, or `item` itself for a list of scalars.
pub(super) fn identity<'a>(item: &'a Value, key: Key<'_>) -> Option<&'a Value> {
    match key {
        None => Some(item),
        Some(key) => item.as_object()?.get(key),
    }
}

/// An index from element identity to the first position in a list. A patch may have 100,000 elements, which rules out
/// linear searches.
pub(super) struct ListIndex<'a> {
    key: Key<'a>,
    positions: BTreeMap<String, usize>,
}

impl<'a> ListIndex<'a> {
    pub(super) fn of(list: &[Value], key: Key<'a>) -> Self {
        let mut positions = BTreeMap::new();
        for (at, item) in list.iter().enumerate() {
            if let Some(id) = identity(item, key) {
                positions.entry(id.to_string()).or_insert(at);
            }
        }
        Self { key, positions }
    }

    /// Records that `item` is at position `at`.
    pub(super) fn insert(&mut self, item: &Value, at: usize) {
        self.positions.extend(identity(item, self.key).map(|id| (id.to_string(), at)));
    }

    /// Returns the position of the element with the same identity as `item`.
    pub(super) fn find(&self, item: &Value) -> Option<usize> {
        self.positions.get(&identity(item, self.key)?.to_string()).copied()
    }
}

/// Orders `merged`: elements in `wanted` follow that order, and the others are interleaved as in `live`.
pub(super) fn arrange(merged: Vec<Value>, wanted: &[Value], live: &[Value], key: Key<'_>) -> Vec<Value> {
    let (wanted, live) = (ListIndex::of(wanted, key), ListIndex::of(live, key));
    let (mut named, mut others): (Vec<_>, Vec<_>) = merged.into_iter().partition(|item| wanted.find(item).is_some());
    sort(&mut named, &wanted);
    sort(&mut others, &live);
    interleave(others, named, &live)
}

fn sort(items: &mut [Value], order: &ListIndex<'_>) {
    // New elements go last.
    items.sort_by_cached_key(|item| order.find(item).unwrap_or(usize::MAX));
}

/// Inserts each of `left` into `right` before the first element that comes after it in `order`.
fn interleave(left: Vec<Value>, right: Vec<Value>, order: &ListIndex<'_>) -> Vec<Value> {
    let mut out = Vec::with_capacity(left.len() + right.len());
    let (mut left, mut right) = (left.into_iter().peekable(), right.into_iter().peekable());
    while let (Some(l), Some(r)) = (left.peek(), right.peek()) {
        let first = match (order.find(l), order.find(r)) {
            (Some(l), Some(r)) => l.cmp(&r),
            _ => Ordering::Greater,
        };
        out.extend(if first == Ordering::Less { left.next() } else { right.next() });
    }
    out.extend(right);
    out.extend(left);
    out
}
