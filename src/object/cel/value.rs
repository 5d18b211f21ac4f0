//! CEL runtime values, which either borrow from the input JSON or own computed data.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use jiff::Timestamp;
use serde_json::Value;

use crate::Quantity;
use crate::custom::{Schema, Type};
use crate::schema::ListType;

use super::time;
use super::url::Url;

/// A CEL value.
#[derive(Clone, Debug)]
pub enum Val<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A string.
    Text(Text<'a>),
    /// Bytes.
    Bytes(Rc<[u8]>),
    /// A list.
    List(List<'a>),
    /// A map, or an object.
    Map(Map<'a>),
    /// A timestamp.
    Time(Timestamp),
    /// A duration, in nanoseconds.
    Duration(i64),
    /// An optional value.
    Optional(Option<Rc<Val<'a>>>),
    /// A type, by name.
    Type(&'static str),
    /// A resource quantity.
    Quantity(Quantity),
    /// A URL.
    Url(Rc<Url>),
    /// An IP address.
    Address(IpAddr),
    /// A CIDR range.
    Network(IpNet),
}

/// A CEL string.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    /// A string borrowed from the input or the expression.
    Borrowed(&'a str),
    /// A computed string.
    Owned(Rc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Owned(text) => text,
        }
    }
}

/// A CEL list.
#[derive(Clone, Debug)]
pub enum List<'a> {
    /// A list borrowed from the input, with its schema.
    Borrowed(&'a [Value], Option<&'a Schema>),
    /// A computed list.
    Owned(Rc<Vec<Val<'a>>>),
}

impl<'a> List<'a> {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Borrowed(items, _) => items.len(),
            Self::Owned(items) => items.len(),
        }
    }

    /// Returns the element at `index`.
    pub fn at(&self, index: usize) -> Option<Val<'a>> {
        match self {
            Self::Borrowed(items, schema) => {
                Some(Val::of(items.get(index)?, schema.and_then(|schema| schema.items.as_deref())))
            }
            Self::Owned(items) => items.get(index).cloned(),
        }
    }

    /// Iterates over the elements.
    pub fn iter(&self) -> impl Iterator<Item = Val<'a>> {
        (0..self.len()).filter_map(|index| self.at(index))
    }

    /// Returns the elements if the list type is `set` or `map`, for which order is irrelevant.
    fn unordered(&self) -> Option<&'a [Value]> {
        match self {
            Self::Borrowed(items, Some(schema)) if schema.list != ListType::Atomic => Some(items),
            _ => None,
        }
    }
}

/// A CEL map or object.
#[derive(Clone, Debug)]
pub enum Map<'a> {
    /// An object borrowed from the input, with its schema.
    Borrowed(&'a serde_json::Map<String, Value>, Option<&'a Schema>),
    /// A computed map.
    Owned(Rc<Vec<(Val<'a>, Val<'a>)>>),
}

impl<'a> Map<'a> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Borrowed(members, _) => members.len(),
            Self::Owned(entries) => entries.len(),
        }
    }

    /// Returns the value for `key`.
    pub fn at(&self, key: &Val<'_>) -> Option<Val<'a>> {
        match (self, key) {
            (Self::Borrowed(..), Val::Text(name)) => self.member(name),
            (Self::Borrowed(..), _) => None,
            (Self::Owned(entries), _) => {
                entries.iter().find(|(k, _)| values_equal(k, key)).map(|(_, value)| value.clone())
            }
        }
    }

    /// Returns the value of the field `name`.
    pub fn member(&self, name: &str) -> Option<Val<'a>> {
        match self {
            Self::Borrowed(members, schema) => {
                Some(Val::of(members.get(name)?, schema.and_then(|schema| schema.member(name))))
            }
            Self::Owned(entries) => {
                let found = entries.iter().find(|(key, _)| matches!(key, Val::Text(key) if **key == *name));
                found.map(|(_, value)| value.clone())
            }
        }
    }

    /// Returns all keys and values.
    pub fn entries(&self) -> Vec<(Val<'a>, Val<'a>)> {
        match self {
            Self::Borrowed(members, schema) => {
                let value = |name: &str, value| Val::of(value, schema.and_then(|schema| schema.member(name)));
                members.iter().map(|(k, v)| (Val::Text(Text::Borrowed(k)), value(k, v))).collect()
            }
            Self::Owned(entries) => entries.to_vec(),
        }
    }
}

impl<'a> Val<'a> {
    /// Wraps a JSON value, using `schema` to choose its CEL type.
    pub fn of(json: &'a Value, schema: Option<&'a Schema>) -> Self {
        let kind = schema.filter(|schema| !schema.int_or_string).and_then(|schema| schema.kind);
        match json {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(integer), _) if kind != Some(Type::Number) => Self::Int(integer),
                (None, Some(integer)) if kind != Some(Type::Number) => Self::Uint(integer),
                _ => Self::Double(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => {
                let format = schema.filter(|_| kind == Some(Type::String)).and_then(|s| s.rules.format.as_deref());
                format.and_then(|format| Self::formatted(format, text)).unwrap_or(Self::Text(Text::Borrowed(text)))
            }
            Value::Array(items) => Self::List(List::Borrowed(items, schema)),
            Value::Object(members) => Self::Map(Map::Borrowed(members, schema)),
        }
    }

    /// Converts a string whose schema `format` maps to another CEL type: bytes, timestamp or duration.
    fn formatted(format: &str, text: &str) -> Option<Self> {
        match format {
            "byte" => STANDARD.decode(text).ok().map(|bytes| Self::Bytes(bytes.into())),
            "date-time" | "datetime" => text.parse().ok().map(Self::Time),
            "date" => format!("{text}T00:00:00Z").parse().ok().map(Self::Time),
            "duration" => time::parse_duration(text).map(Self::Duration),
            _ => None,
        }
    }

    /// Creates a string.
    pub fn text(text: impl Into<Rc<str>>) -> Self {
        Self::Text(Text::Owned(text.into()))
    }

    /// Creates a list.
    pub fn list(items: Vec<Self>) -> Self {
        Self::List(List::Owned(Rc::new(items)))
    }

    /// Creates a map. The keys must be distinct.
    pub fn map(entries: Vec<(Self, Self)>) -> Self {
        Self::Map(Map::Owned(Rc::new(entries)))
    }

    /// Creates an optional.
    pub fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Rc::new))
    }

    /// Returns the name of the value's CEL type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::Text(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Time(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Url(_) => "kubernetes.URL",
            Self::Address(_) => "net.IP",
            Self::Network(_) => "net.CIDR",
        }
    }

    /// Returns the approximate size of the value, used as the cost of comparing it.
    pub fn weight(&self) -> u64 {
        match self {
            Self::Text(text) => text.len() as u64 / 10,
            Self::Bytes(bytes) => bytes.len() as u64 / 10,
            Self::List(List::Borrowed(items, _)) => items.iter().map(weight).sum(),
            Self::List(List::Owned(items)) => items.iter().map(|item| 1 + item.weight()).sum(),
            Self::Map(Map::Borrowed(members, _)) => members.values().map(weight).sum(),
            Self::Map(Map::Owned(entries)) => entries.iter().map(|(k, v)| 1 + k.weight() + v.weight()).sum(),
            Self::Optional(Some(inner)) => inner.weight(),
            _ => 0,
        }
    }
}

fn weight(json: &Value) -> u64 {
    1 + match json {
        Value::String(text) => text.len() as u64 / 10,
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(members) => members.values().map(weight).sum(),
        _ => 0,
    }
}

/// Returns whether two values are equal. Values of different types are unequal, except for numbers.
pub fn values_equal(a: &Val<'_>, b: &Val<'_>) -> bool {
    match (a, b) {
        (Val::Null, Val::Null) | (Val::Optional(None), Val::Optional(None)) => true,
        (Val::Optional(Some(a)), Val::Optional(Some(b))) => values_equal(a, b),
        (Val::Type(a), Val::Type(b)) => a == b,
        (Val::Url(a), Val::Url(b)) => a == b,
        (Val::Address(a), Val::Address(b)) => a == b,
        (Val::Network(a), Val::Network(b)) => a == b,
        (Val::List(a), Val::List(b)) => lists_equal(a, b),
        (Val::Map(a), Val::Map(b)) => {
            let equal = |(key, value): &(Val<'_>, Val<'_>)| b.at(key).is_some_and(|other| values_equal(value, &other));
            a.len() == b.len() && a.entries().iter().all(equal)
        }
        _ => compare(a, b) == Some(Ordering::Equal),
    }
}

/// Compares two lists. Lists of type `set` or `map` are equal regardless of order.
fn lists_equal(a: &List<'_>, b: &List<'_>) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.unordered(), b.unordered()) {
        (Some(a), Some(b)) => sorted(a) == sorted(b),
        _ => a.iter().zip(b.iter()).all(|(a, b)| values_equal(&a, &b)),
    }
}

fn sorted(items: &[Value]) -> Vec<String> {
    let mut all: Vec<String> = items.iter().map(Value::to_string).collect();
    all.sort_unstable();
    all
}

/// Compares two values; `None` if they have no order.
pub fn compare(a: &Val<'_>, b: &Val<'_>) -> Option<Ordering> {
    Some(match (a, b) {
        (Val::Bool(a), Val::Bool(b)) => a.cmp(b),
        (Val::Int(a), Val::Int(b)) => a.cmp(b),
        (Val::Uint(a), Val::Uint(b)) => a.cmp(b),
        (Val::Int(a), Val::Uint(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Val::Uint(a), Val::Int(b)) => i128::from(*a).cmp(&i128::from(*b)),
        (Val::Int(_) | Val::Uint(_) | Val::Double(_), Val::Int(_) | Val::Uint(_) | Val::Double(_)) => {
            return double(a)?.partial_cmp(&double(b)?);
        }
        (Val::Text(a), Val::Text(b)) => (**a).cmp(&**b),
        (Val::Bytes(a), Val::Bytes(b)) => a.cmp(b),
        (Val::Time(a), Val::Time(b)) => a.cmp(b),
        (Val::Duration(a), Val::Duration(b)) => a.cmp(b),
        (Val::Quantity(a), Val::Quantity(b)) => a.cmp(b),
        _ => return None,
    })
}

/// Converts a numeric value to `f64`.
#[allow(clippy::cast_precision_loss, reason = "matches upstream")]
pub fn double(value: &Val<'_>) -> Option<f64> {
    match value {
        Val::Int(number) => Some(*number as f64),
        Val::Uint(number) => Some(*number as f64),
        Val::Double(number) => Some(*number),
        _ => None,
    }
}
