//! Strategic merge patch: a merge patch that uses the schema to decide which lists to merge and by which key, and
//! supports the directives `$patch`, `$retainKeys`, `$setElementOrder/x` and `$deleteFromPrimitiveList/x`.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::schema::{Field, Struct};

use super::PatchError;
use super::order::{Key, ListIndex, arrange, identity};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE: &str = "$deleteFromPrimitiveList/";

type Members = Map<String, Value>;

/// Applies `patch` to `original`, both with the schema `shape`.
pub(super) fn apply(original: Value, patch: Value, shape: &'static Struct) -> Result<Value, PatchError> {
    match (original, patch) {
        (Value::Object(original), Value::Object(patch)) => Ok(Value::Object(merge(original, patch, Some(shape))?)),
        _ => Err(malformed("Invalid JSON document")),
    }
}

fn merge(mut original: Members, mut patch: Members, shape: Option<&'static Struct>) -> Result<Members, PatchError> {
    let directive = patch.remove(PATCH);
    match directive.as_ref().map(Value::as_str) {
        None | Some(Some("merge")) => {}
        Some(Some("replace")) => {
            return Ok(patch.into_iter().filter_map(|(n, v)| Some((n, strip_directives(v)?))).collect());
        }
        Some(Some("delete")) => return Ok(Members::new()),
        Some(_) => {
            patch.extend(directive.map(|directive| (PATCH.to_owned(), directive)));
            return Err(malformed(unknown(&Value::Object(patch))));
        }
    }
    if let Some(keys) = patch.remove(RETAIN_KEYS) {
        retain(&mut original, &patch, &keys)?;
    }
    ordered_lists(&mut original, &mut patch, shape)?;
    for (name, change) in patch {
        if let Some(name) = name.strip_prefix(DELETE) {
            delete_scalars(&mut original, name, &change)?;
            continue;
        }
        let before = if change.is_null() { None } else { original.remove(&name) };
        let field = shape.and_then(|s| s.field(&name));
        let after = match (before, change) {
            (_, Value::Null) => None,
            (Some(Value::Object(before)), Value::Object(change)) if !field.is_some_and(|f| f.replace) => {
                let inner = field.and_then(|f| f.shape.inner_struct());
                Some(Value::Object(merge(before, change, inner)?))
            }
            (Some(Value::Array(before)), Value::Array(change)) => {
                Some(Value::Array(merge_list(&before, change, field, &name)?))
            }
            (_, change) => strip_directives(change),
        };
        match after {
            Some(value) => original.insert(name, value),
            None => original.remove(&name),
        };
    }
    Ok(original)
}

/// Applies `$retainKeys`: removes the unlisted fields, and rejects a patch that sets an unlisted field.
fn retain(original: &mut Members, patch: &Members, keys: &Value) -> Result<(), PatchError> {
    let invalid = || malformed("invalid patch format of retainKeys");
    let keys = keys.as_array().ok_or_else(invalid)?;
    let named = |name: &str| keys.iter().any(|k| k == name);
    let is_list_directive = |name: &str| name.starts_with(DELETE) || name.starts_with(SET_ORDER);
    if patch.iter().any(|(name, v)| !v.is_null() && !is_list_directive(name) && !named(name)) {
        return Err(invalid());
    }
    original.retain(|name, _| named(name));
    Ok(())
}

/// Applies `$setElementOrder/x`: merges the list `x` and puts it in the given order.
fn ordered_lists(
    original: &mut Members,
    patch: &mut Members,
    shape: Option<&'static Struct>,
) -> Result<(), PatchError> {
    let directives: Vec<String> = patch.keys().filter(|name| name.starts_with(SET_ORDER)).cloned().collect();
    for directive in directives {
        let name = &directive[SET_ORDER.len()..];
        let wanted = list(patch.remove(&directive))
            .ok_or_else(|| malformed(format!("invalid patch format of setElementOrder list: {directive}")))?;
        if patch.get(name).is_some_and(Value::is_null) {
            continue;
        }
        let field = shape.and_then(|s| s.field(name));
        let key = field.and_then(|f| f.merge_key.as_deref());
        let wrong = |what: &str| malformed(format!("{name} in the {what} is not a list"));
        let before = original.get(name).map(|v| v.as_array().cloned().ok_or_else(|| wrong("object"))).transpose()?;
        let change = patch.get(name).map(|v| v.as_array().cloned().ok_or_else(|| wrong("patch"))).transpose()?;
        for item in wanted.iter().chain(before.iter().flatten()) {
            require_key(item, key)?;
        }
        let (merged, live) = match (before, change) {
            (None, None) => continue,
            (Some(before), None) => (before.clone(), before),
            (before, Some(change)) => {
                check_order(&change, &wanted, key)?;
                let live = before.as_deref().map(|before| live_order(before, &change, key)).unwrap_or_default();
                match before {
                    Some(before) => (merge_list(&before, change, field, name)?, live),
                    None => (strip_list_directives(change), live),
                }
            }
        };
        for item in &merged {
            require_key(item, key)?;
        }
        let arranged = arrange(merged, &wanted, &live, key);
        original.insert(name.to_owned(), Value::Array(arranged));
        patch.remove(name);
    }
    Ok(())
}

/// Returns the live list's order, with added elements filling the slots freed by deletions. This matches upstream,
/// which deletes and appends in place.
fn live_order(before: &[Value], change: &[Value], key: Key<'_>) -> Vec<Value> {
    let (deleted, new): (Vec<_>, Vec<_>) = change.iter().cloned().partition(|item| item.get(PATCH).is_some());
    let deleted = ListIndex::of(&deleted, key);
    let mut live: Vec<Value> = before.iter().filter(|item| deleted.find(item).is_none()).cloned().collect();
    let kept = ListIndex::of(&live, key);
    let freed = before.len() - live.len();
    live.extend(new.into_iter().filter(|item| kept.find(item).is_none()).take(freed));
    live
}

fn list(value: Option<Value>) -> Option<Vec<Value>> {
    match value {
        Some(Value::Array(items)) => Some(items),
        _ => None,
    }
}

/// Checks that the elements in the patch list follow the `$setElementOrder` order.
fn check_order(change: &[Value], wanted: &[Value], key: Key<'_>) -> Result<(), PatchError> {
    if wanted.is_empty() {
        return Ok(());
    }
    let mut rest = wanted.iter();
    for item in change.iter().filter(|item| item.get(PATCH).is_none()) {
        let id = require_key(item, key)?;
        if !rest.any(|other| identity(other, key) == Some(id)) {
            return Err(malformed(format!(
                "The order in patch list:\n{}\n doesn't match $setElementOrder list:\n{}\n",
                super::go_value(&Value::Array(change.to_vec())),
                super::go_value(&Value::Array(wanted.to_vec()))
            )));
        }
    }
    Ok(())
}

/// Merges the list `name`. If the schema has no merge strategy for it, the patch's list replaces it.
fn merge_list(
    original: &[Value],
    patch: Vec<Value>,
    field: Option<&'static Field>,
    name: &str,
) -> Result<Vec<Value>, PatchError> {
    let Some(field) = field.filter(|f| f.merge) else { return Ok(strip_list_directives(patch)) };
    let objects = patch.iter().chain(original).filter(|item| item.is_object()).count();
    if objects != 0 && objects != patch.len() + original.len() {
        return Err(malformed(format!("list element types are not identical: {name}")));
    }
    if patch.iter().any(Value::is_array) {
        return Err(PatchError::Inapplicable("lists of lists are not supported".into()));
    }
    match &field.merge_key {
        None if objects > 0 => Err(malformed(format!("cannot merge lists without merge key for {name}"))),
        None => Ok(merge_scalars(original, &patch)),
        Some(key) => merge_objects(original, patch, field, key),
    }
}

fn merge_scalars(original: &[Value], patch: &[Value]) -> Vec<Value> {
    let mut seen = BTreeSet::new();
    let both = original.iter().chain(patch);
    let merged = both.filter(|item| seen.insert(item.to_string())).cloned().collect();
    arrange(merged, patch, original, None)
}

fn merge_objects(
    original: &[Value],
    patch: Vec<Value>,
    field: &'static Field,
    key: &str,
) -> Result<Vec<Value>, PatchError> {
    let key = Some(key);
    let (mut changes, mut deleted) = (Vec::new(), Vec::new());
    let mut replace = false;
    for item in patch {
        match item.get(PATCH).map(Value::as_str) {
            None | Some(Some("merge")) => changes.push(item),
            Some(Some("replace")) => replace = true,
            Some(Some("delete")) => {
                require_key(&item, key)?;
                deleted.push(item);
            }
            Some(_) => return Err(malformed(unknown(&item))),
        }
    }
    if replace {
        return Ok(strip_list_directives(changes));
    }
    let deleted = ListIndex::of(&deleted, key);
    let mut merged: Vec<Value> = original.iter().filter(|item| deleted.find(item).is_none()).cloned().collect();
    let live = merged.clone();
    let mut index = ListIndex::of(&live, key);
    for change in &changes {
        require_key(change, key)?;
        let Some(at) = index.find(change) else {
            if let Some(added) = strip_directives(change.clone()) {
                index.insert(&added, merged.len());
                merged.push(added);
            }
            continue;
        };
        let inner = field.shape.inner_struct();
        merged[at] = match (std::mem::take(&mut merged[at]), change.clone()) {
            (Value::Object(before), Value::Object(change)) => Value::Object(merge(before, change, inner)?),
            (_, change) => change,
        };
    }
    Ok(arrange(merged, &changes, &live, key))
}

/// Applies `$deleteFromPrimitiveList/x`: removes scalars from the list `x`.
fn delete_scalars(original: &mut Members, name: &str, deleted: &Value) -> Result<(), PatchError> {
    let deleted = deleted.as_array().ok_or_else(|| malformed("invalid patch format of primitive list"))?;
    let deleted = ListIndex::of(deleted, None);
    if let Some(Value::Array(items)) = original.get_mut(name) {
        items.retain(|item| deleted.find(item).is_none());
    }
    Ok(())
}

fn require_key<'a>(item: &'a Value, key: Key<'_>) -> Result<&'a Value, PatchError> {
    identity(item, key).ok_or_else(|| {
        let key = key.unwrap_or_default();
        malformed(format!("map: {} does not contain declared merge key: {key}", super::go_value(item)))
    })
}

/// Strips directives and nulls from a patch value that has nothing to merge into. Returns `None` if the value is to be
/// deleted. Upstream differs here: it leaves some directives in, or drops their sibling fields.
fn strip_directives(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Object(mut members) => match members.remove(PATCH).as_ref().map(Value::as_str) {
            None | Some(Some("merge" | "replace")) => Some(Value::Object(
                members
                    .into_iter()
                    .filter(|(name, _)| !is_directive(name))
                    .filter_map(|(name, v)| Some((name, strip_directives(v)?)))
                    .collect(),
            )),
            Some(_) => None,
        },
        Value::Array(items) => Some(Value::Array(strip_list_directives(items))),
        other => Some(other),
    }
}

/// Strips directives from a list. An element with a `$patch` directive other than `merge` is dropped entirely.
fn strip_list_directives(items: Vec<Value>) -> Vec<Value> {
    let is_item = |item: &Value| item.get(PATCH).is_none_or(|directive| directive == "merge");
    items.into_iter().filter(is_item).filter_map(strip_directives).collect()
}

fn is_directive(name: &str) -> bool {
    name == RETAIN_KEYS || name.starts_with(SET_ORDER) || name.starts_with(DELETE)
}

fn unknown(map: &Value) -> String {
    format!("unknown patch type: {} in map: {}", super::go_value(&map[PATCH]), super::go_value(map))
}

fn malformed(why: impl Into<String>) -> PatchError {
    PatchError::Malformed(why.into())
}
