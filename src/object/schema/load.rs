//! Loads the embedded schema, `kubernetes.json.gz`, which `generate.py` writes.
//!
//! Decompressed, it is 1 MB of text, mostly descriptions. The text is not kept in memory: the compact form omits the
//! descriptions, and callers that need them decompress it again.

use std::collections::BTreeMap;
use std::io::Read;

use flate2::read::GzDecoder;
use serde::Deserialize;

use skein_base::order::IntoMap as _;

use crate::kinds::CUSTOM;

use super::{Field, ListType, Schema, Shape, Struct, StructId, Zero};

static PACKED: &[u8] = include_bytes!("kubernetes.json.gz");
static PACKED_ZEROS: &[u8] = include_bytes!("zeros.json.gz");

const REFERENCE: &str = "#/components/schemas/";

/// The whole schema as OpenAPI v3 text.
pub struct Text(String);

/// Decompresses the schema text (1 MB, about 5 ms).
pub fn text() -> Text {
    Text(decompress(PACKED))
}

/// Decompresses an embedded table.
pub(crate) fn decompress(packed: &[u8]) -> String {
    let mut text = String::new();
    GzDecoder::new(packed).read_to_string(&mut text).expect("the committed tables are gzipped text");
    text
}

impl Text {
    /// Returns each definition's JSON by name. `generate.py` writes one per line: `"name":{...},`.
    pub fn definitions(&self) -> BTreeMap<&str, &str> {
        let lines = self.0.lines().filter_map(|line| line.strip_prefix('"')?.split_once("\":"));
        lines.map(|(name, json)| (name, json.trim_end_matches(','))).into_map()
    }
}

/// Returns the names of the definitions that the JSON text `definition` references.
///
/// A text search is exact: inside a JSON string the quotes would be escaped, and a property named `$ref` does not have
/// a string value.
pub fn references(definition: &str) -> impl Iterator<Item = &str> {
    const MARK: &str = r##""$ref":"#/components/schemas/"##;
    definition.split(MARK).skip(1).filter_map(|rest| rest.split('"').next())
}

/// An OpenAPI schema object, reduced to the fields that are needed.
#[derive(Deserialize)]
struct Definition {
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    format: String,
    #[serde(default)]
    properties: BTreeMap<String, Definition>,
    items: Option<Box<Definition>>,
    #[serde(rename = "additionalProperties")]
    values: Option<Box<Definition>>,
    #[serde(default, rename = "allOf")]
    all_of: Vec<Reference>,
    #[serde(default, rename = "x-kubernetes-list-type")]
    list_type: String,
    #[serde(default, rename = "x-kubernetes-list-map-keys")]
    list_map_keys: Vec<String>,
    #[serde(default, rename = "x-kubernetes-map-type")]
    map_type: String,
    #[serde(default, rename = "x-kubernetes-patch-strategy")]
    patch_strategy: String,
    #[serde(rename = "x-kubernetes-patch-merge-key")]
    patch_merge_key: Option<String>,
}

#[derive(Deserialize)]
struct Reference {
    #[serde(rename = "$ref")]
    to: String,
}

/// The schema common to objects of all kinds.
const ANY_OBJECT: &str = r##"{"type": "object", "properties": {"apiVersion": {"type": "string"}, "kind": {"type": "string"},
    "metadata": {"allOf": [{"$ref": "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"}]}}}"##;

/// Builds the compact form.
pub(super) fn schema() -> Schema {
    let text = text();
    let mut definitions: BTreeMap<String, Definition> =
        serde_json::from_str(&text.0).expect("the committed schema is valid; a test reads it");
    definitions
        .insert(CUSTOM.to_owned(), serde_json::from_str(ANY_OBJECT).expect("ANY_OBJECT is valid; a test reads it"));
    let names: Vec<&String> = definitions.keys().collect();
    let zeros: BTreeMap<String, Zeros> =
        serde_json::from_str(&decompress(PACKED_ZEROS)).expect("the committed table is valid; a test reads it");
    let structs = definitions.iter().map(|(name, d)| structure(name, d, zeros.get(name), &names)).collect();
    Schema { structs }
}

/// The fields of a struct that are not [`Zero::Absent`].
type Zeros = BTreeMap<String, Zero>;

fn structure(name: &str, definition: &Definition, zeros: Option<&Zeros>, names: &[&String]) -> Struct {
    let field = |(name, d): (&String, &Definition)| {
        let zero = zeros.and_then(|zeros| zeros.get(name)).copied().unwrap_or_default();
        (name.as_str().into(), field(d, zero, names))
    };
    // Sorted by the `BTreeMap`, as the binary search in `Struct::field` requires.
    let fields = definition.properties.iter().map(field).collect();
    Struct { name: name.into(), fields, atomic_map: definition.map_type == "atomic" }
}

fn field(d: &Definition, zero: Zero, names: &[&String]) -> Field {
    let list = match d.list_type.as_str() {
        "set" => ListType::Set,
        "map" => ListType::Map(d.list_map_keys.iter().cloned().collect()),
        _ => ListType::Atomic,
    };
    let strategy = |word| d.patch_strategy.split(',').any(|s| s == word);
    Field {
        shape: shape(d, names),
        list,
        atomic_map: d.map_type == "atomic",
        merge: strategy("merge"),
        replace: strategy("replace"),
        merge_key: d.patch_merge_key.as_deref().map(Into::into),
        zero,
    }
}

fn shape(d: &Definition, names: &[&String]) -> Shape {
    if let Some(reference) = d.all_of.first() {
        let name = reference.to.trim_start_matches(REFERENCE);
        let id = names.binary_search_by(|n| n.as_str().cmp(name)).expect("references resolve; a test reads all");
        return named_shape(name).unwrap_or(Shape::Struct(StructId(id)));
    }
    let inner = |d: &Option<Box<Definition>>| d.as_ref().map_or(Shape::Opaque, |d| shape(d, names));
    match (d.kind.as_str(), d.format.as_str()) {
        ("string", "byte") => Shape::Bytes,
        ("string", _) => Shape::String,
        ("boolean", _) => Shape::Bool,
        ("integer", "int32") => Shape::Int32,
        ("integer", _) => Shape::Int64,
        ("number", _) => Shape::Double,
        ("array", _) => Shape::List(Box::new(inner(&d.items))),
        ("object", _) if d.values.is_some() => Shape::Map(Box::new(inner(&d.values))),
        _ => Shape::Opaque,
    }
}

/// Returns the shape of a definition that has a special JSON form which the schema does not describe.
fn named_shape(name: &str) -> Option<Shape> {
    match name.rsplit('.').next()? {
        "Quantity" => Some(Shape::Quantity),
        "IntOrString" => Some(Shape::IntOrString),
        "Time" => Some(Shape::Time),
        "MicroTime" => Some(Shape::MicroTime),
        "FieldsV1" | "RawExtension" | "Patch" | "JSON" => Some(Shape::Opaque),
        "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrStringArray" => Some(Shape::Opaque),
        _ => None,
    }
}
