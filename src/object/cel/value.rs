//! What an expression deals with: JSON as it lies there, and what is made of it.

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

/// A value.
#[derive(Clone, Debug)]
pub enum Val<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Int(i64),
    /// A whole number without a sign.
    Uint(u64),
    /// Another number.
    Double(f64),
    /// A text.
    Text(Text<'a>),
    /// Bytes.
    Bytes(Rc<[u8]>),
    /// A list.
    List(List<'a>),
    /// A map, or an object.
    Map(Map<'a>),
    /// A moment.
    Time(Timestamp),
    /// A duration, in nanoseconds.
    Span(i64),
    /// A value, or nothing.
    Optional(Option<Rc<Val<'a>>>),
    /// What sort of value another is.
    Type(&'static str),
    /// An amount of a resource.
    Quantity(Quantity),
    /// A URL.
    Url(Rc<Url>),
    /// An address.
    Address(IpAddr),
    /// A range of addresses.
    Network(IpNet),
}

/// A text.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    /// One that is somewhere.
    There(&'a str),
    /// One that was made.
    Made(Rc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::There(text) => text,
            Self::Made(text) => text,
        }
    }
}

/// A list.
#[derive(Clone, Debug)]
pub enum List<'a> {
    /// One that is somewhere, and what it holds by its schema.
    There(&'a [Value], Option<&'a Schema>),
    /// One that was made.
    Made(Rc<Vec<Val<'a>>>),
}

impl<'a> List<'a> {
    /// Returns how many elements there are.
    pub fn len(&self) -> usize {
        match self {
            Self::There(items, _) => items.len(),
            Self::Made(items) => items.len(),
        }
    }

    /// Returns an element.
    pub fn at(&self, index: usize) -> Option<Val<'a>> {
        match self {
            Self::There(items, schema) => {
                Some(Val::of(items.get(index)?, schema.and_then(|schema| schema.items.as_deref())))
            }
            Self::Made(items) => items.get(index).cloned(),
        }
    }

    /// Lists the elements.
    pub fn iter(&self) -> impl Iterator<Item = Val<'a>> {
        (0..self.len()).filter_map(|index| self.at(index))
    }

    /// Returns the elements if their order says nothing.
    fn unordered(&self) -> Option<&'a [Value]> {
        match self {
            Self::There(items, Some(schema)) if schema.list != ListType::Atomic => Some(items),
            _ => None,
        }
    }
}

/// A map, or an object.
#[derive(Clone, Debug)]
pub enum Map<'a> {
    /// One that is somewhere, and what it holds by its schema.
    There(&'a serde_json::Map<String, Value>, Option<&'a Schema>),
    /// One that was made.
    Made(Rc<Vec<(Val<'a>, Val<'a>)>>),
}

impl<'a> Map<'a> {
    /// Returns how many members there are.
    pub fn len(&self) -> usize {
        match self {
            Self::There(members, _) => members.len(),
            Self::Made(entries) => entries.len(),
        }
    }

    /// Returns what a key has.
    pub fn at(&self, key: &Val<'_>) -> Option<Val<'a>> {
        match (self, key) {
            (Self::There(..), Val::Text(name)) => self.member(name),
            (Self::There(..), _) => None,
            (Self::Made(entries), _) => entries.iter().find(|(k, _)| same(k, key)).map(|(_, value)| value.clone()),
        }
    }

    /// Returns what a field has.
    pub fn member(&self, name: &str) -> Option<Val<'a>> {
        match self {
            Self::There(members, schema) => {
                Some(Val::of(members.get(name)?, schema.and_then(|schema| schema.member(name))))
            }
            Self::Made(entries) => {
                let found = entries.iter().find(|(key, _)| matches!(key, Val::Text(key) if **key == *name));
                found.map(|(_, value)| value.clone())
            }
        }
    }

    /// Lists keys and values.
    pub fn entries(&self) -> Vec<(Val<'a>, Val<'a>)> {
        match self {
            Self::There(members, schema) => {
                let value = |name: &str, value| Val::of(value, schema.and_then(|schema| schema.member(name)));
                members.iter().map(|(k, v)| (Val::Text(Text::There(k)), value(k, v))).collect()
            }
            Self::Made(entries) => entries.to_vec(),
        }
    }
}

impl<'a> Val<'a> {
    /// Reads JSON as its schema has it.
    pub fn of(json: &'a Value, schema: Option<&'a Schema>) -> Self {
        let kind = schema.filter(|schema| !schema.int_or_string).and_then(|schema| schema.kind);
        match json {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(whole), _) if kind != Some(Type::Number) => Self::Int(whole),
                (None, Some(whole)) if kind != Some(Type::Number) => Self::Uint(whole),
                _ => Self::Double(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => {
                let format = schema.filter(|_| kind == Some(Type::String)).and_then(|s| s.rules.format.as_deref());
                format.and_then(|format| Self::formatted(format, text)).unwrap_or(Self::Text(Text::There(text)))
            }
            Value::Array(items) => Self::List(List::There(items, schema)),
            Value::Object(members) => Self::Map(Map::There(members, schema)),
        }
    }

    /// Texts of some forms are no texts in an expression.
    fn formatted(format: &str, text: &str) -> Option<Self> {
        match format {
            "byte" => STANDARD.decode(text).ok().map(|bytes| Self::Bytes(bytes.into())),
            "date-time" | "datetime" => text.parse().ok().map(Self::Time),
            "date" => format!("{text}T00:00:00Z").parse().ok().map(Self::Time),
            "duration" => time::span(text).map(Self::Span),
            _ => None,
        }
    }

    /// Makes a text.
    pub fn text(text: impl Into<Rc<str>>) -> Self {
        Self::Text(Text::Made(text.into()))
    }

    /// Makes a list.
    pub fn list(items: Vec<Self>) -> Self {
        Self::List(List::Made(Rc::new(items)))
    }

    /// Makes a map of keys that differ.
    pub fn map(entries: Vec<(Self, Self)>) -> Self {
        Self::Map(Map::Made(Rc::new(entries)))
    }

    /// Makes a value that may be nothing.
    pub fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Rc::new))
    }

    /// Returns what the sort of the value is called.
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
            Self::Span(_) => "google.protobuf.Duration",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Url(_) => "kubernetes.URL",
            Self::Address(_) => "net.IP",
            Self::Network(_) => "net.CIDR",
        }
    }

    /// Returns how much there is to look at, about: what comparing it costs.
    pub fn weight(&self) -> u64 {
        match self {
            Self::Text(text) => text.len() as u64 / 10,
            Self::Bytes(bytes) => bytes.len() as u64 / 10,
            Self::List(List::There(items, _)) => items.iter().map(weight).sum(),
            Self::List(List::Made(items)) => items.iter().map(|item| 1 + item.weight()).sum(),
            Self::Map(Map::There(members, _)) => members.values().map(weight).sum(),
            Self::Map(Map::Made(entries)) => entries.iter().map(|(k, v)| 1 + k.weight() + v.weight()).sum(),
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

/// Tells whether two values are equal. Those of different sorts are not, numbers apart.
pub fn same(a: &Val<'_>, b: &Val<'_>) -> bool {
    match (a, b) {
        (Val::Null, Val::Null) | (Val::Optional(None), Val::Optional(None)) => true,
        (Val::Optional(Some(a)), Val::Optional(Some(b))) => same(a, b),
        (Val::Type(a), Val::Type(b)) => a == b,
        (Val::Url(a), Val::Url(b)) => a == b,
        (Val::Address(a), Val::Address(b)) => a == b,
        (Val::Network(a), Val::Network(b)) => a == b,
        (Val::List(a), Val::List(b)) => same_lists(a, b),
        (Val::Map(a), Val::Map(b)) => {
            let equal = |(key, value): &(Val<'_>, Val<'_>)| b.at(key).is_some_and(|other| same(value, &other));
            a.len() == b.len() && a.entries().iter().all(equal)
        }
        _ => compare(a, b) == Some(Ordering::Equal),
    }
}

/// Sets and lists whose elements have keys are equal in any order.
fn same_lists(a: &List<'_>, b: &List<'_>) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.unordered(), b.unordered()) {
        (Some(a), Some(b)) => sorted(a) == sorted(b),
        _ => a.iter().zip(b.iter()).all(|(a, b)| same(&a, &b)),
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
        (Val::Span(a), Val::Span(b)) => a.cmp(b),
        (Val::Quantity(a), Val::Quantity(b)) => a.cmp(b),
        _ => return None,
    })
}

/// Returns a number as one that need not be whole.
#[allow(clippy::cast_precision_loss, reason = "so it is upstream")]
pub fn double(value: &Val<'_>) -> Option<f64> {
    match value {
        Val::Int(number) => Some(*number as f64),
        Val::Uint(number) => Some(*number as f64),
        Val::Double(number) => Some(*number),
        _ => None,
    }
}
