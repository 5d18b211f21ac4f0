//! Lenient access to the values of the model. A missing value reads as an empty one.

use serde_json::Value;

pub use crate::load::json::{items, text};
use crate::load::{json, units};

/// Returns the entries of a mapping, sorted by key.
pub fn entries(value: &Value) -> Vec<(&str, &Value)> {
    json::entries(value).map(|(key, entry)| (key.as_str(), entry)).collect()
}

/// Returns a scalar as text.
pub fn scalar(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns an integer, which the model may hold as a string.
pub fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// Returns a finite number, which the model may hold as a string.
pub fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok()).filter(|number: &f64| number.is_finite())
}

/// Whether a value is anything but null, false, zero or empty.
pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(set) => *set,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
    }
}

/// Appends `item` to a list, which is created if it is missing.
pub fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        other => *other = Value::Array(vec![item]),
    }
}

/// Returns a duration in Go's notation, such as `1m30s`, in seconds.
pub fn seconds(value: &Value) -> Option<f64> {
    units::duration(text(value)).map(|duration| duration.as_secs_f64())
}
