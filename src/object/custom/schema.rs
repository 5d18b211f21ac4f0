//! The parsed structural schema (`openAPIV3Schema`) of a CRD.
//!
//! Parsing is lenient. CRDs are validated on write (see the `validation` module), and one that arrives by another route
//! must not cause a crash.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::go_regex;
use crate::schema::ListType;

use super::cel_rules::Rule;
use super::properties::Properties;

/// Maximum size of a compiled pattern that is not in Go's dialect, in bytes.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// Maximum schema depth, equal to the maximum object depth. Deeper levels accept any value.
const MAX_DEPTH: usize = 100;

/// The structural schema of a value.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    /// The type, `None` for any.
    pub kind: Option<Type>,
    /// Whether null is allowed.
    pub nullable: bool,
    /// Whether both integers and strings are allowed (`x-kubernetes-int-or-string`).
    pub int_or_string: bool,
    /// Whether unknown fields are kept (`x-kubernetes-preserve-unknown-fields`).
    pub preserves_unknown: bool,
    /// Whether the value is a resource with `apiVersion`, `kind` and `metadata` (`x-kubernetes-embedded-resource`).
    pub embedded: bool,
    /// The known fields of an object.
    pub properties: Properties,
    /// Schema of a map's values (`additionalProperties`).
    pub values: Option<Arc<Schema>>,
    /// Schema of a list's elements.
    pub items: Option<Arc<Schema>>,
    /// Names of the required fields.
    pub required: Vec<String>,
    /// The default value.
    pub default: Option<Value>,
    /// Size of `default` as JSON, in bytes.
    pub default_bytes: usize,
    /// The `x-kubernetes-list-type`, which defines the identity of list elements.
    pub list: ListType,
    /// Whether an object is owned as a whole in server-side apply (`x-kubernetes-map-type: atomic`).
    pub atomic: bool,
    /// OpenAPI value validations. Schemas with equal ones share them, so that each pattern is compiled once.
    pub rules: Arc<ValueValidations>,
    /// CEL rules (`x-kubernetes-validations`).
    pub validations: Vec<Rule>,
    /// Whether this schema or a nested one has CEL rules.
    pub has_cel_rules: bool,
    /// Whether this schema or a nested one is an embedded resource.
    pub has_embedded: bool,
}

/// A JSON type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// An object.
    Object,
    /// An array.
    Array,
    /// A string.
    String,
    /// An integer.
    Integer,
    /// A number.
    Number,
    /// A boolean.
    Boolean,
}

impl Type {
    /// Parses an OpenAPI type name.
    pub fn of(name: &str) -> Option<Self> {
        Some(match name {
            "object" => Self::Object,
            "array" => Self::Array,
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            _ => return None,
        })
    }

    /// Returns the OpenAPI type name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

/// OpenAPI value validations: the constraints on a value other than its type.
#[derive(Clone, Debug, Default)]
pub struct ValueValidations {
    /// The allowed values (`enum`).
    pub allowed: Option<Vec<Value>>,
    /// A named format, such as `date-time`.
    pub format: Option<String>,
    /// A regular expression that strings must match.
    pub pattern: Option<Pattern>,
    /// The minimum, and whether it is exclusive.
    pub minimum: Option<(f64, bool)>,
    /// The maximum, and whether it is exclusive.
    pub maximum: Option<(f64, bool)>,
    /// A factor that numbers must be a multiple of.
    pub multiple_of: Option<f64>,
    /// Bounds on the number of characters.
    pub length: Range,
    /// Bounds on the number of list elements.
    pub items: Range,
    /// Bounds on the number of object properties.
    pub members: Range,
    /// Whether unknown fields are an error (`additionalProperties: false`).
    pub closed: bool,
    /// Schemas that must all match.
    pub all_of: Vec<Schema>,
    /// Schemas of which at least one must match.
    pub any_of: Vec<Schema>,
    /// Schemas of which exactly one must match.
    pub one_of: Vec<Schema>,
    /// A schema that must not match.
    pub not: Option<Arc<Schema>>,
}

/// A regular expression. It is compiled on first use, because a CRD may have thousands.
#[derive(Clone, Debug)]
pub struct Pattern {
    /// Source text of the regular expression.
    pub text: String,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    /// Creates a pattern without compiling it.
    pub fn of(text: &str) -> Self {
        Self { text: text.to_owned(), compiled: OnceLock::new() }
    }

    /// Returns the compiled regular expression, or `None` if it is invalid. Released builds stored patterns in the
    /// `regex` crate's dialect, which stay in force.
    pub fn regex(&self) -> Option<&Regex> {
        let stored = || RegexBuilder::new(&self.text).size_limit(MAX_PATTERN_BYTES).build().ok();
        self.compiled.get_or_init(|| pattern(&self.text).ok().or_else(stored)).as_ref()
    }

    /// Returns whether `text` matches. A pattern that is too large to compile matches nothing.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }
}

/// Optional inclusive bounds on a count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// The minimum.
    pub min: Option<u64>,
    /// The maximum.
    pub max: Option<u64>,
}

/// Compiles a regular expression as written for Kubernetes.
///
/// # Errors
/// The compile error, if the pattern is invalid or too large.
pub fn pattern(text: &str) -> Result<Regex, String> {
    go_regex::compile(text)
}

/// The keywords from which [`ValueValidations`] are parsed, other than the logical junctors.
const VALIDATIONS: [&str; 14] = [
    "enum",
    "format",
    "pattern",
    "minimum",
    "exclusiveMinimum",
    "maximum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
];

/// Parses one schema, and shares its equal parts. Real CRDs repeat most of theirs, such as the fields of a container.
#[derive(Default)]
struct Parser {
    /// The value validations by their JSON.
    validations: BTreeMap<String, Arc<ValueValidations>>,
    /// The nested schemas by their [`identity`]. It keeps them alive, so no address in a key is used again.
    schemas: BTreeMap<String, Arc<Schema>>,
}

impl Parser {
    fn schema(&mut self, json: &Value, depth: usize) -> Schema {
        if depth > MAX_DEPTH || !json.is_object() {
            return Schema { preserves_unknown: true, nullable: true, ..Schema::default() };
        }
        let flag = |name: &str| json[name] == true;
        let properties = json["properties"].as_object().into_iter().flatten();
        let schema = Schema {
            kind: json["type"].as_str().and_then(Type::of),
            nullable: flag("nullable"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            preserves_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            properties: properties.map(|(name, inner)| (name.clone(), self.shared(inner, depth + 1))).collect(),
            values: self.nested(&json["additionalProperties"], depth),
            items: self.nested(&json["items"], depth),
            required: texts(&json["required"]),
            default: json.get("default").filter(|default| !default.is_null()).cloned(),
            default_bytes: json.get("default").map_or(0, |default| default.to_string().len()),
            list: list_type(json),
            atomic: json["x-kubernetes-map-type"] == "atomic",
            rules: self.shared_validations(json, depth),
            validations: json["x-kubernetes-validations"].as_array().into_iter().flatten().map(Rule::of).collect(),
            has_cel_rules: false,
            has_embedded: false,
        };
        let has_cel_rules = schema.children().chain(&schema.rules.all_of).any(|child| child.has_cel_rules);
        let has_embedded = schema.embedded || schema.children().any(|child| child.has_embedded);
        Schema { has_cel_rules: has_cel_rules || !schema.validations.is_empty(), has_embedded, ..schema }
    }

    fn nested(&mut self, json: &Value, depth: usize) -> Option<Arc<Schema>> {
        (!json.is_null()).then(|| self.shared(json, depth + 1))
    }

    fn shared(&mut self, json: &Value, depth: usize) -> Arc<Schema> {
        let schema = self.schema(json, depth);
        if depth > MAX_DEPTH {
            return Arc::new(schema);
        }
        Arc::clone(self.schemas.entry(identity(json, &schema)).or_insert_with(|| Arc::new(schema)))
    }

    fn shared_validations(&mut self, json: &Value, depth: usize) -> Arc<ValueValidations> {
        // The alternatives of `x-kubernetes-int-or-string` add nothing, and come with the most frequent pattern.
        let has_any_of =
            json.get("anyOf").is_some_and(|any| json["x-kubernetes-int-or-string"] != true || !is_int_or_string(any));
        if has_any_of
            || ["allOf", "oneOf", "not"].iter().any(|name| json.get(name).is_some())
            || json["additionalProperties"] == false
        {
            let mut all =
                |name: &str| json[name].as_array().into_iter().flatten().map(|s| self.schema(s, depth + 1)).collect();
            let (all_of, any_of, one_of) = (all("allOf"), all("anyOf"), all("oneOf"));
            let (not, closed) = (self.nested(&json["not"], depth), json["additionalProperties"] == false);
            return Arc::new(ValueValidations { all_of, any_of, one_of, not, closed, ..ValueValidations::of(json) });
        }
        let key = VALIDATIONS.map(|name| json.get(name).map(Value::to_string).unwrap_or_default()).join("\n");
        Arc::clone(self.validations.entry(key).or_insert_with(|| Arc::new(ValueValidations::of(json))))
    }
}

/// Returns a text that only equal schemas have in common. `schema` is parsed from `json`. Its shared parts are named by
/// their addresses, so the texts of all levels together are no longer than the JSON by more than a constant factor.
fn identity(json: &Value, schema: &Schema) -> String {
    const SKIPPED: [&str; 8] =
        ["description", "properties", "items", "additionalProperties", "allOf", "anyOf", "oneOf", "not"];
    let address = |inner: &Option<Arc<Schema>>| inner.as_ref().map(Arc::as_ptr);
    let mut text =
        format!("{} {:p} {:?} {:?}", json.is_object(), schema.rules, address(&schema.items), address(&schema.values));
    for (name, inner) in schema.properties.iter() {
        let _ = write!(text, " {name:?}@{inner:p}");
    }
    for (name, value) in json.as_object().into_iter().flatten().filter(|(name, _)| !SKIPPED.contains(&name.as_str())) {
        let _ = write!(text, " {name:?}={value}");
    }
    text
}

fn is_int_or_string(any_of: &Value) -> bool {
    *any_of == serde_json::json!([{"type": "integer"}, {"type": "string"}])
}

fn list_type(json: &Value) -> ListType {
    match json["x-kubernetes-list-type"].as_str() {
        Some("set") => ListType::Set,
        Some("map") => ListType::Map(texts(&json["x-kubernetes-list-map-keys"]).into()),
        _ => ListType::Atomic,
    }
}

impl ValueValidations {
    /// Parses the keywords in [`VALIDATIONS`].
    fn of(json: &Value) -> Self {
        let range = |min: &str, max: &str| Range { min: json[min].as_u64(), max: json[max].as_u64() };
        Self {
            allowed: json["enum"].as_array().filter(|allowed| !allowed.is_empty()).cloned(),
            format: json["format"].as_str().map(str::to_owned),
            pattern: json["pattern"].as_str().map(Pattern::of),
            minimum: json["minimum"].as_f64().map(|n| (n, json["exclusiveMinimum"] == true)),
            maximum: json["maximum"].as_f64().map(|n| (n, json["exclusiveMaximum"] == true)),
            multiple_of: json["multipleOf"].as_f64().filter(|n| *n > 0.0),
            length: range("minLength", "maxLength"),
            items: range("minItems", "maxItems"),
            members: range("minProperties", "maxProperties"),
            ..Self::default()
        }
    }
}

impl Schema {
    /// Parses an `openAPIV3Schema`.
    pub fn of(json: &Value) -> Self {
        Parser::default().schema(json, 0)
    }

    fn children(&self) -> impl Iterator<Item = &Self> {
        self.properties.values().chain(self.values.as_deref()).chain(self.items.as_deref())
    }

    /// Returns the schema of the field `name`, from `properties` or else `additionalProperties`.
    pub fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.values.as_deref())
    }
}

fn texts(json: &Value) -> Vec<String> {
    json.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
}
