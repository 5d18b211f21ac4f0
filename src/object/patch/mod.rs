//! Patching of objects: JSON patch, JSON merge patch and strategic merge patch.
//!
//! A patch is parsed with the same safeguards as a body (bounded depth, duplicate fields reported) and yields raw JSON.
//! [`super::decode::typed`] then checks that the result still conforms to its kind.

mod json;
mod merge;
mod order;
mod strategic;
#[cfg(test)]
mod tests;

use serde_json::Value;

use super::raw::{Raw, media_type};
use super::schema::Struct;

/// The format of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    /// RFC 6902: a list of operations.
    Json,
    /// RFC 7386: fields are set, null removes a field, and lists are replaced.
    Merge,
    /// Kubernetes' strategic merge patch: like a merge patch, but lists are merged according to the schema.
    Strategic,
}

impl PatchType {
    /// Returns the patch type for a `Content-Type`.
    pub fn of(content_type: &str) -> Option<Self> {
        match &*media_type(content_type) {
            "application/json-patch+json" => Some(Self::Json),
            "application/merge-patch+json" => Some(Self::Merge),
            "application/strategic-merge-patch+json" => Some(Self::Strategic),
            _ => None,
        }
    }
}

/// A patched object.
#[derive(Clone, Debug, PartialEq)]
pub struct Patched {
    /// The patched object, not yet checked against its schema.
    pub value: Value,
    /// Field validation errors in the patch itself, such as `duplicate field "spec.replicas"`.
    pub field_errors: Vec<String>,
    /// The `resourceVersion` that the patch sets, if any, which acts as a precondition.
    pub resource_version: Option<String>,
    /// The text that upstream quotes in errors: the patch itself for a strategic merge patch, otherwise the patched
    /// object.
    pub error_text: String,
}

/// An error from applying a patch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is not valid for its format.
    #[error("{0}")]
    Malformed(String),
    /// The patch does not apply to the object, for example because a path is missing.
    #[error("{0}")]
    Inapplicable(String),
    /// The value at this path is not the one that a `test` operation expects.
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    /// The patch has too many operations or would make the object too large.
    #[error("{0}")]
    TooLarge(String),
}

/// Applies `patch` to `current`, an object with the schema `shape`.
///
/// # Errors
/// [`PatchError`], with upstream's messages.
pub fn apply(
    current: &Value,
    patch: &[u8],
    patch_type: PatchType,
    shape: &'static Struct,
) -> Result<Patched, PatchError> {
    match patch_type {
        PatchType::Json => json::apply(current, patch),
        PatchType::Merge if patch.trim_ascii() == b"null" => Err(PatchError::Malformed("Invalid JSON Patch".into())),
        PatchType::Merge => {
            let raw = object(patch).map_err(|why| PatchError::Malformed(format!("error decoding patch: {why}")))?;
            let (field_errors, patch) = (raw.duplicates(), raw.into_value());
            let resource_version = resource_version_of(&patch);
            let value = merge::merge(current.clone(), patch);
            Ok(Patched { error_text: value.to_string(), value, field_errors, resource_version })
        }
        PatchType::Strategic => {
            let raw = object(patch).map_err(PatchError::Malformed)?;
            let (field_errors, patch) = (raw.duplicates(), raw.into_value());
            let (resource_version, error_text) = (resource_version_of(&patch), go_value(&patch));
            let value = strategic::apply(current.clone(), patch, shape)?;
            Ok(Patched { value, field_errors, resource_version, error_text })
        }
    }
}

/// Applies a JSON patch (RFC 6902) to an arbitrary value, with the same limits as for client patches.
///
/// # Errors
/// See [`apply`].
pub fn apply_json(current: &Value, patch: &[u8]) -> Result<Value, PatchError> {
    json::apply(current, patch).map(|patched| patched.value)
}

fn object(patch: &[u8]) -> Result<Raw, String> {
    match Raw::json(patch)? {
        raw @ Raw::Object(_) => Ok(raw),
        Raw::Null => Ok(Raw::Object(Vec::new())),
        other => {
            let found = json_type(&other.into_value());
            Err(format!("json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"))
        }
    }
}

/// Names the type of a value as Go's JSON decoder does.
fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn resource_version_of(patch: &Value) -> Option<String> {
    patch["metadata"]["resourceVersion"].as_str().map(str::to_owned)
}

/// Formats a value like Go's `%+v`, which is how upstream shows a strategic merge patch: `map[spec:map[replicas:3]]`.
fn go_value(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(s) => s.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(go_value).collect::<Vec<_>>().join(" ")),
        Value::Object(members) => {
            let members: Vec<_> = members.iter().map(|(name, v)| format!("{name}:{}", go_value(v))).collect();
            format!("map[{}]", members.join(" "))
        }
        other => other.to_string(),
    }
}
