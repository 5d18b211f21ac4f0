//! The write path for server-side apply: merges the applied configuration into the live object and records field
//! ownership (see the `managed` module).

use std::borrow::Cow;

use serde_json::{Map, Value, json};

use crate::decode::{self, FieldValidation};
use crate::managed::{self, Applied, ApplyError, WriteInfo};
use crate::raw::{Raw, UNKNOWN_FIELD, reported_path, yaml_error};
use crate::{Key, Kind, view};

use super::parts::prepare_update;
use super::{Part, Rules, WriteError, Written, meta, prepare_create, set, warnings_of};

/// Media type of an apply request. JSON bodies are accepted too, since JSON is valid YAML.
pub const APPLY: &str = "application/apply-patch+yaml";

/// Options of an apply request.
#[derive(Clone, Copy, Debug)]
pub struct ApplyOptions<'a> {
    /// The part of the object to write.
    pub part: Part,
    /// The handling of duplicate fields.
    pub validation: FieldValidation,
    /// The field manager and time of the write.
    pub by: WriteInfo<'a>,
    /// Whether to take over fields that other managers own.
    pub force: bool,
}

/// Builds the result of applying `body` to the object at `key`. `current` is `None` if the object does not exist.
///
/// # Errors
/// [`WriteError`], with upstream's messages.
pub fn apply<'a>(
    rules: impl Into<Rules<'a>>,
    key: &Key,
    current: Option<&Value>,
    body: &[u8],
    options: ApplyOptions<'_>,
) -> Result<Written, WriteError> {
    let rules: Rules<'a> = rules.into();
    let rules = rules.tracked(options.by);
    let (mut config, mut warnings) = read(rules, key, body, options)?;
    let revision = meta::revision(key.kind, &config, config["metadata"]["resourceVersion"].as_str())?;
    let specified = (options.by.manager == managed::KUBECTL && options.part == Part::Spec).then(|| config.clone());
    let generation = config["metadata"].get("generation").cloned();
    identify(key, current, &mut config)?;
    let config = restrict_to_part(rules, config, options.part);
    let live = match current {
        Some(current) if key.kind.is_view() => Cow::Owned(view::from_stored(key.kind, current.clone())),
        Some(current) => Cow::Borrowed(current),
        None => Cow::Owned(placeholder(key)),
    };
    let applied =
        managed::apply(key.kind, rules.schema(), &live, current.is_none(), &config, &options.by, options.force);
    let Applied { mut object, managed } = applied.map_err(|e| to_write_error(key, e))?;
    if let Some(specified) = specified {
        update_last_applied(&mut object, specified);
    }
    if current.is_none() {
        set(&mut object["metadata"], "generation", generation);
    }
    // Decoding drops the nulls and empty values that mattered only for ownership.
    let (object, _) = rules.typed_change(Part::Spec, object, current).map_err(|why| untyped(key, &why))?;
    let object = view::to_stored(key.kind, object);
    let mut object = match current {
        // The Scale has already been converted to fields of the object.
        Some(current) if options.part == Part::Scale => prepare_update(rules, current, object, Part::Spec)?,
        Some(current) => prepare_update(rules, current, object, options.part)?,
        None => prepare_create(rules, &key.namespace, object, "")?,
    };
    warnings.extend(warnings_of(key.kind, options.part, &object, current));
    set(&mut object["metadata"], "managedFields", managed);
    let unchanged = current.filter(|current| same_but_for_times(current, &object));
    Ok(Written { object: unchanged.cloned().unwrap_or(object), warnings, revision })
}

/// Fills in the name and namespace of `config`, and checks that it refers to the object at `key`.
fn identify(key: &Key, current: Option<&Value>, config: &mut Value) -> Result<(), WriteError> {
    if current.is_some() && config["metadata"]["name"].as_str().unwrap_or_default().is_empty() {
        config["metadata"]["name"] = key.name.clone().into();
    }
    if let (None, Some(uid)) = (current, config["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty())) {
        let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(WriteError::Conflict(why));
    }
    meta::ensure_namespace(key.kind, &key.namespace, config)?;
    meta::same_name(config, &json!({"metadata": {"name": key.name}}))?;
    current.map_or(Ok(()), |current| meta::check_immutable(key.kind.stored(), config, current))
}

/// Returns the object that the first apply merges into.
fn placeholder(key: &Key) -> Value {
    let mut object = managed::blank(key.kind);
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"] = json!({"name": key.name, "namespace": key.namespace});
    object
}

/// Returns whether two objects differ at most in the times of their managed fields, and so in the order of those. An
/// apply that would change nothing else changes nothing.
fn same_but_for_times(a: &Value, b: &Value) -> bool {
    let timeless = |entries: &Value| {
        let mut entries = entries.as_array()?.clone();
        entries.iter_mut().for_each(|entry| set(entry, "time", None));
        entries.sort_by_cached_key(Value::to_string);
        Some(entries)
    };
    let [ours, theirs] = [a, b].map(|object| &object["metadata"]["managedFields"]);
    members_except(&a["metadata"], "managedFields").eq(members_except(&b["metadata"], "managedFields"))
        && members_except(a, "metadata").eq(members_except(b, "metadata"))
        && (ours == theirs || timeless(ours) == timeless(theirs))
}

/// Iterates over the other members of an object, sorted by name.
fn members_except<'a>(object: &'a Value, skipped: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    object.as_object().into_iter().flat_map(Map::iter).filter(move |(name, _)| *name != skipped)
}

/// Updates the `last-applied-configuration` annotation, if present, to this apply's configuration. Otherwise a later
/// client-side `kubectl apply` would remove fields that now belong to other managers.
fn update_last_applied(object: &mut Value, mut specified: Value) {
    /// Maximum size of annotations, in bytes.
    const MAX_ANNOTATIONS_BYTES: usize = 256 * 1024;
    let Some(annotations) = object["metadata"].get_mut("annotations").and_then(Value::as_object_mut) else { return };
    if annotations.contains_key(managed::LAST_APPLIED) {
        if let Some(own) = specified["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
            own.remove(managed::LAST_APPLIED);
        }
        let text = format!("{specified}\n");
        if text.len() > MAX_ANNOTATIONS_BYTES {
            annotations.remove(managed::LAST_APPLIED);
        } else {
            annotations.insert(managed::LAST_APPLIED.into(), text.into());
        }
    }
}

fn read(
    rules: Rules<'_>,
    key: &Key,
    body: &[u8],
    options: ApplyOptions<'_>,
) -> Result<(Value, Vec<String>), WriteError> {
    let malformed = |why: String| WriteError::BadRequest(format!("error decoding YAML: {why}"));
    // Upstream reads every body as YAML. The JSON parser is faster, but knows no line numbers.
    let json = body.starts_with(b"{").then(|| Raw::json(body).ok()).flatten();
    let (raw, repeated) = match json.map(|raw| (raw.duplicates(), raw)) {
        Some((repeated, raw)) if repeated.is_empty() => (raw, repeated),
        Some((repeated, raw)) => Raw::yaml_checked(body).unwrap_or_else(|_| (raw.last_wins(), repeated)),
        None => Raw::yaml_checked(body).map_err(malformed)?,
    };
    let target = rules.target(options.part);
    let text = |name: &str| raw.member(name).and_then(Raw::as_str).unwrap_or_default();
    if text("kind") != target.kind || text("apiVersion") != target.api_version() {
        let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
        return Err(WriteError::BadRequest(format!("invalid object type: {group}/{version}, Kind={}", text("kind"))));
    }
    let reject = |why: String| untyped(key, &why);
    let mut object = raw.clone().into_value();
    let (decoded, field_errors) = rules.typed(options.part, raw).map_err(reject)?;
    canonicalize(&mut object, &decoded);
    if let Some(field) = field_errors.iter().find_map(|error| reported_path(error, UNKNOWN_FIELD)) {
        return Err(reject(format!(".{field}: field not declared in schema")));
    }
    let warnings = decode::apply_field_validation(repeated.clone(), options.validation).map_err(|_| {
        let why = yaml_error(&repeated);
        WriteError::BadRequest(format!("error strict decoding YAML: error converting YAML to JSON: {why}"))
    })?;
    if !object["metadata"]["managedFields"].is_null() {
        return Err(WriteError::BadRequest("metadata.managedFields must be nil".into()));
    }
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    Ok((object, warnings))
}

/// Gives the scalars of `given` their `decoded` form. Nulls and empty values stay, since a manager owns them.
fn canonicalize(given: &mut Value, decoded: &Value) {
    match given {
        Value::Object(members) if decoded.is_object() => {
            members.iter_mut().for_each(|(name, value)| canonicalize(value, &decoded[name]));
        }
        Value::Array(items) => items.iter_mut().enumerate().for_each(|(at, item)| canonicalize(item, &decoded[at])),
        _ if given.is_null() || decoded.is_null() => {}
        _ => *given = decoded.clone(),
    }
}

/// Reduces `config` to the fields that a request for `part` can write, without server-set metadata.
fn restrict_to_part(rules: Rules<'_>, mut config: Value, part: Part) -> Value {
    let kind = rules.kind();
    if part == Part::Scale {
        config = rules.of_scale(&config);
    }
    if let Some(metadata) = config.get_mut("metadata").and_then(Value::as_object_mut) {
        meta::SYSTEM.iter().chain(&["managedFields"]).for_each(|name| drop(metadata.remove(*name)));
    }
    match part {
        Part::Spec if kind.has(crate::kinds::Subresource::Status) => set(&mut config, "status", None),
        Part::Status | Part::Approval => {
            let (status, specified) = (config.get("status").cloned(), config.clone());
            config = identity_only(kind, &config);
            meta::copy_status_metadata(kind, &mut config, &specified);
            set(&mut config, "status", status);
        }
        Part::EphemeralContainers => {
            let containers = config["spec"]["ephemeralContainers"].clone();
            config = identity_only(kind, &config);
            config["spec"] = json!({"ephemeralContainers": containers});
        }
        Part::Spec | Part::Scale | Part::Resize | Part::Finalize => {}
    }
    config
}

/// Returns only the identity of `config`: `apiVersion`, `kind`, name and namespace.
fn identity_only(kind: &Kind, config: &Value) -> Value {
    let name = |field: &str| config["metadata"][field].clone();
    let mut metadata = json!({"name": name("name"), "namespace": name("namespace")});
    if !kind.namespaced {
        set(&mut metadata, "namespace", None);
    }
    json!({"apiVersion": config["apiVersion"], "kind": config["kind"], "metadata": metadata})
}

fn to_write_error(key: &Key, error: ApplyError) -> WriteError {
    match error {
        ApplyError::Malformed(why) => untyped(key, &why),
        ApplyError::Conflicts(ref conflicts) => {
            WriteError::FieldConflicts { message: error.to_string(), conflicts: conflicts.clone() }
        }
    }
}

fn untyped(key: &Key, why: &str) -> WriteError {
    WriteError::BadRequest(format!("failed to create typed patch object ({}): {why}", managed::describe(key)))
}
