//! A YAML value that knows where it was written.

use std::collections::BTreeMap;

use serde_json::Value;

use skein_base::order::IntoMap as _;

use crate::diagnostic::{Error, Position};
use crate::project::Substituted;

/// The characters of a user's value that a message repeats.
const MAX_QUOTED_CHARS: usize = 120;

/// A value and its place.
#[derive(Clone, Debug)]
pub struct Node {
    /// The line of its key, or else its own.
    pub at: Position,
    /// Its effect on a value from an earlier file.
    pub tag: Tag,
    /// The value.
    pub data: Data,
    /// The variables in the string that it was made from.
    pub substituted: Option<Substituted>,
}

/// The effect of a value on the one that it is merged into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// The two are combined.
    Merge,
    /// `!override`: replaces it.
    Override,
    /// `!reset`: removes it.
    Reset,
}

/// The entries of a mapping.
pub type Entries = BTreeMap<String, Node>;

/// A value without its place.
#[derive(Clone, Debug)]
pub enum Data {
    /// No value.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A finite number.
    Float(f64),
    /// A string.
    Text(String),
    /// An unquoted date, in the form of RFC 3339.
    Time(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping.
    Map(Entries),
}

impl Node {
    /// Creates an untagged value.
    pub fn new(at: Position, data: Data) -> Self {
        Self { at, tag: Tag::Merge, data, substituted: None }
    }

    /// Creates another value at the same place, from the same variables.
    pub fn with(&self, data: Data) -> Self {
        Self { substituted: self.substituted.clone(), ..Self::new(self.at.clone(), data) }
    }

    /// Creates a string at the same place.
    pub fn with_text(&self, text: &str) -> Self {
        self.with(Data::Text(text.to_owned()))
    }

    /// Creates a mapping of the strings that are not empty, at the same place.
    pub fn with_fields(&self, fields: &[(&str, &str)]) -> Self {
        let mut map = self.with(Data::Map(Entries::new()));
        for (key, text) in fields.iter().filter(|(_, text)| !text.is_empty()) {
            map.set(key, self.with_text(text));
        }
        map
    }

    /// Creates an error at this place.
    pub fn error(&self, message: String) -> Error {
        Error::new(self.at.clone(), message)
    }

    /// Returns the value of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Data::Text(text) = &self.data { Some(text) } else { None }
    }

    /// Tells whether there is no value.
    pub fn is_null(&self) -> bool {
        matches!(self.data, Data::Null)
    }

    /// Returns an entry of a mapping.
    pub fn get(&self, key: &str) -> Option<&Self> {
        if let Data::Map(entries) = &self.data { entries.get(key) } else { None }
    }

    /// Returns an entry of a mapping for change.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        if let Data::Map(entries) = &mut self.data { entries.get_mut(key) } else { None }
    }

    /// Takes an entry out of a mapping.
    pub fn remove(&mut self, key: &str) -> Option<Self> {
        if let Data::Map(entries) = &mut self.data { entries.remove(key) } else { None }
    }

    /// Sets an entry of a mapping.
    pub fn set(&mut self, key: &str, value: Self) {
        if let Data::Map(entries) = &mut self.data {
            entries.insert(key.to_owned(), value);
        }
    }

    /// Returns the string under a key, or an empty one.
    pub fn field(&self, key: &str) -> &str {
        self.get(key).and_then(Self::as_str).unwrap_or_default()
    }

    /// Returns the items of a sequence, and none of anything else.
    pub fn items(&self) -> &[Self] {
        if let Data::List(items) = &self.data { items } else { &[] }
    }

    /// Returns the values in a sequence or a mapping.
    pub fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.data {
            Data::List(items) => items.iter_mut().collect(),
            Data::Map(entries) => entries.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Calls `visit` with the values at `path`, in which `*` stands for every child.
    pub fn each(&mut self, path: &[&str], visit: &mut dyn FnMut(&mut Self)) {
        match path {
            [] => visit(self),
            ["*", rest @ ..] => self.children_mut().into_iter().for_each(|child| child.each(rest, visit)),
            [key, rest @ ..] => self.get_mut(key).into_iter().for_each(|child| child.each(rest, visit)),
        }
    }

    /// Removes what is tagged `!reset`, and then all tags.
    pub fn settle(&mut self) {
        self.tag = Tag::Merge;
        if let Data::Map(entries) = &mut self.data {
            entries.retain(|_, value| value.tag != Tag::Reset);
        }
        self.children_mut().into_iter().for_each(Self::settle);
    }

    /// Returns a scalar as Go prints it, which is the text that Compose gives a container.
    pub fn scalar_text(&self) -> Option<String> {
        match &self.data {
            Data::Bool(value) => Some(value.to_string()),
            Data::Int(value) => Some(value.to_string()),
            Data::Float(value) => Some(float_text(*value)),
            Data::Text(text) => Some(text.clone()),
            Data::Time(time) => Some(time_text(time)),
            Data::Null | Data::List(_) | Data::Map(_) => None,
        }
    }

    /// Describes the value for a message.
    pub fn describe(&self) -> String {
        match &self.data {
            Data::Null => "empty".to_owned(),
            Data::List(_) => "a list".to_owned(),
            Data::Map(_) => "a mapping".to_owned(),
            Data::Text(text) => quoted(text),
            _ => self.scalar_text().unwrap_or_default(),
        }
    }

    /// Returns the value as JSON.
    pub fn to_json(&self) -> Value {
        match &self.data {
            Data::Null => Value::Null,
            Data::Bool(value) => Value::from(*value),
            Data::Int(value) => Value::from(*value),
            Data::Float(value) if (*value as i64) as f64 == *value => Value::from(*value as i64),
            Data::Float(value) => Value::from(*value),
            Data::Text(text) | Data::Time(text) => Value::from(text.as_str()),
            Data::List(items) => items.iter().map(Self::to_json).collect(),
            Data::Map(entries) => Value::Object(entries.iter().map(|(k, v)| (k.clone(), v.to_json())).into_map()),
        }
    }
}

/// Quotes a user's value for a message, and shortens a long one.
pub fn quoted(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Appends a key to a dotted path.
pub fn child_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn float_text(value: f64) -> String {
    let scientific = format!("{value:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => value.to_string(),
    }
}

fn time_text(time: &str) -> String {
    let time = time.replace('T', " ");
    if let Some(time) = time.strip_suffix('Z') {
        return format!("{time} +0000 UTC");
    }
    let (time, zone) = time.split_at(time.len().saturating_sub("+00:00".len()));
    let zone = zone.replace(':', "");
    format!("{time} {zone} {zone}")
}
