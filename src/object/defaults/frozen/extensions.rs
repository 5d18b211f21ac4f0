//! Frozen defaults of kinds that extend the API.

use serde_json::{Value, json};

use crate::custom::CLEANUP;

use super::fill::{ensure_object, fill, fill_text, object_mut, text_of};

/// Sets the defaults of a CRD: derived names, the `None` conversion strategy, and the finalizer that deletes its
/// objects first.
pub(super) fn custom_resource_definition(object: &mut Value) {
    let Some(crd) = object.as_object_mut() else { return };
    if let Some(spec) = object_mut(crd, "spec") {
        fill(spec, "conversion", json!({"strategy": "None"}));
        let service = spec.get_mut("conversion").and_then(|c| c.pointer_mut("/webhook/clientConfig/service"));
        if let Some(service) = service.and_then(Value::as_object_mut) {
            fill(service, "port", 443);
        }
        if let Some(names) = object_mut(spec, "names") {
            let kind = text_of(names, "kind").to_owned();
            if !kind.is_empty() {
                fill_text(names, "singular", &kind.to_lowercase());
                fill_text(names, "listKind", &format!("{kind}List"));
            }
        }
    }
    let Some(meta) = ensure_object(crd, "metadata") else { return };
    // Do not restore the finalizer of a terminating CRD.
    if !meta.contains_key("deletionTimestamp") {
        fill(meta, "finalizers", json!([]));
        if let Some(finalizers) = meta.get_mut("finalizers").and_then(Value::as_array_mut)
            && !finalizers.iter().any(|f| f == CLEANUP)
        {
            finalizers.push(CLEANUP.into());
        }
    }
}
