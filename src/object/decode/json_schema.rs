//! Decoding of the schemas in a CRD, whose unions have decoders of their own in Go.

use serde_json::{Map, Value};

use crate::raw::Raw;
use crate::schema::Struct;

use super::{Decoder, zeros};

/// The short name of the struct of a schema.
pub(super) const SCHEMA: &str = "JSONSchemaProps";
/// The short name of the struct of an entry in `spec.versions`.
pub(super) const VERSION: &str = "CustomResourceDefinitionVersion";

/// The lists and maps that the root of a schema may not have, even if empty, when the status is a subresource.
const NOT_WITH_STATUS: [&str; 7] =
    ["allOf", "anyOf", "oneOf", "enum", "patternProperties", "definitions", "x-kubernetes-list-map-keys"];

impl Decoder {
    /// Decodes the keyword `name` of a schema, whose struct is `shape`. Returns `None` if it counts as absent.
    pub(super) fn keyword(
        &mut self,
        name: &str,
        raw: Raw,
        shape: &'static Struct,
        before: Option<Value>,
    ) -> Result<Option<Value>, String> {
        let is_root = self.fields.iter().rev().nth(1).is_some_and(|parent| *parent == "openAPIV3Schema");
        let is_empty = matches!(&raw, Raw::List(items) if items.is_empty())
            || matches!(&raw, Raw::Object(members) if members.is_empty());
        match (name, raw) {
            (_, Raw::Null) => Ok(None),
            ("items" | "additionalItems" | "additionalProperties", raw @ Raw::Object(_)) => {
                self.inner_schema(raw, shape).map(Some)
            }
            ("items", raw @ Raw::List(_)) if !is_empty => Ok(Some(raw.into_value())),
            ("items", _) => Ok(None),
            ("additionalItems" | "additionalProperties", Raw::Bool(allows)) => Ok(Some(allows.into())),
            ("additionalItems" | "additionalProperties", _) => Err("boolean or JSON schema expected".into()),
            (_, raw) => {
                let Some(field) = shape.field(name) else { return Ok(None) };
                // Validation refuses these even if they are empty.
                if name == "dependencies" || is_root && NOT_WITH_STATUS.contains(&name) {
                    self.value(raw, &field.shape, before).map(Some)
                } else {
                    self.field(raw, field, name, before)
                }
            }
        }
    }

    /// Decodes the schema in a union. As upstream, its unknown fields are dropped without a report.
    fn inner_schema(&mut self, raw: Raw, shape: &'static Struct) -> Result<Value, String> {
        let reported = self.field_errors.len();
        let mut schema = Value::Object(self.structure(raw, shape, None)?);
        self.field_errors.truncate(reported);
        zeros::normalize(shape, &mut schema);
        Ok(schema)
    }
}

/// Removes the empty lists and maps at the root of the schema of a `version`, unless validation must refuse them.
pub(super) fn drop_allowed_empties(version: &mut Map<String, Value>) {
    if version.get("subresources").is_some_and(|subresources| subresources["status"].is_object()) {
        return;
    }
    let root = version.get_mut("schema").and_then(|schema| schema.get_mut("openAPIV3Schema"));
    let is_empty =
        |value: &Value| value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
    if let Some(root) = root.and_then(Value::as_object_mut) {
        root.retain(|name, value| !(NOT_WITH_STATUS.contains(&name.as_str()) && is_empty(value)));
    }
}
