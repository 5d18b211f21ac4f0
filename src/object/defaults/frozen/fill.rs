//! Helpers that set unset fields. Upstream's Go types cannot distinguish an empty string or zero from an absent value,
//! so these count as absent where upstream's field is not a pointer.

use serde_json::{Map, Value};

use crate::Quantity;

/// The fields of a JSON object.
pub(crate) type Members = Map<String, Value>;

/// Returns the field `name` for modification, if it is an object.
pub(crate) fn object_mut<'a>(members: &'a mut Members, name: &str) -> Option<&'a mut Members> {
    members.get_mut(name).and_then(Value::as_object_mut)
}

/// Like [`object_mut`], but inserts an empty object if the field is absent.
pub(crate) fn ensure_object<'a>(members: &'a mut Members, name: &str) -> Option<&'a mut Members> {
    fill(members, name, Map::new());
    object_mut(members, name)
}

/// Iterates mutably over the objects in the list `name`.
pub(crate) fn each<'a>(members: &'a mut Members, name: &str) -> impl Iterator<Item = &'a mut Members> {
    members.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Sets a field if it is absent or null.
pub(crate) fn fill(members: &mut Members, name: &str, value: impl Into<Value>) {
    if members.get(name).is_none_or(Value::is_null) {
        members.insert(name.to_owned(), value.into());
    }
}

/// Sets a string field if it is absent or empty.
pub(crate) fn fill_text(members: &mut Members, name: &str, text: &str) {
    if text_of(members, name).is_empty() && !has_wrong_type(members, name, Value::is_string) {
        members.insert(name.to_owned(), text.into());
    }
}

/// Sets a number field if it is absent or zero.
pub(crate) fn fill_number(members: &mut Members, name: &str, number: i64) {
    if members.get(name).and_then(Value::as_i64).unwrap_or_default() == 0
        && !has_wrong_type(members, name, Value::is_number)
    {
        members.insert(name.to_owned(), number.into());
    }
}

/// Returns whether a field is present with the wrong type. Such fields are left for validation.
fn has_wrong_type(members: &Members, name: &str, right: fn(&Value) -> bool) -> bool {
    members.get(name).is_some_and(|v| !v.is_null() && !right(v))
}

/// Returns a string field, or `""` if there is none.
pub(crate) fn text_of<'a>(members: &'a Members, name: &str) -> &'a str {
    members.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Canonicalizes a resource list, rounding quantities up to thousandths as upstream stores them.
pub(crate) fn resources(members: &mut Members, name: &str) {
    for value in object_mut(members, name).into_iter().flat_map(Map::values_mut) {
        canonical(value, Quantity::rounded_to_millis);
    }
}

/// Canonicalizes a quantity.
pub(super) fn quantity(members: &mut Members, name: &str) {
    if let Some(value) = members.get_mut(name) {
        canonical(value, |q| q);
    }
}

/// Canonicalizes twice, to keep defaulting idempotent: upstream's canonical form can change when reparsed (`687.5Ki`
/// becomes `704000`, then `704k`).
fn canonical(value: &mut Value, round: fn(Quantity) -> Quantity) {
    if let Ok(quantity) = Quantity::of(value) {
        let canonical = round(quantity).to_string();
        *value = canonical.parse::<Quantity>().map_or(canonical, |q| q.to_string()).into();
    }
}
