//! Static types of CEL values, as far as schemas and literals give them, and the overloads that they rule out.

use std::collections::BTreeSet;

use crate::custom::{Schema, Type};
use crate::schema::{Shape, Struct};

use super::expr::Op;

/// The static type of a CEL value.
#[derive(Clone, Copy, Debug)]
pub enum StaticType<'s> {
    /// Not inferred.
    Any,
    /// Declared as `dyn`. Upstream refuses it where an expression must have a certain type.
    Dyn,
    /// A resource with this schema, plus `apiVersion`, `kind` and `metadata`.
    Object(&'s Schema),
    /// A value with this schema.
    Of(&'s Schema),
    /// A value of this type.
    Is(Type),
    /// A structure of a built-in kind.
    Struct(&'static Struct),
    /// A list or map in a built-in kind.
    Collection(&'static Shape),
    /// An object with these fields, whose types are not inferred.
    Record(&'s BTreeSet<String>),
    /// `null_type`, or the type `Object` or `JSONPatch` of mutations.
    Named(&'static str),
}

impl StaticType<'_> {
    /// Returns the type of a field of a built-in kind.
    pub(super) fn of_shape(shape: &'static Shape) -> Self {
        match shape {
            Shape::String => Self::Is(Type::String),
            Shape::Bool => Self::Is(Type::Boolean),
            Shape::Int32 | Shape::Int64 => Self::Is(Type::Integer),
            Shape::Double => Self::Is(Type::Number),
            Shape::Struct(id) => Self::Struct(id.get()),
            Shape::List(_) | Shape::Map(_) => Self::Collection(shape),
            _ => Self::Any,
        }
    }

    /// Returns the JSON type of the value, if it is known.
    pub(super) fn kind(self) -> Option<Type> {
        match self {
            Self::Any | Self::Dyn | Self::Named(_) => None,
            Self::Collection(Shape::List(_)) => Some(Type::Array),
            Self::Object(_) | Self::Struct(_) | Self::Record(_) | Self::Collection(_) => Some(Type::Object),
            Self::Of(schema) if schema.int_or_string => None,
            Self::Of(schema) => schema.kind,
            Self::Is(kind) => Some(kind),
        }
    }

    /// Returns the CEL name of the type without its parameters, if it is known.
    pub(super) fn name(self) -> Option<&'static str> {
        let format = if let Self::Of(schema) = self { schema.rules.format.as_deref() } else { None };
        Some(match (self.kind()?, format) {
            (Type::String, Some("byte")) => "bytes",
            (Type::String, Some("duration")) => "duration",
            (Type::String, Some("date" | "date-time" | "datetime")) => "timestamp",
            (Type::String, _) => "string",
            (Type::Boolean, _) => "bool",
            (Type::Integer, _) => "int",
            (Type::Number, _) => "double",
            (Type::Array, _) => "list",
            (Type::Object, _) => "map",
        })
    }

    /// Returns the element type of a list or the value type of a map.
    pub(super) fn element(self) -> Self {
        match self {
            Self::Of(schema) => schema.items.as_deref().or(schema.values.as_deref()).map_or(Self::Any, Self::Of),
            Self::Collection(Shape::List(inner) | Shape::Map(inner)) => Self::of_shape(inner),
            _ => Self::Any,
        }
    }
}

/// Returns upstream's message if `op` is not defined for the two types.
pub fn operator_error(op: Op, left: StaticType<'_>, right: StaticType<'_>) -> Option<String> {
    let (a, b) = (left.name()?, right.name()?);
    let is_number = |name| matches!(name, "int" | "double");
    let is_time = |name| matches!(name, "timestamp" | "duration");
    let is_ordered = a == b && !matches!(a, "list" | "map") || is_number(a) && is_number(b);
    let (symbol, is_defined) = match op {
        Op::Equal => ("_==_", a == b),
        Op::NotEqual => ("_!=_", a == b),
        Op::Less => ("_<_", is_ordered),
        Op::LessOrEqual => ("_<=_", is_ordered),
        Op::Greater => ("_>_", is_ordered),
        Op::GreaterOrEqual => ("_>=_", is_ordered),
        Op::Add => ("_+_", a == b && !matches!(a, "bool" | "map") || is_time(a) && is_time(b)),
        Op::Subtract => ("_-_", a == b && is_number(a) || is_time(a) && is_time(b)),
        Op::Multiply => ("_*_", a == b && is_number(a)),
        Op::Divide => ("_/_", a == b && is_number(a)),
        Op::Modulo => ("_%_", a == b && a == "int"),
        Op::In => ("@in", matches!(b, "list" | "map")),
    };
    (!is_defined).then(|| format!("found no matching overload for '{symbol}' applied to '({a}, {b})'"))
}

/// Returns whether the function `name` may take `operands`, of which a method's receiver is the first.
pub fn accepts(name: &str, operands: &[StaticType<'_>]) -> bool {
    let first = operands.first().and_then(|first| first.name());
    match name {
        "contains" | "endsWith" | "find" | "isCIDR" | "isIP" | "isQuantity" | "isURL" | "lowerAscii" | "matches"
        | "quantity" | "startsWith" | "trim" | "upperAscii" | "url" => {
            operands.iter().all(|operand| operand.name().is_none_or(|name| name == "string"))
        }
        "charAt" | "findAll" | "format" | "replace" | "split" | "substring" => first.is_none_or(|n| n == "string"),
        "distinct" | "flatten" | "isSorted" | "join" | "max" | "min" | "slice" | "sort" | "sum" => {
            first.is_none_or(|name| name == "list")
        }
        "size" => first.is_none_or(|name| matches!(name, "string" | "bytes" | "list" | "map")),
        _ => true,
    }
}

/// Returns the result type of the function `name`.
pub fn result_of<'s>(name: &str) -> StaticType<'s> {
    StaticType::Is(match name {
        "allowed" | "bool" | "contains" | "endsWith" | "hasValue" | "includes" | "matches" | "startsWith" => {
            Type::Boolean
        }
        _ if name.starts_with("is") => Type::Boolean,
        "compareTo" | "indexOf" | "int" | "lastIndexOf" | "size" => Type::Integer,
        "charAt" | "find" | "format" | "join" | "lowerAscii" | "replace" | "string" | "substring" | "trim"
        | "upperAscii" => Type::String,
        "double" => Type::Number,
        _ => return StaticType::Any,
    })
}
