//! Validation of custom objects against their CRD's OpenAPI schema, with upstream's messages and ratcheting: in an
//! update, a value that is unchanged may stay invalid.

use std::collections::BTreeMap;

use serde_json::{Map, Number, Value};

use skein_base::order::IntoMap as _;

use crate::schema::ListType;
use crate::validation::{Cause, CauseReason, display_value};

use super::schema::{Range, Schema, Type, ValueValidations};
use super::{embedded, formats};

/// Maximum number of errors reported for one object.
const MAX_ERRORS: usize = 100;
/// Maximum length of a path in an error, in bytes. Each value below a long map key would otherwise copy that key.
const MAX_PATH_BYTES: usize = 1_024;
/// The largest float that stands for exactly one integer.
const MAX_EXACT_FLOAT: f64 = 9_007_199_254_740_991.0;
/// The relative error below which a quotient counts as an integer.
const QUOTIENT_TOLERANCE: f64 = 1e-9;

/// Validates a new object.
pub fn validate(object: &Value, schema: &Schema) -> Vec<Cause> {
    validate_update(object, None, schema)
}

/// Validates `new`, which replaces `old` if there is one.
pub(super) fn validate_update(new: &Value, old: Option<&Value>, schema: &Schema) -> Vec<Cause> {
    let mut validator = Validator::default();
    validator.value(schema, "", new, old);
    // What an object already has must not block the removal of its finalizers.
    if old.is_some_and(|old| is_same_apart_from_metadata(new, old)) {
        validator.0.clear();
    }
    validator.extensions(schema, "", new, old);
    validator.0
}

/// Validates the status of `new`.
pub(super) fn validate_status(new: &Value, old: &Value, schema: &Schema) -> Vec<Cause> {
    let mut validator = Validator::default();
    if let (Some(status), Some(inner)) = (new.get("status"), schema.properties.get("status")) {
        // Upstream's messages name the field relative to the status.
        validator.value(inner, "", status, old.get("status"));
        for cause in &mut validator.0 {
            cause.field = if cause.field == "<nil>" { "status".into() } else { format!("status.{}", cause.field) };
        }
        validator.extensions(inner, "status", status, old.get("status"));
    }
    validator.0
}

/// Validates a standalone value, such as a default.
pub fn validate_value(value: &Value, schema: &Schema) -> Vec<Cause> {
    let mut validator = Validator::default();
    if schema.embedded {
        validator.0 = embedded::validate("", value);
    }
    validator.value(schema, "", value, None);
    validator.0
}

/// Returns whether two objects differ at most in their metadata.
pub(super) fn is_same_apart_from_metadata(new: &Value, old: &Value) -> bool {
    let [new, old] = [new, old].map(|o| o.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata"));
    new.eq(old)
}

/// Appends a field name to a path.
pub(super) fn child(path: &str, name: &str) -> String {
    if path.is_empty() { clipped(name).to_owned() } else { format!("{}.{}", clipped(path), clipped(name)) }
}

/// Appends a map key to a path.
pub(super) fn keyed(path: &str, key: &str) -> String {
    format!("{}[{}]", clipped(path), clipped(key))
}

fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_PATH_BYTES)]
}

/// Finds the old value of a list element. Only the elements of a list of type `map` have one.
pub(super) struct Correlator<'a> {
    list: &'a ListType,
    old: BTreeMap<String, &'a Value>,
}

impl<'a> Correlator<'a> {
    /// Indexes the elements of `old`, a list with this `schema`.
    pub(super) fn of(schema: &'a Schema, old: Option<&'a Value>) -> Self {
        let (list, is_keyed) = (&schema.list, matches!(schema.list, ListType::Map(_)));
        let items = old.and_then(Value::as_array).filter(|_| is_keyed).into_iter().flatten();
        Self { list, old: items.map(|item| (identity(list, item).to_string(), item)).into_map() }
    }

    /// Returns the old element that has the keys of `item`.
    pub(super) fn old(&self, item: &Value) -> Option<&'a Value> {
        if self.old.is_empty() { None } else { self.old.get(&identity(self.list, item).to_string()).copied() }
    }
}

/// Returns what distinguishes an element of a `set` or `map` list.
fn identity(list: &ListType, item: &Value) -> Value {
    let ListType::Map(keys) = list else { return item.clone() };
    keys.iter().filter_map(|key| Some((key.clone(), item.get(key)?.clone()))).into_map::<Map<_, _>>().into()
}

fn is_integer(float: f64) -> bool {
    float.fract() == 0.0 && float.abs() <= MAX_EXACT_FLOAT
}

/// Returns upstream's name for the type of `value`.
fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(n) if n.is_i64() || n.as_f64().is_some_and(is_integer) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Compares two values, with `1` equal to `1.0`.
fn is_equal(a: &Value, b: &Value) -> bool {
    a == b || (a.is_f64() != b.is_f64() && a.is_number() && a.as_f64() == b.as_f64())
}

#[derive(Default)]
struct Validator(Vec<Cause>);

impl Validator {
    fn add(&mut self, reason: CauseReason, path: &str, message: String) {
        let field = if path.is_empty() { "<nil>" } else { path };
        self.extend([Cause { reason, field: field.to_owned(), message }]);
    }

    fn extend(&mut self, causes: impl IntoIterator<Item = Cause>) {
        let room = MAX_ERRORS.saturating_sub(self.0.len());
        self.0.extend(causes.into_iter().take(room));
    }

    fn invalid(&mut self, path: &str, value: &str, why: &str) {
        self.add(CauseReason::FieldValueInvalid, path, format!("Invalid value: {value}: {path} in body {why}"));
    }

    /// Reports an error that, as upstream, has no field path.
    fn unplaced(&mut self, why: &str) {
        self.add(CauseReason::FieldValueInvalid, "", format!("Invalid value: \"\": {why}"));
    }

    fn mismatch(&mut self, path: &str, expected: &str, found: &str) {
        let found = display_value(&found.into());
        let message = format!("Invalid value: {found}: {path} in body must be of type {expected}: {found}");
        self.add(CauseReason::FieldValueTypeInvalid, path, message);
    }

    fn value(&mut self, schema: &Schema, path: &str, value: &Value, old: Option<&Value>) {
        let (before, rules) = (self.0.len(), &*schema.rules);
        self.kind(schema, path, value);
        if !value.is_null() {
            self.junctors(rules, path, value);
        }
        match value {
            Value::String(text) => self.text(schema, path, text),
            Value::Number(number) => self.number(schema, path, number),
            Value::Array(items) => self.items(schema, path, items, old),
            Value::Object(members) => self.members(schema, path, members, old),
            Value::Null | Value::Bool(_) => {}
        }
        if !(value.is_null() && schema.nullable) {
            self.enumeration(rules, path, value);
        }
        if self.0.len() > before && old == Some(value) {
            self.0.truncate(before);
        }
    }

    fn kind(&mut self, schema: &Schema, path: &str, value: &Value) {
        let found = type_name(value);
        let expected = match schema.kind {
            _ if value.is_null() && schema.nullable => return,
            _ if schema.int_or_string && matches!(found, "integer" | "string") => return,
            _ if schema.int_or_string => "integer,string",
            Some(Type::Number) if value.is_number() => return,
            Some(kind) if kind.name() != found => kind.name(),
            _ => return,
        };
        // Where the schema has a format, upstream compares that with the format of a Go value.
        match (formats::known(schema), value) {
            (Some(format), Value::Number(n)) => {
                self.mismatch(path, format, if n.is_i64() { "int64" } else { "float64" });
            }
            (Some(format), Value::Bool(_) | Value::Object(_)) => self.mismatch(path, format, ""),
            _ => self.mismatch(path, expected, found),
        }
    }

    fn enumeration(&mut self, rules: &ValueValidations, path: &str, value: &Value) {
        let Some(allowed) = rules.allowed.as_ref().filter(|all| !all.iter().any(|one| is_equal(one, value))) else {
            return;
        };
        if self.0.len() < MAX_ERRORS {
            let shown = |v: &Value| if v.is_string() { display_value(v) } else { display_value(&v.to_string().into()) };
            let allowed = allowed.iter().map(shown).collect::<Vec<_>>().join(", ");
            let message = format!("Unsupported value: {}: supported values: {allowed}", display_value(value));
            self.add(CauseReason::FieldValueNotSupported, path, message);
        }
    }

    fn text(&mut self, schema: &Schema, path: &str, text: &str) {
        let (rules, shown) = (&schema.rules, || display_value(&text.into()));
        let length = text.chars().count() as u64;
        if let Some(max) = rules.length.max.filter(|max| length > *max) {
            let unit = if max == 1 { "byte" } else { "bytes" };
            self.add(CauseReason::FieldValueTooLong, path, format!("Too long: may not be more than {max} {unit}"));
        } else if let Some(min) = rules.length.min.filter(|min| length < *min) {
            self.invalid(path, &shown(), &format!("should be at least {min} chars long"));
        } else if let Some(pattern) = rules.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
            self.invalid(path, &shown(), &format!("should match '{}'", pattern.text));
        }
        if let Some(format) = formats::known(schema).filter(|format| !formats::is_valid_string(format, text)) {
            self.mismatch(path, format, text);
        }
    }

    fn number(&mut self, schema: &Schema, path: &str, number: &Number) {
        let (rules, float) = (&schema.rules, number.as_f64().unwrap_or_default());
        if let Some(range) = formats::exceeded_range(schema, number) {
            self.unplaced(&format!("Checked value must be of type {range} in {path}"));
        }
        let mut invalid = |why: String| self.invalid(path, &number.to_string(), &why);
        if let Some(factor) = rules.multiple_of.filter(|factor| !is_multiple(float, *factor)) {
            invalid(format!("should be a multiple of {}", go_float(factor, number)));
        }
        for (bound, sign, word) in [(rules.minimum, -1.0, "greater"), (rules.maximum, 1.0, "less")] {
            let Some((bound, exclusive)) = bound else { continue };
            let excess = (float - bound) * sign;
            if excess > 0.0 || exclusive && excess >= 0.0 {
                let or_equal = if exclusive { "" } else { " or equal to" };
                invalid(format!("should be {word} than{or_equal} {}", go_float(bound, number)));
            }
        }
    }

    fn items(&mut self, schema: &Schema, path: &str, items: &[Value], old: Option<&Value>) {
        if let Some(inner) = schema.items.as_deref() {
            let before = Correlator::of(schema, old);
            for (at, item) in items.iter().enumerate() {
                self.value(inner, &format!("{path}[{at}]"), item, before.old(item));
            }
        }
        self.bounds(schema.rules.items, path, items.len(), "items");
    }

    fn members(&mut self, schema: &Schema, path: &str, members: &Map<String, Value>, old: Option<&Value>) {
        self.bounds(schema.rules.members, path, members.len(), "properties");
        for (name, value) in members {
            if schema.rules.closed && !schema.properties.contains_key(name) {
                let why = format!("{path}.{name} in body is a forbidden property");
                self.add(CauseReason::FieldValueInvalid, path, format!("Invalid value: {name:?}: {why}"));
            } else if let Some(inner) = schema.member(name) {
                self.value(inner, &child(path, name), value, old.and_then(|old| old.get(name)));
            }
        }
        for name in schema.required.iter().filter(|name| !members.contains_key(*name)) {
            self.add(CauseReason::FieldValueRequired, &child(path, name), "Required value".into());
        }
    }

    fn bounds(&mut self, range: Range, path: &str, count: usize, what: &str) {
        let count = count as u64;
        if let Some(min) = range.min.filter(|min| count < *min) {
            self.invalid(path, &count.to_string(), &format!("should have at least {min} {what}"));
        }
        if let Some(max) = range.max.filter(|max| count > *max) {
            let unit = if max == 1 { "item" } else { "items" };
            self.add(
                CauseReason::FieldValueTooMany,
                path,
                format!("Too many: {count}: must have at most {max} {unit}"),
            );
        }
    }

    fn junctors(&mut self, rules: &ValueValidations, path: &str, value: &Value) {
        let errors = |schema: &Schema| {
            let mut found = Self::default();
            found.value(schema, path, value, None);
            found.0
        };
        let [any, one, all] =
            [&rules.any_of, &rules.one_of, &rules.all_of].map(|s| s.iter().map(errors).collect::<Vec<_>>());
        let valid = |found: &[Vec<Cause>]| found.iter().filter(|errors| errors.is_empty()).count();
        let closest = |found: Vec<Vec<Cause>>| found.into_iter().min_by_key(Vec::len).unwrap_or_default();
        let mut fail = |why: &str, causes: Vec<Cause>| {
            self.unplaced(&format!("{path:?} must {why}"));
            self.extend(causes);
        };
        if !any.is_empty() && valid(&any) == 0 {
            fail("validate at least one schema (anyOf)", closest(any));
        }
        match valid(&one) {
            0 if !one.is_empty() => fail("validate one and only one schema (oneOf). Found none valid", closest(one)),
            0 | 1 => {}
            n => fail(&format!("validate one and only one schema (oneOf). Found {n} valid alternatives"), Vec::new()),
        }
        if valid(&all) < all.len() {
            let none = if valid(&all) == 0 { ". None validated" } else { "" };
            fail(&format!("validate all the schemas (allOf){none}"), all.concat());
        }
        if rules.not.as_deref().is_some_and(|not| errors(not).is_empty()) {
            fail("not validate the schema (not)", Vec::new());
        }
    }

    /// Checks the embedded resources, and that lists of type `set` and `map` have no duplicates. As upstream, an object
    /// that already has such errors is not checked.
    fn extensions(&mut self, schema: &Schema, path: &str, new: &Value, old: Option<&Value>) {
        let errors = |value: &Value| {
            let mut found = Self::default();
            found.walk_extensions(schema, path, value);
            found.0
        };
        let found = errors(new);
        if !found.is_empty() && old.is_none_or(|old| errors(old).is_empty()) {
            self.extend(found);
        }
    }

    fn walk_extensions(&mut self, schema: &Schema, path: &str, value: &Value) {
        if schema.embedded && value.is_object() {
            self.extend(embedded::validate(path, value));
        }
        let is_nested = |value: &Value| value.is_object() || value.is_array();
        for (name, value) in value.as_object().into_iter().flatten().filter(|(_, value)| is_nested(value)) {
            match (schema.properties.get(name), schema.values.as_deref()) {
                (Some(inner), _) => self.walk_extensions(inner, &child(path, name), value),
                (None, Some(inner)) => self.walk_extensions(inner, &keyed(path, name), value),
                (None, None) => {}
            }
        }
        let (Some(items), Some(inner)) = (value.as_array(), schema.items.as_deref()) else { return };
        if !matches!(schema.list, ListType::Atomic) {
            self.duplicates(&schema.list, path, items);
        }
        for (at, item) in items.iter().enumerate().filter(|(_, item)| is_nested(item)) {
            self.walk_extensions(inner, &format!("{path}[{at}]"), item);
        }
    }

    fn duplicates(&mut self, list: &ListType, path: &str, items: &[Value]) {
        let mut counts = BTreeMap::<String, usize>::new();
        for (at, item) in items.iter().enumerate() {
            let identity = identity(list, item);
            if *counts.entry(identity.to_string()).and_modify(|count| *count += 1).or_insert(1) == 2 {
                let message = format!("Duplicate value: {}", display_value(&identity));
                self.add(CauseReason::FieldValueDuplicate, &format!("{path}[{at}]"), message);
            }
        }
    }
}

fn is_multiple(number: f64, factor: f64) -> bool {
    let quotient = number / factor;
    let is_exact = is_integer(number) && is_integer(factor);
    if is_exact {
        number % factor == 0.0
    } else {
        (quotient - quotient.round()).abs() <= QUOTIENT_TOLERANCE * quotient.abs()
    }
}

/// Formats a bound as Go does: as an integer if the checked `number` is one, and otherwise with `%v`.
fn go_float(bound: f64, number: &Number) -> String {
    let scientific = format!("{bound:e}");
    let parts = scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)));
    match parts {
        Some((digits, exponent)) if !number.is_i64() && !(-4..21).contains(&exponent) => {
            format!("{digits}e{exponent:+03}")
        }
        _ => bound.to_string(),
    }
}
