//! The parsed structural schema (`openAPIV3Schema`) of a CRD.
//!
//! Parsing is lenient. CRDs are validated on write (see the `validation` module), and one that arrives by another route
//! must not cause a crash.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::schema::ListType;

use super::cel_rules::Rule;

/// Maximum size of a compiled pattern, in bytes.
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
    pub properties: BTreeMap<String, Schema>,
    /// Schema of a map's values (`additionalProperties`).
    pub values: Option<Box<Schema>>,
    /// Schema of a list's elements.
    pub items: Option<Box<Schema>>,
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
    /// OpenAPI value validations.
    pub rules: ValueValidations,
    /// CEL rules (`x-kubernetes-validations`).
    pub validations: Vec<Rule>,
    /// Whether this schema or a nested one has CEL rules.
    pub has_cel_rules: bool,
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
    /// Schemas that must all match.
    pub all_of: Vec<Schema>,
    /// Schemas of which at least one must match.
    pub any_of: Vec<Schema>,
    /// Schemas of which exactly one must match.
    pub one_of: Vec<Schema>,
    /// A schema that must not match.
    pub not: Option<Box<Schema>>,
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

    /// Returns the compiled regular expression, or `None` if it is invalid.
    pub fn regex(&self) -> Option<&Regex> {
        self.compiled.get_or_init(|| pattern(&self.text).ok()).as_ref()
    }

    /// Returns whether `text` matches. An invalid pattern, which validation prevents, matches everything.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex().is_none_or(|regex| regex.is_match(text))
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
    RegexBuilder::new(text).size_limit(MAX_PATTERN_BYTES).build().map_err(|e| e.to_string())
}

impl Schema {
    /// Parses an `openAPIV3Schema`.
    pub fn of(json: &Value) -> Self {
        Self::at(json, 0)
    }

    fn at(json: &Value, depth: usize) -> Self {
        if depth > MAX_DEPTH || !json.is_object() {
            return Self { preserves_unknown: true, ..Self::default() };
        }
        let inner = |json: &Value| Self::at(json, depth + 1);
        let boxed = |json: &Value| Some(Box::new(inner(json)));
        let all = |json: &Value| json.as_array().into_iter().flatten().map(inner).collect::<Vec<_>>();
        let flag = |name: &str| json[name] == true;
        let mut schema = Self {
            kind: json["type"].as_str().and_then(Type::of),
            nullable: flag("nullable"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            preserves_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            properties: json["properties"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(k, v)| (k.clone(), inner(v)))
                .collect(),
            values: match &json["additionalProperties"] {
                Value::Null | Value::Bool(false) => None,
                schema => boxed(schema),
            },
            items: if json["items"].is_null() { None } else { boxed(&json["items"]) },
            required: texts(&json["required"]),
            default: json.get("default").cloned(),
            default_bytes: json.get("default").map_or(0, |default| default.to_string().len()),
            list: match json["x-kubernetes-list-type"].as_str() {
                Some("set") => ListType::Set,
                Some("map") => ListType::Map(texts(&json["x-kubernetes-list-map-keys"]).into()),
                _ => ListType::Atomic,
            },
            atomic: json["x-kubernetes-map-type"] == "atomic",
            rules: ValueValidations {
                allowed: json["enum"].as_array().cloned(),
                format: json["format"].as_str().map(str::to_owned),
                pattern: json["pattern"].as_str().map(Pattern::of),
                minimum: json["minimum"].as_f64().map(|n| (n, flag("exclusiveMinimum"))),
                maximum: json["maximum"].as_f64().map(|n| (n, flag("exclusiveMaximum"))),
                multiple_of: json["multipleOf"].as_f64().filter(|n| *n > 0.0),
                length: Range { min: json["minLength"].as_u64(), max: json["maxLength"].as_u64() },
                items: Range { min: json["minItems"].as_u64(), max: json["maxItems"].as_u64() },
                members: Range { min: json["minProperties"].as_u64(), max: json["maxProperties"].as_u64() },
                all_of: all(&json["allOf"]),
                any_of: all(&json["anyOf"]),
                one_of: all(&json["oneOf"]),
                not: if json["not"].is_null() { None } else { boxed(&json["not"]) },
            },
            validations: json["x-kubernetes-validations"].as_array().into_iter().flatten().map(Rule::of).collect(),
            has_cel_rules: false,
        };
        let children = schema.properties.values().chain(schema.values.as_deref()).chain(schema.items.as_deref());
        let child_has_rules = children.chain(&schema.rules.all_of).any(|child| child.has_cel_rules);
        schema.has_cel_rules = child_has_rules || !schema.validations.is_empty();
        schema
    }

    /// Returns the schema of the field `name`, from `properties` or else `additionalProperties`.
    pub fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.values.as_deref())
    }

    /// Returns whether this schema or a nested one has a default.
    pub fn has_defaults(&self) -> bool {
        self.default.is_some()
            || self
                .properties
                .values()
                .chain(self.values.as_deref())
                .chain(self.items.as_deref())
                .any(Self::has_defaults)
    }
}

fn texts(json: &Value) -> Vec<String> {
    json.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
}
