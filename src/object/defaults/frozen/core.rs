//! Frozen defaults of the simpler core kinds.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::fill::{each, ensure_object, fill, fill_text, object_mut, resources, text_of};

/// Defaults a Secret's type and merges `stringData` into `data`. `stringData` wins on conflict.
pub(super) fn secret(object: &mut Value) {
    let Some(secret) = object.as_object_mut() else { return };
    fill_text(secret, "type", "Opaque");
    let Some(plain) = secret.get("stringData").and_then(Value::as_object).cloned() else { return };
    if plain.values().all(Value::is_string) {
        secret.remove("stringData");
        if let Some(data) = ensure_object(secret, "data").filter(|_| !plain.is_empty()) {
            data.extend(plain.iter().map(|(key, v)| (key.clone(), encoded(v))));
        } else if secret.get("data").and_then(Value::as_object).is_some_and(serde_json::Map::is_empty) {
            secret.remove("data");
        }
    }
}

fn encoded(text: &Value) -> Value {
    BASE64.encode(text.as_str().unwrap_or_default()).into()
}

/// Adds a Namespace's name label, and the finalizer that empties it before deletion.
pub(super) fn namespace(object: &mut Value) {
    let Some(namespace) = object.as_object_mut() else { return };
    let Some(meta) = object_mut(namespace, "metadata") else { return };
    let name = text_of(meta, "name").to_owned();
    let terminating = meta.contains_key("deletionTimestamp");
    if !name.is_empty()
        && let Some(labels) = ensure_object(meta, "labels")
    {
        labels.insert("kubernetes.io/metadata.name".into(), name.into());
    }
    // Do not restore the finalizer of a terminating namespace.
    if !terminating
        && let Some(spec) = ensure_object(namespace, "spec")
        && spec.get("finalizers").and_then(Value::as_array).is_none_or(Vec::is_empty)
    {
        spec.insert("finalizers".into(), json!(["kubernetes"]));
    }
}

/// Sets the defaults of a Node: `allocatable` defaults to `capacity`.
pub(super) fn node(object: &mut Value) {
    let Some(node) = object.as_object_mut() else { return };
    ensure_object(node, "spec");
    let Some(status) = object_mut(node, "status") else { return };
    resources(status, "capacity");
    resources(status, "allocatable");
    if let Some(capacity) = status.get("capacity").filter(|c| c.is_object()).cloned() {
        fill(status, "allocatable", capacity);
    }
}

/// Gives each port of an EndpointSlice a protocol and a name, which may be empty.
pub(super) fn endpoint_slice(object: &mut Value) {
    let Some(slice) = object.as_object_mut() else { return };
    for port in each(slice, "ports") {
        fill(port, "name", "");
        fill(port, "protocol", "TCP");
    }
}
