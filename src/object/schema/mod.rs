//! The upstream schema of built-in kinds: their fields, field types and list merge strategies.
//!
//! Everything that depends on an object's structure uses this module: strict decoding, strategic merge, the store's
//! documents and OpenAPI. `generate.py` compacts upstream's schema, and `go_types.py` adds what only the Go types say.
//! The in-memory form is built on first use, in about 10 ms, and takes about 0.4 MB.

mod load;

use std::sync::OnceLock;

use serde::Deserialize;

use super::Kind;

pub(crate) use load::decompress;
pub use load::{Text, references, text};

#[cfg(test)]
mod tests;

/// The Kubernetes version of the schema.
pub const VERSION: &str = "v1.37.0";

struct Schema {
    /// Sorted by name.
    structs: Box<[Struct]>,
}

/// A definition: an object with known fields.
#[derive(Debug)]
pub struct Struct {
    /// Full name, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub name: Box<str>,
    /// Sorted by name.
    fields: Box<[(Box<str>, Field)]>,
    /// Whether the struct is atomic wherever it is used.
    atomic_map: bool,
}

/// A field of a [`Struct`].
#[derive(Debug)]
pub struct Field {
    /// The field's type.
    pub shape: Shape,
    /// The `x-kubernetes-list-type`; atomic for fields that are not lists.
    pub list: ListType,
    /// Whether the field has `x-kubernetes-map-type: atomic`; see [`Field::is_atomic_map`].
    atomic_map: bool,
    /// Whether a strategic merge patch merges the list (`x-kubernetes-patch-strategy`).
    pub merge: bool,
    /// Whether a strategic merge patch replaces the map.
    pub replace: bool,
    /// The key that identifies elements in a strategic merge patch (`x-kubernetes-patch-merge-key`); `None` for scalar
    /// elements.
    pub merge_key: Option<Box<str>>,
    /// How Go's JSON encoder treats the field's zero value.
    pub zero: Zero,
}

/// The JSON form of a field's zero value, which follows from its Go type and tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Zero {
    /// A pointer, list or map with `omitempty`: absent if unset. An explicit `0`, `""` or `false` is kept.
    #[default]
    Absent,
    /// A scalar with `omitempty`: `0`, `""` and `false` mean the same as absence, and are not written.
    Omitted,
    /// A struct, or a value without `omitempty`: always written.
    Written,
    /// A pointer without `omitempty`: null if unset.
    Null,
}

/// The `x-kubernetes-list-type`, which defines the identity of list elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// The list is a single value. This is the default.
    #[default]
    Atomic,
    /// A set of unique scalars.
    Set,
    /// A list of objects that are unique by these key fields.
    Map(Box<[String]>),
}

/// The type of a value in an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A string.
    String,
    /// Bytes, in base64.
    Bytes,
    /// A boolean.
    Bool,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A floating-point number.
    Double,
    /// An RFC 3339 time, whole seconds.
    Time,
    /// An RFC 3339 time with microseconds.
    MicroTime,
    /// A quantity, such as `500m`.
    Quantity,
    /// A 32-bit integer or a string, such as a port or a percentage.
    IntOrString,
    /// Arbitrary JSON, which is not inspected.
    Opaque,
    /// An object with known fields.
    Struct(StructId),
    /// A list.
    List(Box<Shape>),
    /// A map with arbitrary keys.
    Map(Box<Shape>),
}

/// An indirect reference to a [`Struct`], which allows recursive types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StructId(usize);

fn schema() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(load::schema)
}

/// Finds a definition by its full name.
pub fn definition(name: &str) -> Option<&'static Struct> {
    let structs = &schema().structs;
    structs.binary_search_by(|s| (*s.name).cmp(name)).ok().map(|i| &structs[i])
}

/// Returns the definition of `kind`.
///
/// # Panics
/// If the schema lacks the kind's definition, which a test rules out.
pub fn of(kind: &Kind) -> &'static Struct {
    definition(kind.definition).expect("every kind's definition is in the schema; a test checks this")
}

/// Finds the field at `path`, such as `["spec", "template", "spec", "containers"]`. The path passes through lists and
/// maps without naming their indexes or keys. Returns `None` if there is no such field or the path ends at a map key.
pub fn field(kind: &Kind, path: &[&str]) -> Option<&'static Field> {
    let (last, before) = path.split_last()?;
    let mut inside = of(kind);
    for name in before {
        inside = inside.field(name)?.shape.inner_struct()?;
    }
    inside.field(last)
}

/// Returns the list type of the field at `path` (see [`field`]), or `None` if it is not a list.
pub fn list_type(kind: &Kind, path: &[&str]) -> Option<&'static ListType> {
    field(kind, path).filter(|f| matches!(f.shape, Shape::List(_))).map(|f| &f.list)
}

/// Returns the key fields of the list at `path` (see [`field`]), or `None` if it is not a list of type `map`.
pub fn list_map_keys(kind: &Kind, path: &[&str]) -> Option<&'static [String]> {
    match list_type(kind, path)? {
        ListType::Map(keys) => Some(keys),
        _ => None,
    }
}

impl Struct {
    /// Finds a field.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.named_field(name).map(|(_, field)| field)
    }

    /// Like [`Self::field`], but also returns the schema's own copy of the name.
    pub(crate) fn named_field(&self, name: &str) -> Option<(&str, &Field)> {
        let (name, field) = &self.fields[self.fields.binary_search_by(|(n, _)| (**n).cmp(name)).ok()?];
        Some((name, field))
    }

    /// Returns all fields and their names, sorted.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Field)> {
        self.fields.iter().map(|(name, field)| (&**name, field))
    }

    /// Returns whether the struct is atomic wherever it is used.
    pub fn is_atomic(&self) -> bool {
        self.atomic_map
    }

    /// Returns the last part of the name, such as `DeploymentSpec`.
    pub fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or(&self.name)
    }

    /// Returns the Go type name, such as `v1.DeploymentSpec`.
    pub fn go_name(&self) -> &str {
        let package = self.name.rmatch_indices('.').nth(1).map_or(0, |(at, _)| at + 1);
        &self.name[package..]
    }
}

impl Field {
    /// Returns whether the field is an atomic map or struct, such as a selector. Concurrent changes to it are not
    /// merged.
    pub fn is_atomic_map(&self) -> bool {
        match self.shape {
            Shape::Struct(id) => self.atomic_map || id.get().atomic_map,
            _ => self.atomic_map,
        }
    }
}

impl StructId {
    /// Returns the definition.
    pub fn get(self) -> &'static Struct {
        &schema().structs[self.0]
    }
}

impl Shape {
    /// Returns the struct that this shape is, or that its list or map elements are.
    pub fn inner_struct(&self) -> Option<&'static Struct> {
        match self {
            Self::Struct(id) => Some(id.get()),
            Self::List(inner) | Self::Map(inner) => inner.inner_struct(),
            _ => None,
        }
    }

    /// Returns the Go type, such as `[]v1.Container`, for upstream's error messages.
    pub fn go_type(&self) -> String {
        match self {
            Self::String => "string".into(),
            Self::Bytes => "[]uint8".into(),
            Self::Bool => "bool".into(),
            Self::Int32 => "int32".into(),
            Self::Int64 => "int64".into(),
            Self::Double => "float64".into(),
            Self::Time => "v1.Time".into(),
            Self::MicroTime => "v1.MicroTime".into(),
            Self::Quantity => "resource.Quantity".into(),
            Self::IntOrString => "intstr.IntOrString".into(),
            Self::Opaque => "interface {}".into(),
            Self::Struct(id) => id.get().go_name().into(),
            Self::List(inner) => format!("[]{}", inner.go_type()),
            // The only map that has a named Go type.
            Self::Map(inner) if **inner == Self::Quantity => "v1.ResourceList".into(),
            Self::Map(inner) => format!("map[string]{}", inner.go_type()),
        }
    }
}
