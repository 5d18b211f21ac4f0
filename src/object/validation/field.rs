//! Field paths and validation errors (causes), in upstream's format.

use std::collections::BTreeSet;
use std::fmt::{self, Write};

use serde_json::Value;

use crate::Quantity;
use crate::schema::{Shape, Struct, Zero};

/// A validation error in one field of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The type of error.
    pub reason: CauseReason,
    /// Path of the field, such as `spec.containers[0].image`; empty for the whole object.
    pub field: String,
    /// Human-readable message, without the field path.
    pub message: String,
}

/// Formats as `spec.containers[0].image: Required value`.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.message)
    }
}

/// The type of a validation error: the `reason` of a cause in a Status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CauseReason {
    /// The value refers to something that does not exist.
    FieldValueNotFound,
    /// A required value is missing.
    FieldValueRequired,
    /// The value must be unique but is not.
    FieldValueDuplicate,
    /// The value is malformed.
    FieldValueInvalid,
    /// The value is not one of the allowed values.
    FieldValueNotSupported,
    /// The field may not be set or changed.
    FieldValueForbidden,
    /// The value has too many bytes.
    FieldValueTooLong,
    /// The value has too many items.
    FieldValueTooMany,
    /// The value does not have the type that the schema requires.
    FieldValueTypeInvalid,
    /// Validation itself failed.
    InternalError,
}

impl CauseReason {
    /// Returns the reason as spelled in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::FieldValueNotFound => "FieldValueNotFound",
            Self::FieldValueRequired => "FieldValueRequired",
            Self::FieldValueDuplicate => "FieldValueDuplicate",
            Self::FieldValueInvalid => "FieldValueInvalid",
            Self::FieldValueNotSupported => "FieldValueNotSupported",
            Self::FieldValueForbidden => "FieldValueForbidden",
            Self::FieldValueTooLong => "FieldValueTooLong",
            Self::FieldValueTooMany => "FieldValueTooMany",
            Self::FieldValueTypeInvalid => "FieldValueTypeInvalid",
            Self::InternalError => "InternalError",
        }
    }
}

/// A value in an object, together with its field path.
#[derive(Clone, Debug)]
pub(crate) struct Field<'a> {
    pub(super) value: &'a Value,
    pub(super) path: String,
}

impl<'a> Field<'a> {
    /// Returns the root of `object`.
    pub(super) fn root(object: &'a Value) -> Self {
        Self { value: object, path: String::new() }
    }

    /// Returns the child field `name`, which is null if absent.
    pub(super) fn child(&self, name: &str) -> Self {
        let path = if self.path.is_empty() { name.to_owned() } else { [&self.path, ".", name].concat() };
        Self { value: &self.value[name], path }
    }

    /// Returns the map entry `key`, with a path such as `limits[cpu]`.
    pub(super) fn key(&self, key: &str) -> Self {
        Self { value: &self.value[key], path: [&self.path, "[", key, "]"].concat() }
    }

    /// Returns the same value under another path, for errors that upstream reports on a different field.
    pub(super) fn named(&self, path: impl Into<String>) -> Self {
        Self { value: self.value, path: path.into() }
    }

    /// Iterates over the items of a list.
    pub(super) fn items(&self) -> impl Iterator<Item = Self> {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(i, value)| Self { value, path: format!("{}[{i}]", self.path) })
    }

    /// Iterates over the entries of a map.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'a str, Self)> {
        let entries = self.value.as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), Self { value, path: [&self.path, "[", key, "]"].concat() }))
    }

    /// Returns the number of items or entries.
    pub(super) fn len(&self) -> usize {
        match self.value {
            Value::Array(items) => items.len(),
            Value::Object(members) => members.len(),
            _ => 0,
        }
    }

    pub(super) fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// Returns the string, or `""` if absent. Upstream's types do not distinguish the two.
    pub(super) fn text(&self) -> &'a str {
        self.value.as_str().unwrap_or_default()
    }

    pub(super) fn number(&self) -> Option<i64> {
        self.value.as_i64()
    }

    /// Iterates over the strings of a list.
    pub(super) fn texts(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.value.as_array().into_iter().flatten().map(|item| item.as_str().unwrap_or_default())
    }

    /// Returns the quantity, if the value is one.
    pub(super) fn quantity(&self) -> Option<Quantity> {
        Quantity::of(self.value).ok()
    }

    pub(super) fn is_true(&self) -> bool {
        self.value == &Value::Bool(true)
    }

    /// Returns whether the child field `name` is present and not null.
    pub(super) fn has(&self, name: &str) -> bool {
        !self.value[name].is_null()
    }
}

/// Validation errors, in the order in which they were found.
#[derive(Debug, Default)]
pub(crate) struct Causes(pub(super) Vec<Cause>, Origin);

/// A syntax check from [`super::names`].
pub(crate) type NameRule = fn(&str) -> Vec<String>;

/// The source of the object that is validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// A client's request.
    #[default]
    Client,
    /// The store, or a stored template.
    Stored,
}

impl Causes {
    /// Returns an empty list that skips [strict](Self::strict) checks.
    pub(super) fn of_stored() -> Self {
        Self(Vec::new(), Origin::Stored)
    }

    /// Runs checks that released builds did not have. They apply only to clients: merge repair would strip what they
    /// reject from stored objects, and a stored workload could not create its pods.
    pub(super) fn strict(&mut self, check: impl FnOnce(&mut Self)) {
        if self.1 == Origin::Client {
            check(self);
        }
    }

    /// Returns whether the object is a stored one, whose errors must name the fields that released builds name: merge
    /// repair removes them.
    pub(super) fn is_stored(&self) -> bool {
        self.1 == Origin::Stored
    }

    /// Returns the errors without duplicates.
    pub(super) fn distinct(self) -> Vec<Cause> {
        let mut seen = BTreeSet::new();
        self.0.into_iter().filter(|cause| seen.insert(cause.to_string())).collect()
    }

    fn add(&mut self, reason: CauseReason, field: &Field<'_>, kind: &str, value: Option<&str>, detail: &str) {
        let mut message = kind.to_owned();
        for part in value.into_iter().chain(Some(detail).filter(|d| !d.is_empty())) {
            message.push_str(": ");
            message.push_str(part);
        }
        self.0.push(Cause { reason, field: field.path.clone(), message });
    }

    pub(super) fn required(&mut self, field: &Field<'_>, detail: &str) {
        self.add(CauseReason::FieldValueRequired, field, "Required value", None, detail);
    }

    pub(super) fn forbidden(&mut self, field: &Field<'_>, detail: &str) {
        self.add(CauseReason::FieldValueForbidden, field, "Forbidden", None, detail);
    }

    pub(super) fn invalid(&mut self, field: &Field<'_>, detail: &str) {
        self.invalid_as(field, &display_value(field.value), detail);
    }

    /// Like [`Causes::invalid`], with the preformatted `value` in the message.
    pub(super) fn invalid_as(&mut self, field: &Field<'_>, value: &str, detail: &str) {
        self.add(CauseReason::FieldValueInvalid, field, "Invalid value", Some(value), detail);
    }

    /// Adds an invalid-value error for each message returned by a check in `names`.
    pub(super) fn invalid_each(&mut self, field: &Field<'_>, errors: Vec<String>) {
        for error in errors {
            let value = if field.is_set() { display_value(field.value) } else { quoted("") };
            self.invalid_as(field, &value, &error);
        }
    }

    pub(super) fn duplicate(&mut self, field: &Field<'_>) {
        self.duplicate_as(field, &display_value(field.value), "");
    }

    /// Like [`Causes::duplicate`], with the preformatted `value` in the message.
    pub(super) fn duplicate_as(&mut self, field: &Field<'_>, value: &str, detail: &str) {
        self.add(CauseReason::FieldValueDuplicate, field, "Duplicate value", Some(value), detail);
    }

    pub(super) fn not_found(&mut self, field: &Field<'_>) {
        self.add(CauseReason::FieldValueNotFound, field, "Not found", Some(&quoted(field.text())), "");
    }

    pub(super) fn not_supported(&mut self, field: &Field<'_>, supported: &[&str]) {
        let value = if field.is_set() { display_value(field.value) } else { quoted("") };
        self.not_supported_as(field, &value, supported);
    }

    /// Like [`Causes::not_supported`], with the preformatted `value` in the message.
    pub(super) fn not_supported_as(&mut self, field: &Field<'_>, value: &str, supported: &[&str]) {
        let supported: Vec<_> = supported.iter().map(|s| quoted(s)).collect();
        let detail = format!("supported values: {}", supported.join(", "));
        self.add(CauseReason::FieldValueNotSupported, field, "Unsupported value", Some(value), &detail);
    }

    pub(super) fn too_long(&mut self, field: &Field<'_>, max: usize) {
        let detail = format!("may not be more than {max} bytes");
        self.add(CauseReason::FieldValueTooLong, field, "Too long", None, &detail);
    }

    pub(super) fn too_many(&mut self, field: &Field<'_>, max: usize) {
        let plural = if max == 1 { "" } else { "s" };
        let (count, detail) = (field.len().to_string(), format!("must have at most {max} item{plural}"));
        self.add(CauseReason::FieldValueTooMany, field, "Too many", Some(&count), &detail);
    }

    /// Checks that `field` is set to one of `supported`.
    pub(super) fn one_of(&mut self, field: &Field<'_>, supported: &[&str]) {
        if field.text().is_empty() && (!field.is_set() || field.value.is_string()) {
            self.required(field, "");
        } else if !supported.contains(&field.text()) {
            self.not_supported(field, supported);
        }
    }

    /// Checks that `field`, if it is set, is one of `supported`. For upstream's pointers, where `""` is a value.
    pub(super) fn supported(&mut self, field: &Field<'_>, supported: &[&str]) {
        if field.is_set() && !supported.contains(&field.text()) {
            self.not_supported(field, supported);
        }
    }

    /// Checks the text of `field` against `rule`, even if it is absent.
    pub(super) fn each(&mut self, field: &Field<'_>, rule: NameRule) {
        self.invalid_each(field, rule(field.text()));
    }

    /// Checks that `field` is not empty and satisfies `rule`.
    pub(super) fn named(&mut self, field: &Field<'_>, rule: NameRule) {
        if self.present(field) {
            self.each(field, rule);
        }
    }

    /// Checks `field` against `rule` unless it is empty.
    pub(super) fn optional(&mut self, field: &Field<'_>, rule: NameRule) {
        if !field.text().is_empty() {
            self.each(field, rule);
        }
    }

    /// Checks `field` against `rule` if it is set, even to `""`.
    pub(super) fn if_set(&mut self, field: &Field<'_>, rule: NameRule) {
        if field.is_set() {
            self.each(field, rule);
        }
    }

    /// Checks that the string `field` is not empty, and returns whether that is so.
    pub(super) fn present(&mut self, field: &Field<'_>) -> bool {
        if field.text().is_empty() {
            self.required(field, "");
        }
        !field.text().is_empty()
    }

    /// Adds an invalid-value error for a string, which shows as `""` if it is absent.
    pub(super) fn invalid_text(&mut self, field: &Field<'_>, detail: &str) {
        self.invalid_as(field, &quoted(field.text()), detail);
    }

    /// Adds an invalid-value error that leaves the value out.
    pub(super) fn invalid_unshown(&mut self, field: &Field<'_>, detail: &str) {
        self.add(CauseReason::FieldValueInvalid, field, "Invalid value", None, detail);
    }

    /// Adds an invalid-value error for a number, which shows as 0 if it is absent.
    pub(super) fn invalid_number(&mut self, field: &Field<'_>, detail: &str) {
        self.invalid_as(field, &field.number().unwrap_or_default().to_string(), detail);
    }

    /// Checks that `field` has at most `max` items, and returns whether that is so.
    pub(super) fn max_items(&mut self, field: &Field<'_>, max: usize) -> bool {
        if field.len() > max {
            self.too_many(field, max);
        }
        field.len() <= max
    }

    /// Checks that the string `field` has at most `max` bytes, and returns whether that is so.
    pub(super) fn max_bytes(&mut self, field: &Field<'_>, max: usize) -> bool {
        if field.text().len() > max {
            self.too_long(field, max);
        }
        field.text().len() <= max
    }

    /// Checks that `field` is not a negative number.
    pub(super) fn not_negative(&mut self, field: &Field<'_>) {
        if field.number().is_some_and(|n| n < 0) {
            self.invalid(field, "must be greater than or equal to 0");
        }
    }

    /// Checks that the field is unchanged.
    pub(super) fn immutable(&mut self, new: &Field<'_>, old: &Field<'_>) {
        if !same(new.value, old.value) {
            let shown = if !new.is_set() && old.value.is_string() { quoted("") } else { display_value(new.value) };
            self.invalid_as(new, &shown, "field is immutable");
        }
    }
}

/// Compares two values with upstream's semantic equality, in which empty equals absent.
pub(super) fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            x.iter().all(|(k, v)| same(v, y.get(k).unwrap_or(&Value::Null)))
                && y.iter().all(|(k, v)| x.contains_key(k) || same(&Value::Null, v))
                && STRING_MAPS.iter().all(|name| same_keys(&a[*name], &b[*name]))
        }
        (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(v, w)| same(v, w)),
        _ => a == b || (is_empty(a) && is_empty(b)),
    }
}

/// Returns whether two values of the field `name` of `parent` set the same optional fields. Upstream has pointers
/// there, so an empty value differs from none, which [`same`] cannot see.
pub(super) fn same_presence(parent: &Struct, name: &str, a: &Value, b: &Value) -> bool {
    let Some(field) = parent.field(name).filter(|_| !a.is_null() || !b.is_null()) else { return true };
    let inside = |a: &Value, b: &Value| {
        let inner = field.shape.inner_struct();
        inner.is_none_or(|inner| inner.fields().all(|(name, _)| same_presence(inner, name, &a[name], &b[name])))
    };
    match field.shape {
        Shape::List(_) => {
            a.as_array().into_iter().flatten().zip(b.as_array().into_iter().flatten()).all(|(a, b)| inside(a, b))
        }
        Shape::Map(_) | Shape::Bytes => true,
        _ => (matches!(field.zero, Zero::Omitted | Zero::Written) || a.is_null() == b.is_null()) && inside(a, b),
    }
}

/// The fields that are maps of strings, in which an entry with the value `""` differs from no entry.
const STRING_MAPS: [&str; 6] = ["annotations", "labels", "matchLabels", "nodeSelector", "options", "volumeAttributes"];

/// Returns whether two maps of strings have the same keys.
pub(super) fn same_keys(a: &Value, b: &Value) -> bool {
    let covers = |one: &Value, other: &Value| {
        other.as_object().into_iter().flatten().all(|(key, value)| !value.is_string() || one[key].is_string())
    };
    covers(a, b) && covers(b, a)
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
    }
}

/// Formats a value for an error message: strings quoted, anything else as JSON.
pub(crate) fn display_value(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        other => other.to_string(),
    }
}

/// Quotes a string like Go's `%q`.
pub fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            c if c.is_ascii_control() => write!(out, "\\x{:02x}", c as u32).expect("writing to a String cannot fail"),
            c if c.is_control() => write!(out, "\\u{:04x}", c as u32).expect("writing to a String cannot fail"),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cause_messages_match_upstream() {
        let object = json!({"spec": {"ports": [{"name": "http", "port": 80}]}, "kind": "A\"\n"});
        let root = Field::root(&object);
        let port = root.child("spec").child("ports").items().next().unwrap();
        let mut causes = Causes::default();
        causes.required(&port.child("protocol"), "");
        causes.required(&port.child("x"), "must be set");
        causes.duplicate(&port.child("name"));
        causes.invalid(&port.child("port"), "is odd");
        causes.not_supported(&root.child("kind"), &["B", "C"]);
        causes.forbidden(&root, "no");
        causes.too_long(&root.child("data"), 7);
        causes.not_found(&port.child("name"));
        let lines: Vec<_> = causes.0.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "spec.ports[0].protocol: Required value",
                "spec.ports[0].x: Required value: must be set",
                "spec.ports[0].name: Duplicate value: \"http\"",
                "spec.ports[0].port: Invalid value: 80: is odd",
                "kind: Unsupported value: \"A\\\"\\n\": supported values: \"B\", \"C\"",
                ": Forbidden: no",
                "data: Too long: may not be more than 7 bytes",
                "spec.ports[0].name: Not found: \"http\"",
            ]
        );
        assert_eq!(causes.0[2].reason.as_str(), "FieldValueDuplicate");
    }

    #[test]
    fn empty_equals_absent() {
        let table = [
            (json!({"a": []}), json!({}), true),
            (json!({"a": {"b": null}}), json!(null), true),
            (json!({"a": 0, "b": false, "c": ""}), json!({}), true),
            (json!({"a": [1]}), json!({"a": [1, 2]}), false),
            (json!({"a": 1}), json!({}), false),
            (json!({"labels": {"a": ""}}), json!({"labels": {}}), false),
            (json!({}), json!({"a": true}), false),
            (json!({"a": 1, "b": []}), json!({"a": 1}), true),
        ];
        for (a, b, equal) in table {
            assert_eq!(same(&a, &b), equal, "{a} {b}");
            assert_eq!(same(&b, &a), equal, "{b} {a}");
        }
    }
}
