//! The terms in which the schema describes a value.

use crate::load::syntax::short::Rewrite;

/// The keys of a record. Keys of one shape are written together, with spaces between them.
pub type Fields = &'static [(&'static str, Shape)];

/// The type of a value in long syntax, and the rules for it.
#[derive(Clone, Copy)]
pub struct Shape {
    /// The type.
    pub kind: Kind,
    /// The short syntax.
    pub short: Short,
    /// The meaning of a key without a value.
    pub null: Null,
    /// The meaning of a missing key.
    pub missing: Missing,
    /// The way in which a later file changes it.
    pub merge: Merge,
    /// Whether zero, false or empty differs from a missing key.
    pub keeps_zero: bool,
}

/// A type.
#[derive(Clone, Copy)]
pub enum Kind {
    /// A string.
    Text,
    /// Any scalar, as a string.
    Scalar,
    /// One of the words.
    Choice(&'static str),
    /// A boolean.
    Bool,
    /// An integer between two bounds.
    Int(i64, i64),
    /// A number.
    Float,
    /// A size, as a decimal string.
    Bytes,
    /// A duration, as a string.
    Duration,
    /// Permission bits, as an octal string.
    Mode,
    /// An integer, or a record.
    Limit(Fields),
    /// A list.
    List(&'static Shape),
    /// A mapping with any keys.
    Map(&'static Shape),
    /// A mapping from the names of services or resources.
    Named(&'static Shape),
    /// A mapping with known keys, and any that start with `x-`.
    Record(Fields),
    /// Anything.
    Any,
}

/// A short syntax.
#[derive(Clone, Copy)]
pub enum Short {
    /// There is none.
    None,
    /// A string stands for a list of it.
    Item,
    /// A string stands for a record with it under this key.
    Field(&'static str),
    /// A syntax of its own.
    Custom(Rewrite),
}

/// The meaning of a key without a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Null {
    /// It is an error, unless another file gives a value.
    Refused,
    /// It is as if the key were missing.
    Dropped,
    /// It stays.
    Kept,
    /// It is an empty string or record.
    Empty,
}

/// The meaning of a missing key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// Nothing.
    Allowed,
    /// It is an error.
    Refused,
    /// It has this string as its value.
    Text(&'static str),
    /// It is true.
    True,
    /// It is true, and the model has the key only if it is false.
    Implied,
}

/// The way in which a later file changes a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// Mappings are merged by key, a list gains the items that it lacks, and scalars are replaced.
    Deep,
    /// It is replaced, even by null.
    Replace,
    /// It is replaced if the two name different drivers.
    SameDriver,
    /// It is replaced, but an item inherits from the one with the same subnet.
    Subnets,
    /// Lists are joined, and an item replaces an earlier one with the same identity.
    Unique(Identity),
}

/// The part of a list item that makes it the same as another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// The whole string.
    Whole,
    /// The string up to its first `=`.
    Key,
    /// The `path`.
    Path,
    /// The `target`, which defaults to the `source` in this directory.
    Target(&'static str),
    /// The address, both ports and the protocol.
    Port,
}

impl Shape {
    /// Creates a shape with the usual rules.
    pub const fn of(kind: Kind) -> Self {
        let keeps_zero = matches!(kind, Kind::Record(_) | Kind::Limit(_) | Kind::Duration | Kind::Mode | Kind::Any);
        Self {
            kind,
            short: Short::None,
            null: Null::Refused,
            missing: Missing::Allowed,
            merge: Merge::Deep,
            keeps_zero,
        }
    }

    /// Sets the short syntax.
    pub const fn short(self, short: Short) -> Self {
        Self { short, ..self }
    }

    /// Sets a short syntax of its own.
    pub const fn custom(self, rewrite: Rewrite) -> Self {
        self.short(Short::Custom(rewrite))
    }

    /// Sets the meaning of null.
    pub const fn null(self, null: Null) -> Self {
        Self { null, ..self }
    }

    /// Sets the meaning of a missing key.
    pub const fn missing(self, missing: Missing) -> Self {
        Self { missing, ..self }
    }

    /// Makes a missing key an error.
    pub const fn required(self) -> Self {
        self.missing(Missing::Refused)
    }

    /// Sets the way of merging.
    pub const fn merge(self, merge: Merge) -> Self {
        Self { merge, ..self }
    }

    /// Makes the items of a list unique.
    pub const fn unique(self, identity: Identity) -> Self {
        self.merge(Merge::Unique(identity))
    }

    /// Keeps a value that is zero, false or empty.
    pub const fn kept(self) -> Self {
        Self { keeps_zero: true, ..self }
    }

    /// Returns the shape of the value under `key`, if such a key is allowed.
    pub fn child(&self, key: &str) -> Option<&'static Self> {
        const ANY: Shape = Shape::of(Kind::Any).null(Null::Kept);
        match self.kind {
            Kind::Map(shape) | Kind::Named(shape) | Kind::List(shape) => Some(shape),
            Kind::Record(_) | Kind::Limit(_) if key.starts_with("x-") => Some(&ANY),
            Kind::Record(fields) | Kind::Limit(fields) => {
                fields.iter().find(|(keys, _)| keys.contains(key) && keys.split(' ').any(|k| k == key)).map(|f| &f.1)
            }
            Kind::Any => Some(&ANY),
            _ => None,
        }
    }

    /// Describes the type for a message.
    pub fn describe(&self) -> String {
        let kind = match self.kind {
            Kind::Choice(words) => return format!("one of {}", words.replace(' ', ", ")),
            Kind::Int(0, i64::MAX) => "a whole number of 0 or more",
            Kind::Int(_, i64::MAX) => "a whole number",
            Kind::Int(low, high) => return format!("a whole number from {low} to {high}"),
            Kind::Text => "a string",
            Kind::Scalar => "a string or a number",
            Kind::Bool => "true or false",
            Kind::Float => "a number",
            Kind::Bytes => "a size such as 512m",
            Kind::Duration => "a duration such as 1m30s",
            Kind::Mode => "an octal mode such as 0440",
            Kind::Limit(_) => "a whole number, or `soft` and `hard`",
            Kind::List(_) => "a list",
            Kind::Map(_) | Kind::Named(_) if matches!(self.short, Short::Custom(_)) => "a mapping or a list",
            Kind::Map(_) | Kind::Named(_) | Kind::Record(_) | Kind::Any => "a mapping",
        };
        if matches!(self.short, Short::Item | Short::Field(_)) {
            format!("a string or {kind}")
        } else {
            kind.to_owned()
        }
    }
}
