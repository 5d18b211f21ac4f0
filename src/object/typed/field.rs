//! The types that a field of a view can have.

use std::marker::PhantomData;

use serde_json::Value;

use skein_base::time::Wall;

use crate::schema::{self, Shape};

/// The JSON type that a field is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonType {
    /// Any type.
    Any,
    /// A string.
    String,
    /// A boolean.
    Bool,
    /// A number.
    Number,
    /// A list.
    List,
    /// An object.
    Object,
}

impl JsonType {
    fn has(self, json: &Value) -> bool {
        match self {
            Self::Any => !json.is_null(),
            Self::String => json.is_string(),
            Self::Bool => json.is_boolean(),
            Self::Number => json.is_number(),
            Self::List => json.is_array(),
            Self::Object => json.is_object(),
        }
    }

    fn fits(self, shape: &Shape) -> bool {
        self == Self::Any
            || self
                == match shape {
                    Shape::String | Shape::Bytes | Shape::Time | Shape::MicroTime | Shape::Quantity => Self::String,
                    Shape::Bool => Self::Bool,
                    Shape::Int32 | Shape::Int64 | Shape::Double => Self::Number,
                    Shape::List(_) => Self::List,
                    Shape::Struct(_) | Shape::Map(_) | Shape::Opaque => Self::Object,
                    Shape::IntOrString => Self::Any,
                }
    }
}

/// A value that is read from JSON. What is absent or has another type reads as empty, or as `None` in an `Option`.
pub trait FromJson<'a> {
    /// The JSON type that it is read from.
    const TYPE: JsonType;

    /// Reads the value.
    fn from_json(json: &'a Value) -> Self;
}

macro_rules! from_json {
    ($($type:ty, $json_type:ident, $read:expr;)*) => {$(
        impl<'a> FromJson<'a> for $type {
            const TYPE: JsonType = JsonType::$json_type;

            fn from_json(json: &'a Value) -> Self {
                let read: fn(&'a Value) -> Self = $read;
                read(json)
            }
        }
    )*};
}

from_json! {
    &'a Value, Any, |json| json;
    &'a str, String, |json| json.as_str().unwrap_or_default();
    bool, Bool, |json| *json == true;
    i64, Number, |json| json.as_i64().unwrap_or_default();
    u64, Number, |json| json.as_u64().unwrap_or_default();
    Option<Wall>, String, |json| Some(Wall(json.as_str()?.parse::<jiff::Timestamp>().ok()?.as_microsecond()));
}

impl<'a, T: FromJson<'a>> FromJson<'a> for Option<T> {
    const TYPE: JsonType = T::TYPE;

    fn from_json(json: &'a Value) -> Self {
        T::TYPE.has(json).then(|| T::from_json(json))
    }
}

/// An iterator over the items of a list.
#[derive(Debug)]
pub struct List<'a, T>(std::slice::Iter<'a, Value>, PhantomData<T>);

impl<'a, T> List<'a, T> {
    /// Returns whether no item is left.
    pub fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// Returns the JSON of the items that are left.
    pub fn json(&self) -> &'a [Value] {
        self.0.as_slice()
    }
}

impl<T> Clone for List<'_, T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<'a, T> FromJson<'a> for List<'a, T> {
    const TYPE: JsonType = JsonType::List;

    fn from_json(json: &'a Value) -> Self {
        Self(json.as_array().map_or(&[][..], Vec::as_slice).iter(), PhantomData)
    }
}

impl<'a, T: FromJson<'a>> Iterator for List<'a, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.0.next().map(T::from_json)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<'a, T: FromJson<'a>> DoubleEndedIterator for List<'a, T> {
    fn next_back(&mut self) -> Option<T> {
        self.0.next_back().map(T::from_json)
    }
}

impl<'a, T: FromJson<'a>> ExactSizeIterator for List<'a, T> {}

/// A map whose keys are data, not field names.
#[derive(Debug)]
pub struct Entries<'a, T>(&'a Value, PhantomData<T>);

/// A map of strings, such as labels or annotations.
pub type StringMap<'a> = Entries<'a, &'a str>;

impl<'a, T: FromJson<'a>> Entries<'a, T> {
    /// Returns the value at `key`, if there is one of the right type.
    pub fn get(self, key: &str) -> Option<T> {
        FromJson::from_json(&self.0[key])
    }

    /// Returns whether there is an entry at `key`, even if its value is null.
    pub fn contains(self, key: &str) -> bool {
        self.0.get(key).is_some()
    }

    /// Lists the entries in the order of their keys.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T)> + Clone + use<'a, T> {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), T::from_json(value)))
    }

    /// Lists the keys in their order.
    pub fn keys(self) -> impl Iterator<Item = &'a str> + Clone + use<'a, T> {
        self.0.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
    }

    /// Returns whether there is no entry.
    pub fn is_empty(self) -> bool {
        self.keys().next().is_none()
    }

    /// Returns the JSON behind the map, which is null if it is absent.
    pub fn json(self) -> &'a Value {
        self.0
    }
}

impl<T> Clone for Entries<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Entries<'_, T> {}

impl<'a, T> FromJson<'a> for Entries<'a, T> {
    const TYPE: JsonType = JsonType::Object;

    fn from_json(json: &'a Value) -> Self {
        Self(json, PhantomData)
    }
}

/// The test behind [`views!`](crate::views): each field must be in one of the definitions, with its type.
///
/// # Panics
/// If one is not, or a definition is unknown.
#[doc(hidden)]
pub fn check_against_schema(definitions: &[&str], fields: &[(&str, JsonType)]) {
    let find = |name: &&str| schema::definition(&format!("io.k8s.{name}")).unwrap_or_else(|| panic!("no type {name}"));
    let structs: Vec<_> = definitions.iter().map(find).collect();
    for (key, json_type) in fields.iter().filter(|_| !structs.is_empty()) {
        let is_there = structs.iter().filter_map(|it| it.field(key)).any(|field| json_type.fits(&field.shape));
        assert!(is_there, "{definitions:?} has no field {key} of the type {json_type:?}");
    }
}
