//! Equality and concatenation of lists whose schema makes them a `set` or a `map`. The left operand decides.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use skein_base::order::IntoMap as _;

use crate::schema::ListType;

use super::functions::display;
use super::value::{List, Val, values_equal};

/// Compares lists of the same length regardless of order.
pub fn equal(list_type: &ListType, a: &List<'_>, b: &List<'_>) -> bool {
    let known: BTreeMap<_, _> = a.iter().map(|item| (key(list_type, &item), item)).into_map();
    b.iter().all(|item| known.get(&key(list_type, &item)).is_some_and(|own| values_equal(own, &item)))
}

/// Appends the elements of `b` whose keys are new. The others replace those of `a` in place.
pub fn union<'a>(list_type: &'a ListType, a: &List<'a>, b: &List<'a>) -> List<'a> {
    let mut items: Vec<_> = a.iter().collect();
    let mut positions: BTreeMap<_, _> =
        items.iter().enumerate().map(|(at, item)| (key(list_type, item), at)).into_map();
    for item in b.iter() {
        let at = *positions.entry(key(list_type, &item)).or_insert(items.len());
        match items.get_mut(at) {
            Some(old) => *old = item,
            None => items.push(item),
        }
    }
    List::Union(Rc::new(items), list_type)
}

/// Returns the first occurrence of each element.
pub fn distinct<'a>(list: &List<'a>) -> Vec<Val<'a>> {
    let mut seen = BTreeSet::new();
    list.iter().filter(|item| seen.insert(identity(item))).collect()
}

fn key(list_type: &ListType, item: &Val<'_>) -> String {
    match (list_type, item) {
        (ListType::Map(keys), Val::Map(map)) => {
            keys.iter().map(|name| map.member(name).as_ref().map(identity).unwrap_or_default() + ",").collect()
        }
        _ => identity(item),
    }
}

/// Returns a text that equal values share, so that lookups need no pairwise comparison.
fn identity(value: &Val<'_>) -> String {
    match value {
        Val::Int(_) | Val::Uint(_) => display(value),
        Val::Double(number) => number.to_string(),
        Val::Bytes(bytes) => format!("{bytes:?}"),
        Val::Url(url) => format!("{url:?}"),
        Val::Quantity(quantity) => format!("quantity({})", quantity.as_f64()),
        Val::Optional(Some(inner)) => format!("optional({})", identity(inner)),
        Val::List(list) => format!("[{}]", list.iter().map(|item| identity(&item)).collect::<Vec<_>>().join(",")),
        Val::Map(map) => {
            let entries = map.entries();
            let sorted: BTreeSet<_> =
                entries.iter().map(|(k, v)| format!("{}:{},", identity(k), identity(v))).collect();
            format!("{{{}}}", sorted.into_iter().collect::<String>())
        }
        other => format!("{}({:?})", other.type_name(), display(other)),
    }
}
