//! Embedded resources (`x-kubernetes-embedded-resource`), whose type and metadata follow the rules of any object.

use serde_json::{Value, json};

use crate::Kind;
use crate::decode::{self, Target};
use crate::raw::Raw;
use crate::validation::{Cause, CauseReason, display_value, names};

use super::schema::Schema;
use super::validate::child;

/// Decodes the metadata of the resources embedded in `value`, and reports their unknown fields. `kind` is any custom
/// kind.
pub fn coerce(
    kind: &'static Kind,
    value: &mut Value,
    schema: &Schema,
    path: &str,
    field_errors: &mut Vec<String>,
) -> Result<(), String> {
    if !schema.has_embedded {
        return Ok(());
    }
    if let Some(metadata) = value.get_mut("metadata").filter(|_| schema.embedded && !path.is_empty()) {
        let given = Raw::from(json!({"metadata": metadata}));
        let (mut decoded, unknown) = decode::typed(&Target::of(kind), given)
            .map_err(|why| invalid(&child(path, "metadata"), metadata, &why).to_string())?;
        *metadata = decoded.get_mut("metadata").map_or_else(|| json!({}), Value::take);
        field_errors.extend(unknown.iter().map(|error| error.replacen('"', &format!("\"{path}."), 1)));
    }
    match (value, schema.items.as_deref()) {
        (Value::Object(members), _) => members.iter_mut().try_for_each(|(name, value)| match schema.member(name) {
            Some(inner) => coerce(kind, value, inner, &child(path, name), field_errors),
            None => Ok(()),
        }),
        (Value::Array(items), Some(inner)) => (items.iter_mut().enumerate())
            .try_for_each(|(at, item)| coerce(kind, item, inner, &format!("{path}[{at}]"), field_errors)),
        _ => Ok(()),
    }
}

fn invalid(path: &str, value: &Value, why: &str) -> Cause {
    let message = format!("Invalid value: {}: {why}", display_value(value));
    Cause { reason: CauseReason::FieldValueInvalid, field: path.to_owned(), message }
}

/// Validates the `apiVersion`, `kind` and `metadata` of an embedded resource.
pub fn validate(path: &str, resource: &Value) -> Vec<Cause> {
    let mut causes = Vec::new();
    for name in ["apiVersion", "kind"] {
        let field = child(path, name);
        let Some(value) = resource.get(name) else {
            causes.push(Cause { reason: CauseReason::FieldValueRequired, field, message: "Required value".into() });
            continue;
        };
        causes.extend(type_error(name, value).map(|why| invalid(&field, value, &why)));
    }
    causes.extend(metadata(&child(path, "metadata"), &resource["metadata"]));
    causes
}

fn type_error(name: &str, value: &Value) -> Option<String> {
    match value.as_str() {
        None => Some("must be a string".into()),
        Some("") => Some("must not be empty".into()),
        Some(text) if name == "apiVersion" => {
            (text.matches('/').count() > 1).then(|| format!("unexpected GroupVersion string: {text}"))
        }
        Some(text) => Some(names::dns1035_label(&text.to_lowercase()).join(","))
            .filter(|errors| !errors.is_empty())
            .map(|errors| format!("may have mixed case, but should otherwise match: {errors}")),
    }
}

/// Validates the names, labels, annotations and finalizers in `metadata`. All are optional.
pub fn metadata(path: &str, metadata: &Value) -> Vec<Cause> {
    let mut causes = Vec::new();
    let mut report = |field: &str, text: &str, errors: Vec<String>| {
        causes.extend(errors.iter().map(|why| invalid(&child(path, field), &text.into(), why)));
    };
    let given = |field: &str| metadata[field].as_str().filter(|text| !text.is_empty());
    if let Some(name) = given("name") {
        report("name", name, names::path_segment(name));
    }
    if let Some(namespace) = given("namespace") {
        report("namespace", namespace, names::dns_label(namespace));
    }
    for (key, value) in metadata["labels"].as_object().into_iter().flatten() {
        let value = value.as_str().unwrap_or_default();
        report("labels", key, names::qualified_name(key));
        report("labels", value, names::label_value(value));
    }
    for (key, _) in metadata["annotations"].as_object().into_iter().flatten() {
        report("annotations", key, names::qualified_name(&key.to_lowercase()));
    }
    for name in metadata["finalizers"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        report("finalizers", name, names::qualified_name(name));
    }
    causes
}
