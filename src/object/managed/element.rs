//! Field path elements and their `fieldsV1` encoding.

use std::fmt;

use serde_json::Value;

/// One element of a field path, which selects an object field or a list item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// `f:NAME`: an object field.
    Field(String),
    /// `k:{...}`: the list item whose key fields have these values, as compact JSON sorted by name.
    Key(String),
    /// `v:VALUE`: the set item with this scalar value, as JSON.
    Value(String),
    /// `i:N`: the list item at this index, for items with no other identity.
    Index(u64),
}

/// A path from an object's root.
pub type Path = Vec<Element>;

impl Element {
    /// Parses a `fieldsV1` key.
    ///
    /// # Errors
    /// A message that quotes `text`, if it is not a valid path element.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bad = || format!("invalid field path element: {text:?}");
        let json = |json: &str| serde_json::from_str::<Value>(json).map_err(|_| bad());
        let (kind, rest) = text.split_once(':').ok_or_else(bad)?;
        match kind {
            "f" => Ok(Self::Field(rest.to_owned())),
            "k" => match json(rest)? {
                key @ Value::Object(_) => Ok(Self::Key(key.to_string())),
                _ => Err(bad()),
            },
            "v" => Ok(Self::Value(json(rest)?.to_string())),
            "i" => rest.parse().map(Self::Index).map_err(|_| bad()),
            _ => Err(bad()),
        }
    }

    /// Encodes the element as a `fieldsV1` key.
    pub fn text(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(key) => ["k:", key].concat(),
            Self::Value(value) => ["v:", value].concat(),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

/// Formats the element as in error messages: `.spec`, `[containerPort=80,protocol="TCP"]`, `[="a"]`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
            Self::Key(key) => {
                let members = serde_json::from_str::<serde_json::Map<String, Value>>(key).unwrap_or_default();
                let members: Vec<_> = members.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", members.join(","))
            }
        }
    }
}

/// Formats a path as in error messages: `.spec.containers[name="web"].image`.
pub fn show(path: &[Element]) -> String {
    path.iter().map(Element::to_string).collect()
}
