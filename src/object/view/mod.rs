//! Conversion between a stored kind and its views, for objects that are served in several API versions or groups.
//!
//! Conversion preserves all user data in both directions. As upstream, fields that one version lacks are carried in
//! annotations.

mod autoscaling;
mod events;

use serde_json::Value;

use super::{Kind, kinds};

/// Converts a stored object to the kind `to`. Returns it unchanged if `to` is not a view.
pub fn from_stored(to: &'static Kind, mut object: Value) -> Value {
    match to {
        _ if !to.is_view() => return object,
        k if std::ptr::eq(k, &kinds::EVENT_V1) => events::from_stored(&mut object),
        _ => autoscaling::from_stored(&mut object),
    }
    named(object, to)
}

/// Converts an object of the kind `from` to its stored kind.
pub fn to_stored(from: &'static Kind, mut object: Value) -> Value {
    match from {
        _ if !from.is_view() => return object,
        k if std::ptr::eq(k, &kinds::EVENT_V1) => events::to_stored(&mut object),
        _ => autoscaling::to_stored(&mut object),
    }
    named(object, from.stored())
}

fn named(mut object: Value, kind: &Kind) -> Value {
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind.into();
    object
}

/// Renames a field.
fn rename(object: &mut Value, from: &str, to: &str) {
    if let Some(members) = object.as_object_mut()
        && let Some(value) = members.remove(from)
    {
        members.insert(to.to_owned(), value);
    }
}

#[cfg(test)]
mod tests;
