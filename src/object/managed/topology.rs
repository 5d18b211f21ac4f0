//! The schema as server-side apply sees it: whether a value is atomic or has parts that can be owned separately.

use serde_json::{Map, Value};

use skein_base::order::IntoMap as _;

use crate::Kind;
use crate::custom::{Schema, Type};
use crate::kinds::CUSTOM;
use crate::schema::{self, Field, ListType, Shape, Struct, Zero};

use super::element::Element;

/// The merge topology of a value in an object.
#[derive(Clone, Copy, Debug)]
pub enum Topology<'a> {
    /// A value owned as a whole: a scalar, or an atomic list or map.
    Leaf,
    /// An object with known fields.
    Struct(&'static Struct),
    /// A map, with the shape of its values.
    Map(&'static Shape),
    /// An associative list or set, with the shape of its items and its list type.
    List(&'static Shape, &'static ListType),
    /// The root of a custom object: built-in metadata, and the CRD's schema for the rest.
    Root(&'a Schema),
    /// An object or non-atomic list within a custom object.
    Custom(&'a Schema),
    /// A schemaless value, whose maps are treated as granular.
    Any,
}

static ATOMIC: ListType = ListType::Atomic;

impl<'a> Topology<'a> {
    /// Returns the topology of a whole object. `schema` is set for custom kinds.
    pub fn root(kind: &Kind, schema: Option<&'a Schema>) -> Self {
        schema.map_or_else(|| Self::Struct(schema::of(kind)), Self::Root)
    }

    fn of_schema(schema: &'a Schema) -> Self {
        match schema.kind {
            Some(Type::Object) if schema.atomic => Self::Leaf,
            Some(Type::Object) if schema.properties.is_empty() && schema.values.is_none() => Self::Any,
            Some(Type::Object) => Self::Custom(schema),
            Some(Type::Array) if schema.list != ListType::Atomic && schema.items.is_some() => Self::Custom(schema),
            None if schema.preserves_unknown => Self::Any,
            _ => Self::Leaf,
        }
    }

    fn of_field(field: &'static Field) -> Self {
        if field.is_atomic_map() { Self::Leaf } else { Self::of(&field.shape, &field.list) }
    }

    fn of(shape: &'static Shape, list: &'static ListType) -> Self {
        match (shape, list) {
            (Shape::Struct(id), _) if id.get().is_atomic() => Self::Leaf,
            (Shape::Struct(id), _) => Self::Struct(id.get()),
            (Shape::Map(inner), _) => Self::Map(inner),
            (Shape::List(_), ListType::Atomic) => Self::Leaf,
            (Shape::List(inner), list) => Self::List(inner, list),
            _ => Self::Leaf,
        }
    }

    /// Returns the topology of the child at `element`, if the schema defines it.
    pub fn step(self, element: &Element) -> Option<Self> {
        match (self, element) {
            (Self::List(inner, _), _) => Some(Self::of(inner, &ATOMIC)),
            (_, Element::Field(name)) => self.field(name),
            (Self::Custom(schema), _) => schema.items.as_deref().map(Self::of_schema),
            _ => None,
        }
    }

    /// Returns the topology of an object's field, if the schema defines it.
    pub fn field(self, name: &str) -> Option<Self> {
        match self {
            // The one field whose marker makes an atomic type granular.
            Self::Struct(shape) if name == "claimRef" => shape.field(name)?.shape.inner_struct().map(Self::Struct),
            Self::Struct(shape) => shape.field(name).map(Self::of_field),
            Self::Map(inner) => Some(Self::of(inner, &ATOMIC)),
            Self::Root(_) if schema::definition(CUSTOM)?.field(name).is_some() => {
                schema::definition(CUSTOM)?.field(name).map(Self::of_field)
            }
            Self::Root(schema) | Self::Custom(schema) => match schema.member(name) {
                Some(inner) => Some(Self::of_schema(inner)),
                None => schema.preserves_unknown.then_some(Self::Any),
            },
            Self::Any => Some(Self::Any),
            Self::Leaf | Self::List(..) => None,
        }
    }

    /// Like [`Self::step`], but treats an unknown child as a leaf.
    pub fn member(self, element: &Element) -> Self {
        self.step(element).unwrap_or(Self::Leaf)
    }

    /// Returns whether `element` is a field declared in the schema.
    pub fn declares(self, element: &Element) -> bool {
        match (self, element) {
            (Self::Struct(shape), Element::Field(name)) => shape.field(name).is_some(),
            (Self::Root(schema), Element::Field(name)) => name == "metadata" || schema.properties.contains_key(name),
            (Self::Custom(schema), Element::Field(name)) => schema.properties.contains_key(name),
            _ => false,
        }
    }

    /// Returns whether `value` has parts that can be owned separately.
    pub fn is_granular(self, value: &Value) -> bool {
        match self {
            Self::Leaf => false,
            Self::Struct(_) | Self::Map(_) | Self::Root(_) | Self::Any => value.is_object(),
            Self::List(..) => value.is_array(),
            Self::Custom(schema) if schema.kind == Some(Type::Array) => value.is_array(),
            Self::Custom(_) => value.is_object(),
        }
    }

    /// Returns the path element of each list item. An item without key fields is identified by its index.
    pub fn elements(self, items: &[Value]) -> Vec<Element> {
        let index = |at: usize| Element::Index(u64::try_from(at).expect("a list index fits in u64"));
        items.iter().enumerate().map(|(at, item)| self.element(item).unwrap_or_else(|_| index(at))).collect()
    }

    /// Returns the path element that identifies `item` in this list.
    ///
    /// # Errors
    /// The names of the key fields, if `item` has none of them.
    pub fn element(self, item: &Value) -> Result<Element, &'a [String]> {
        let keys: &'a [String] = match self {
            Self::List(_, ListType::Map(keys)) => keys,
            Self::Custom(Schema { list: ListType::Map(keys), .. }) => keys,
            _ => return Ok(Element::Value(item.to_string())),
        };
        let default = |name: &str| match self {
            Self::List(inner, _) => default_of(inner, name),
            Self::Custom(schema) => schema.items.as_ref()?.properties.get(name)?.default.clone(),
            _ => None,
        };
        let field = |name: &String| Some((name.clone(), item.get(name).cloned().or_else(|| default(name))?));
        let key: Map<String, Value> = keys.iter().filter_map(field).into_map();
        if key.is_empty() {
            return Err(keys);
        }
        Ok(Element::Key(Value::Object(key).to_string()))
    }
}

/// Returns the default that upstream's schema defines for a list key field. Without it, a port applied without its
/// protocol would not match the existing port.
fn default_of(item: &'static Shape, field: &str) -> Option<Value> {
    let item = item.inner_struct()?;
    let declared = item.field(field)?;
    match (item.short_name(), field, &declared.shape) {
        ("ContainerPort" | "ServicePort", "protocol", _) => Some("TCP".into()),
        ("LocalObjectReference", "name", _) => Some("".into()),
        (_, _, Shape::String) if declared.zero == Zero::Written => Some("".into()),
        (_, _, Shape::Int32) if declared.zero == Zero::Written => Some(0.into()),
        _ => None,
    }
}
