//! Access to the finished model, in which a missing key counts as empty.

use serde_json::Value;

/// Returns the entries of an object.
pub fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the items of an array.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Calls `visit` with the objects and arrays at a dotted path, in which `*` stands for every child.
pub fn each(value: &mut Value, path: &str, visit: &mut dyn FnMut(&mut Value)) {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    match (key, value) {
        ("", value @ (Value::Object(_) | Value::Array(_))) => visit(value),
        ("*", Value::Array(items)) => items.iter_mut().for_each(|item| each(item, rest, visit)),
        ("*", Value::Object(entries)) => entries.values_mut().for_each(|entry| each(entry, rest, visit)),
        (_, value) => value.get_mut(key).into_iter().for_each(|child| each(child, rest, visit)),
    }
}

/// Sets a key that an object lacks.
pub fn set_default(object: &mut Value, key: &str, value: Value) {
    if let Some(entries) = object.as_object_mut() {
        entries.entry(key).or_insert(value);
    }
}

/// Takes a key out of an object.
pub fn remove(object: &mut Value, key: &str) -> Value {
    object.as_object_mut().and_then(|entries| entries.remove(key)).unwrap_or_default()
}

/// Keeps the entries of the object under `key` that `keep` accepts, and removes the object if none is left.
pub fn retain(object: &mut Value, key: &str, keep: &dyn Fn(&str, &Value) -> bool) {
    let Some(Value::Object(entries)) = object.get_mut(key) else { return };
    entries.retain(|name, value| keep(name, value));
    if entries.is_empty() {
        remove(object, key);
    }
}
