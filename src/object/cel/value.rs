//! CEL runtime values, which either borrow from the input JSON or own computed data.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::Rc;

use base64::Engine as _;
use ipnet::IpNet;
use jiff::Timestamp;
use semver::Version;
use serde_json::Value;

use crate::Quantity;
use crate::custom::{Schema, Type, parse_duration};
use crate::go_base64::STANDARD;
use crate::schema::ListType;

use super::authorizer::Authorizer;
use super::unordered;
use super::url::Url;

/// The weight at which measuring stops. It exceeds every budget.
const MAX_WEIGHT: u64 = 10_000_001;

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
    /// A semantic version.
    Semver(Rc<Version>),
    /// A named format.
    Format(&'static str),
    /// The authorizer, a check under construction, or its decision.
    Authorizer(Rc<Authorizer<'a>>),
    /// A policy variable that failed to evaluate. Selecting it raises this error.
    Failed(Rc<str>),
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
    /// The result of `+` on a list of type `set` or `map`, which keeps that type.
    Union(Rc<Vec<Val<'a>>>, &'a ListType),
}

impl<'a> List<'a> {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Borrowed(items, _) => items.len(),
            Self::Owned(items) | Self::Union(items, _) => items.len(),
        }
    }

    /// Returns the element at `index`.
    pub fn at(&self, index: usize) -> Option<Val<'a>> {
        match self {
            Self::Borrowed(items, schema) => {
                Some(Val::of(items.get(index)?, schema.and_then(|schema| schema.items.as_deref())))
            }
            Self::Owned(items) | Self::Union(items, _) => items.get(index).cloned(),
        }
    }

    /// Iterates over the elements.
    pub fn iter(&self) -> impl Iterator<Item = Val<'a>> {
        (0..self.len()).filter_map(|index| self.at(index))
    }

    /// Returns the list type if it is `set` or `map`, for which order is irrelevant.
    pub fn list_type(&self) -> Option<&'a ListType> {
        match *self {
            Self::Borrowed(_, Some(schema)) if schema.list != ListType::Atomic => Some(&schema.list),
            Self::Union(_, list_type) => Some(list_type),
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
    /// The result of an object initializer, with the name of its type.
    Initialized(Rc<Vec<(Val<'a>, Val<'a>)>>, &'a str),
}

impl<'a> Map<'a> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Borrowed(members, _) => members.len(),
            Self::Owned(entries) | Self::Initialized(entries, _) => entries.len(),
        }
    }

    /// Returns the value for `key`.
    pub fn at(&self, key: &Val<'_>) -> Option<Val<'a>> {
        match (self, key) {
            (Self::Borrowed(..), Val::Text(name)) => self.member(name),
            (Self::Borrowed(..), _) => None,
            (Self::Owned(entries) | Self::Initialized(entries, _), _) => {
                entries.iter().find(|(k, _)| values_equal(k, key)).map(|(_, value)| value.clone())
            }
        }
    }

    /// Returns the value of the field `name`.
    pub fn member(&self, name: &str) -> Option<Val<'a>> {
        match self {
            Self::Borrowed(members, schema) => {
                let value = members.get(name)?;
                // A null property counts as absent, unlike a null value in a map.
                let is_absent = value.is_null() && schema.is_some_and(|schema| schema.values.is_none());
                (!is_absent).then(|| Val::of(value, schema.and_then(|schema| schema.member(name))))
            }
            Self::Owned(entries) | Self::Initialized(entries, _) => {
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
            Self::Owned(entries) | Self::Initialized(entries, _) => entries.to_vec(),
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
            "duration" => parse_duration(text).map(Self::Duration),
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
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authorizer(_) => "kubernetes.authorization.Authorizer",
            Self::Failed(_) => "error",
        }
    }

    /// Returns the approximate size of the value, used as the cost of comparing it.
    pub fn weight(&self) -> u64 {
        let mut total = 0;
        self.add_weight(&mut total);
        total
    }

    /// Computed values share their parts, so a few steps can build one that would take years to walk.
    fn add_weight(&self, total: &mut u64) {
        let mut add = |part: &Self| {
            *total += 1;
            part.add_weight(total);
            *total < MAX_WEIGHT
        };
        match self {
            Self::List(List::Owned(items) | List::Union(items, _)) => _ = items.iter().all(add),
            Self::Map(Map::Owned(entries) | Map::Initialized(entries, _)) => {
                _ = entries.iter().all(|(key, value)| add(key) && add(value));
            }
            Self::Optional(Some(inner)) => inner.add_weight(total),
            Self::Text(text) => *total += text.len() as u64 / 10,
            Self::Bytes(bytes) => *total += bytes.len() as u64 / 10,
            Self::Semver(version) => *total += version.pre.len() as u64 / 10,
            Self::Url(url) => *total += (url.host.len() + url.path.len()) as u64 / 10 + url.query.len() as u64 / 2,
            Self::List(List::Borrowed(items, _)) => *total += items.iter().map(weight).sum::<u64>(),
            Self::Map(Map::Borrowed(members, _)) => *total += members.values().map(weight).sum::<u64>(),
            _ => {}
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
        (Val::Type(a), Val::Type(b)) | (Val::Format(a), Val::Format(b)) => a == b,
        (Val::Semver(a), Val::Semver(b)) => a.cmp_precedence(b).is_eq(),
        (Val::Url(a), Val::Url(b)) => a == b,
        (Val::Address(a), Val::Address(b)) => a == b,
        (Val::Network(a), Val::Network(b)) => a == b,
        (Val::List(a), Val::List(b)) => lists_equal(a, b),
        (Val::Map(a), Val::Map(b)) => maps_equal(a, b),
        _ => compare(a, b) == Some(Ordering::Equal),
    }
}

fn maps_equal(a: &Map<'_>, b: &Map<'_>) -> bool {
    let is_in_b = |(key, value): &(Val<'_>, Val<'_>)| match (value, key, b) {
        // A lookup would hide a null property.
        (Val::Null, Val::Text(name), Map::Borrowed(members, _)) => members.get(&**name).is_some_and(Value::is_null),
        _ => b.at(key).is_some_and(|other| values_equal(value, &other)),
    };
    a.len() == b.len() && a.entries().iter().all(is_in_b)
}

/// Compares two lists. Lists of type `set` or `map` are equal regardless of order.
fn lists_equal(a: &List<'_>, b: &List<'_>) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match a.list_type() {
        Some(list_type) => unordered::equal(list_type, a, b),
        None => a.iter().zip(b.iter()).all(|(a, b)| values_equal(&a, &b)),
    }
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
