//! The write path for server-side apply: merges the applied configuration into the live object and records field
//! ownership (see the `managed` module).

use serde_json::{Value, json};

use crate::decode::{self, FieldValidation};
use crate::managed::{self, Applied, ApplyError, WriteInfo};
use crate::raw::Raw;
use crate::{Key, Kind, validation, view};

use super::{Part, Rules, WriteError, Written, meta, prepare_create, prepare_update, set};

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
    let rules = rules.into();
    let (config, mut warnings) = read(rules, key, body, options)?;
    let mut config = if options.part == Part::Scale { config } else { view::to_stored(key.kind, config) };
    if current.is_none() {
        warnings.extend(key.kind.warning());
    }
    let (key, rules) = (&key.stored(), rules.stored());
    let given = config["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    let revision = meta::revision(key.kind, &config, given.as_deref())?;
    let name = json!({"apiVersion": key.kind.api_version(), "kind": key.kind.kind,
        "metadata": {"name": key.name, "namespace": key.namespace}});
    let live = current.unwrap_or(&name);
    if config["metadata"]["name"].as_str().unwrap_or_default().is_empty() {
        config["metadata"]["name"] = key.name.clone().into();
    }
    if let (None, Some(uid)) = (current, config["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty())) {
        let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(WriteError::Conflict(why));
    }
    meta::ensure_namespace(key.kind, &key.namespace, &mut config)?;
    meta::same_object(&config, live)?;
    if current.is_none() && revision.is_some() {
        return Err(WriteError::BadRequest("resourceVersion should not be set on objects to be created".into()));
    }
    let specified = config.clone();
    let config = restrict_to_part(rules, config, options.part);

    let applied =
        managed::apply(key.kind, rules.schema(), live, current.is_none(), &config, &options.by, options.force);
    let Applied { mut object, managed } = applied.map_err(|e| to_write_error(key, e))?;
    if options.by.manager == managed::KUBECTL && options.part == Part::Spec {
        update_last_applied(&mut object, specified);
    }
    let mut object = match current {
        // The Scale has already been converted to fields of the object.
        Some(current) => {
            let part = if options.part == Part::Scale { Part::Spec } else { options.part };
            prepare_update(rules, current, object, part)?
        }
        None => prepare_create(rules, &key.namespace, object, "")?,
    };
    warnings.extend(validation::warnings(key.kind, &object));
    if let Some(metadata) = object.get_mut("metadata") {
        set(metadata, "managedFields", managed);
    }
    Ok(Written { object, warnings, revision })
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
    let raw = if body.first() == Some(&b'{') { Raw::json(body).or_else(|_| Raw::yaml(body)) } else { Raw::yaml(body) };
    let raw = raw.map_err(malformed)?;
    let target = rules.target(options.part);
    for name in ["kind", "apiVersion"] {
        if raw.member(name).and_then(Raw::as_str).unwrap_or_default().is_empty() {
            return Err(WriteError::BadRequest(format!("Object '{name}' is missing in the applied configuration")));
        }
    }
    decode::check_kind(&target, &raw).map_err(WriteError::BadRequest)?;
    let reject = |why: String| {
        WriteError::BadRequest(format!("failed to create typed patch object ({}): {why}", managed::describe(key)))
    };
    let duplicates = raw.duplicates();
    let (mut object, field_errors) = rules.typed(options.part, raw).map_err(reject)?;
    let unknown = |error: &String| error.strip_prefix("unknown field \"").map(|f| f.trim_end_matches('"').to_owned());
    if let Some(field) = field_errors.iter().find_map(unknown) {
        return Err(reject(format!(".{field}: field not declared in schema")));
    }
    let warnings = decode::apply_field_validation(duplicates, options.validation).map_err(WriteError::BadRequest)?;
    if object["metadata"].get("managedFields").is_some() {
        return Err(WriteError::BadRequest("metadata.managedFields must be nil".into()));
    }
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    Ok((object, warnings))
}

/// Reduces `config` to the fields that a request for `part` can write, without server-set metadata.
fn restrict_to_part(rules: Rules<'_>, mut config: Value, part: Part) -> Value {
    let kind = rules.kind();
    if part == Part::Scale {
        config = rules.of_scale(&config);
    }
    if let Some(metadata) = config.get_mut("metadata").and_then(Value::as_object_mut) {
        meta::SYSTEM.iter().for_each(|name| drop(metadata.remove(*name)));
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
            let containers = config["spec"]["ephemeralContainers"].take();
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
        ApplyError::Malformed(why) => {
            WriteError::BadRequest(format!("failed to create typed patch object ({}): {why}", managed::describe(key)))
        }
        ApplyError::Conflicts(ref conflicts) => {
            WriteError::FieldConflicts { message: error.to_string(), conflicts: conflicts.clone() }
        }
    }
}
