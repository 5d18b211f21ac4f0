//! Decoding of request bodies, at the strictness that the client requests and with upstream's error messages.
//!
//! A decoded object conforms to the schema: unknown fields, nulls and empty optional lists and maps are removed, and
//! times, quantities and bytes are in canonical form. Equivalent inputs therefore give the same object, and typed
//! readers can rely on its structure.

mod json_schema;
mod scalar;
#[cfg(test)]
mod tests;
pub mod zeros;

use serde_json::{Map, Value};

use super::protobuf::{self, Envelope};
use super::raw::{self, Raw, media_type};
use super::schema::{self, Field, Shape, Struct, Zero};
use super::{Kind, kinds};

/// The handling of unknown and duplicate fields (`fieldValidation`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// The request is rejected.
    #[default]
    Strict,
    /// The fields are dropped and the client gets a warning.
    Warn,
    /// The fields are dropped silently.
    Ignore,
}

/// Error message for a body with an unsupported media type.
pub const UNKNOWN_FORMAT: &str = "the body of the request was in an unknown format - accepted media types include: \
    application/json, application/yaml, application/vnd.kubernetes.protobuf";

/// The name of upstream's type registry, which its messages include.
const SCHEME: &str = "pkg/api/legacyscheme/scheme.go:30";

/// Maximum number of bytes of a body that an error quotes.
const MAX_QUOTED_BYTES: usize = 256;

/// A successfully decoded request body.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The object, with the expected `apiVersion` and `kind`.
    pub object: Value,
    /// Warnings for the client, such as `unknown field "spec.x"`.
    pub warnings: Vec<String>,
}

/// An error from decoding a request body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The content is invalid.
    #[error("{0}")]
    Content(String),
    /// The media type is not supported.
    #[error("{0}")]
    MediaType(String),
}

/// The type that a request body is expected to have.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// API group; empty for core.
    pub group: &'static str,
    /// Version.
    pub version: &'static str,
    /// Kind.
    pub kind: &'static str,
    /// Schema of the kind.
    pub shape: &'static Struct,
}

impl Target {
    /// Creates the target for an object of `kind`.
    pub fn of(kind: &Kind) -> Self {
        Self { group: kind.group, version: kind.version, kind: kind.kind, shape: schema::of(kind) }
    }

    /// Returns `group/version`, or the version alone for core.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    fn type_error(&self, kind: &str, version: &str, why: &str) -> String {
        format!("{kind} in version {version:?} cannot be handled as a {}: {why}", self.kind)
    }
}

/// Decodes an object. A missing `apiVersion` or `kind` defaults to that of `target`, except in a custom resource.
///
/// # Errors
/// [`DecodeError::MediaType`] for anything but JSON, YAML and protobuf, and otherwise [`DecodeError::Content`] with
/// upstream's message.
pub fn decode(
    target: &Target,
    body: &[u8],
    content_type: &str,
    validation: FieldValidation,
) -> Result<Decoded, DecodeError> {
    decode_with(target, body, content_type, validation, |raw| typed(target, raw))
}

/// Like [`decode`], but uses `typed` to convert and prune the fields. For a custom kind, `typed` applies its CRD.
///
/// # Errors
/// See [`decode`].
pub fn decode_with(
    target: &Target,
    body: &[u8],
    content_type: &str,
    validation: FieldValidation,
    typed: impl Fn(Raw) -> Result<(Value, Vec<String>), String>,
) -> Result<Decoded, DecodeError> {
    let (raw, mut repeated) = read(target, body, content_type)?;
    check_kind(target, &raw).map_err(DecodeError::Content)?;
    if &*target.shape.name == kinds::CUSTOM && raw.member("apiVersion").and_then(Raw::as_str).is_none_or(str::is_empty)
    {
        let expected = target.api_version();
        let why = format!("the API version in the data () does not match the expected API version ({expected})");
        return Err(DecodeError::Content(why));
    }
    let reject = |why: String| DecodeError::Content(target.type_error(target.kind, target.version, &why));
    let (object, field_errors) = typed(raw).map_err(reject)?;
    if validation == FieldValidation::Strict && !repeated.is_empty() {
        repeated = vec![raw::yaml_error(&repeated)];
    }
    let warnings = apply_field_validation([repeated, field_errors].concat(), validation).map_err(reject)?;
    Ok(Decoded { object, warnings })
}

/// Applies `validation` to the unknown and duplicate fields in `field_errors`, and returns the warnings.
///
/// # Errors
/// All of `field_errors` in one message, if validation is strict.
pub fn apply_field_validation(field_errors: Vec<String>, validation: FieldValidation) -> Result<Vec<String>, String> {
    match validation {
        FieldValidation::Strict if !field_errors.is_empty() => {
            Err(format!("strict decoding error: {}", field_errors.join(", ")))
        }
        FieldValidation::Strict | FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => Ok(field_errors),
    }
}

/// Parses a body into an untyped object. Also returns a message for each repeated key of a YAML body.
///
/// # Errors
/// See [`decode`].
fn read(target: &Target, body: &[u8], content_type: &str) -> Result<(Raw, Vec<String>), DecodeError> {
    let unrecognized = |why: String| {
        let summary = summary(body);
        DecodeError::Content(format!(
            "the object provided is unrecognized (must be of type {}): {why} ({summary})",
            target.kind
        ))
    };
    let (raw, repeated) = match &*media_type(content_type) {
        "" | "application/json" => {
            let malformed = |e| unrecognized(format!("couldn't get version/kind; json parse error: {e}"));
            (Raw::json(body).map_err(malformed)?, Vec::new())
        }
        "application/yaml" | "application/x-yaml" | "text/yaml" => {
            Raw::yaml_checked(body).map_err(|e| unrecognized(format!("yaml: {e}")))?
        }
        protobuf::MEDIA_TYPE if &*target.shape.name != kinds::CUSTOM => {
            (read_protobuf(target, body).map_err(unrecognized)?, Vec::new())
        }
        _ => return Err(DecodeError::MediaType(UNKNOWN_FORMAT.into())),
    };
    let has_kind = raw.member("kind").and_then(Raw::as_str).is_some_and(|kind| !kind.is_empty());
    match raw {
        // Upstream fills in the kind only of an object that has a Go type.
        Raw::Object(_) if !has_kind && &*target.shape.name == kinds::CUSTOM => {
            let start = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
            Err(unrecognized(format!("Object 'Kind' is missing in '{start}'")))
        }
        Raw::Object(_) => Ok((raw, repeated)),
        Raw::Null if !body.trim_ascii().is_empty() => Ok((Raw::Object(Vec::new()), repeated)),
        other => Err(unrecognized(format!(
            "couldn't get version/kind; json parse error: json: cannot unmarshal {} into Go value of type struct",
            scalar::go_value(&other)
        ))),
    }
}

/// Parses a protobuf body. If it has another kind than `target`, only its `apiVersion` and `kind` are returned.
fn read_protobuf(target: &Target, body: &[u8]) -> Result<Raw, String> {
    let envelope = Envelope::open(body)?;
    if !envelope.kind.is_empty() && envelope.kind != target.kind {
        return Ok(envelope.type_meta());
    }
    envelope.read(&target.shape.name)
}

/// Returns the start of a body as upstream shows it in errors: as text if it looks like JSON, otherwise in hexadecimal.
fn summary(body: &[u8]) -> String {
    const MAX_SUMMARY_BYTES: usize = 30;
    let start = &body[..body.len().min(MAX_SUMMARY_BYTES)];
    let text = match body.first() {
        None => return "<empty>".into(),
        Some(b'{') => String::from_utf8_lossy(start).into_owned(),
        Some(_) => hex::encode(start),
    };
    if body.len() > MAX_SUMMARY_BYTES { format!("{text} ...") } else { text }
}

/// Converts `raw` to the schema of `target` and sets its `apiVersion` and `kind`. Also returns messages for the unknown
/// and duplicate fields found.
///
/// # Errors
/// Go's message, if a value has the wrong type.
pub fn typed(target: &Target, raw: Raw) -> Result<(Value, Vec<String>), String> {
    let mut decoder = Decoder::default();
    let mut object = decoder.structure(raw, target.shape, None)?;
    object.insert("apiVersion".into(), target.api_version().into());
    object.insert("kind".into(), target.kind.into());
    Ok((Value::Object(object), decoder.field_errors))
}

/// Checks that the `apiVersion` and `kind` of `raw` match `target` or are absent.
///
/// # Errors
/// Upstream's message for the mismatch.
pub fn check_kind(target: &Target, raw: &Raw) -> Result<(), String> {
    let text = |name| raw.member(name).and_then(Raw::as_str).filter(|text| !text.is_empty());
    let expected = target.api_version();
    let api_version = text("apiVersion").unwrap_or(&expected);
    let kind = text("kind").unwrap_or(target.kind);
    let is_builtin = &*target.shape.name != kinds::CUSTOM;
    let is_unknown_version =
        api_version != expected && is_builtin && kinds::by_api_version(api_version, kind).is_none();
    if kind != target.kind || is_unknown_version {
        let version = api_version.rsplit('/').next().unwrap_or(api_version);
        let why = match kinds::by_api_version(api_version, kind) {
            Some(_) => format!(
                "converting ({version}.{kind}) to ({}.{}): unknown conversion",
                internal_package(target.group),
                target.kind
            ),
            None => format!("no kind {kind:?} is registered for version {api_version:?} in scheme {SCHEME:?}"),
        };
        return Err(target.type_error(kind, version, &why));
    }
    if api_version != expected {
        return Err(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({expected})"
        ));
    }
    Ok(())
}

/// Returns the Go package of a group's internal types.
pub fn internal_package(group: &str) -> &str {
    if group.is_empty() { "core" } else { group.split('.').next().unwrap_or(group) }
}

/// The state of a schema-guided traversal of a document.
///
/// As in Go, a repeated member is decoded into the value of its earlier occurrence, which the methods take as `before`:
/// structs and maps merge, and lists do so by position.
#[derive(Default)]
struct Decoder {
    /// Current path, such as `spec.containers[0].image`.
    path: String,
    /// Current path as Go's JSON decoder reports it, with field names only.
    fields: Vec<&'static str>,
    /// Name of the struct that contains the current field.
    context: &'static str,
    field_errors: Vec<String>,
}

impl Decoder {
    fn structure(
        &mut self,
        raw: Raw,
        shape: &'static Struct,
        before: Option<Value>,
    ) -> Result<Map<String, Value>, String> {
        let members = match raw {
            Raw::Object(members) => members,
            Raw::Null => Vec::new(),
            other => return Err(self.mismatch(&scalar::go_value(&other), shape.go_name())),
        };
        let base = self.path.len();
        let (context, mut seen) = (shape.short_name(), Vec::new());
        let mut out = members_of(before);
        for (name, value) in members {
            raw::push_name(&mut self.path, &name);
            match shape.named_field(&name) {
                None => raw::report(&mut self.field_errors, raw::UNKNOWN_FIELD, &self.path),
                Some((declared, field)) => {
                    if seen.contains(&declared) {
                        raw::report(&mut self.field_errors, raw::DUPLICATE_FIELD, &self.path);
                    } else {
                        seen.push(declared);
                    }
                    let outer = std::mem::replace(&mut self.context, context);
                    self.fields.push(declared);
                    let before = out.remove(&name);
                    let value = match self.context {
                        json_schema::SCHEMA => self.keyword(&name, value, shape, before)?,
                        _ => self.field(value, field, &name, before)?,
                    };
                    out.extend(value.map(|value| (name, value)));
                    self.fields.pop();
                    self.context = outer;
                }
            }
            self.path.truncate(base);
        }
        Ok(out)
    }

    /// Decodes a field's value. Returns `None` if it is equivalent to an absent field.
    fn field(
        &mut self,
        raw: Raw,
        field: &'static Field,
        name: &str,
        before: Option<Value>,
    ) -> Result<Option<Value>, String> {
        if raw == Raw::Null {
            // Null resets a pointer, list or map, and leaves any other value as it is.
            let is_nullable = matches!(field.zero, Zero::Absent | Zero::Null)
                || matches!(field.shape, Shape::List(_) | Shape::Map(_));
            return Ok(before.filter(|_| !is_nullable));
        }
        let value = self.value(raw, &field.shape, before)?;
        // Upstream omits empty optional fields. An empty `managedFields` is kept, because clients set it on purpose.
        let empty = match &value {
            Value::Array(items) => items.is_empty() && matches!(field.shape, Shape::List(_)),
            Value::Object(members) => members.is_empty() && matches!(field.shape, Shape::Map(_)),
            _ => false,
        };
        Ok((!empty || field.zero == Zero::Written || name == "managedFields" || self.refuses_empty(name))
            .then_some(value))
    }

    /// Returns whether upstream refuses an empty value of the current field, though it accepts none.
    fn refuses_empty(&self, name: &str) -> bool {
        match (self.context, name) {
            ("HPAScalingRules", "policies") => true,
            ("PodSpec", "overhead") => self.fields == ["spec", "overhead"],
            ("ResourceRequirements", "claims") => self.path.ends_with("spec.resources.claims"),
            _ => false,
        }
    }

    fn value(&mut self, raw: Raw, shape: &'static Shape, before: Option<Value>) -> Result<Value, String> {
        match shape {
            Shape::Struct(id) => {
                let mut members = self.structure(raw, id.get(), before)?;
                if id.get().short_name() == json_schema::VERSION {
                    json_schema::drop_allowed_empties(&mut members);
                }
                Ok(Value::Object(members))
            }
            Shape::Opaque => Ok(raw.into_value()),
            Shape::List(inner) => self.list(raw, shape, inner, before),
            Shape::Map(inner) => self.map(raw, shape, inner, before),
            _ => scalar::read(raw, shape).map_err(|bad| match bad {
                scalar::ScalarError::Type(found) => {
                    // An `IntOrString` that is no string is parsed as its integer.
                    let shape = if *shape == Shape::IntOrString { &Shape::Int32 } else { shape };
                    self.mismatch(&found, &shape.go_type())
                }
                scalar::ScalarError::Value(why) => why,
            }),
        }
    }

    fn list(&mut self, raw: Raw, shape: &Shape, inner: &'static Shape, before: Option<Value>) -> Result<Value, String> {
        let items = match raw {
            Raw::List(items) => items,
            other => return Err(self.mismatch(&scalar::go_value(&other), &shape.go_type())),
        };
        let base = self.path.len();
        let mut out = Vec::with_capacity(items.len());
        let mut before = if let Some(Value::Array(before)) = before { before } else { Vec::new() }.into_iter();
        for (i, item) in items.into_iter().enumerate() {
            raw::push_index(&mut self.path, i);
            out.push(self.element(item, inner, before.next())?);
            self.path.truncate(base);
        }
        Ok(Value::Array(out))
    }

    fn map(&mut self, raw: Raw, shape: &Shape, inner: &'static Shape, before: Option<Value>) -> Result<Value, String> {
        let members = match raw {
            Raw::Object(members) => members,
            other => return Err(self.mismatch(&scalar::go_value(&other), &shape.go_type())),
        };
        let base = self.path.len();
        let mut out = Map::new();
        for (name, value) in members {
            raw::push_name(&mut self.path, &name);
            // A review is echoed and never stored, so a null list in its `extra` can stay null, as upstream.
            let stays_null = value == Raw::Null && self.context == "SubjectAccessReviewSpec";
            let value = if stays_null { Value::Null } else { self.element(value, inner, None)? };
            if out.insert(name, value).is_some() {
                raw::report(&mut self.field_errors, raw::DUPLICATE_FIELD, &self.path);
            }
            self.path.truncate(base);
        }
        let mut merged = members_of(before);
        if merged.is_empty() {
            return Ok(Value::Object(out));
        }
        merged.extend(out);
        Ok(Value::Object(merged))
    }

    /// Decodes an element of a list or map. As in Go, null becomes the type's zero value.
    fn element(&mut self, raw: Raw, shape: &'static Shape, before: Option<Value>) -> Result<Value, String> {
        if raw == Raw::Null {
            Ok(before.unwrap_or_else(|| scalar::zero(shape)))
        } else {
            self.value(raw, shape, before)
        }
    }

    /// Formats a type mismatch as Go's JSON decoder does.
    fn mismatch(&self, found: &str, expected: &str) -> String {
        if self.fields.is_empty() {
            return format!("json: cannot unmarshal {found} into Go value of type {expected}");
        }
        let fields = self.fields.join(".");
        format!("json: cannot unmarshal {found} into Go struct field {}.{fields} of type {expected}", self.context)
    }
}

fn members_of(value: Option<Value>) -> Map<String, Value> {
    if let Some(Value::Object(members)) = value { members } else { Map::new() }
}
