//! The write path: current object -> client input -> defaulting -> validation -> canonical object.
//!
//! Every write goes through this module, so stored objects are always defaulted, valid and canonical, and rewriting an
//! unchanged object is a no-op. Otherwise every `kubectl apply` would create a new version, and controllers would
//! trigger each other forever.

mod apply;
mod error;
mod meta;
mod rules;
mod scale;

use serde_json::Value;

use skein_base::ids::Revision;

use super::decode::{self, DecodeError, Decoded};
use super::kinds::{self, Subresource};
use super::patch::{self, PatchType};
use super::raw::Raw;
use super::{Kind, managed, validation, view};

pub use super::decode::FieldValidation;
pub use super::managed::{FieldConflict, WriteInfo};
pub use apply::{APPLY, ApplyOptions, apply};
pub use error::WriteError;
pub use meta::{SUFFIX_LENGTH, suffix};
pub use rules::{Rules, to_store};
pub use scale::scale;

#[cfg(test)]
mod tests;

/// The part of an object that a request writes. The rest is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Everything but the status.
    Spec,
    /// The status (`/status`) and, for most kinds, metadata such as labels and annotations.
    Status,
    /// The status conditions (`/approval`), plus the same metadata as for [`Part::Status`].
    Approval,
    /// Only the replica count, as an autoscaling/v1 Scale (`/scale`).
    Scale,
    /// Only a Pod's ephemeral containers (`/ephemeralcontainers`).
    EphemeralContainers,
    /// Only the resources of a Pod's containers (`/resize`).
    Resize,
    /// Whether a Namespace's deletion waits for its contents (`/finalize`).
    Finalize,
}

/// Annotation on a Namespace whose deletion no longer waits for its contents.
pub const FINALIZED: &str = "skein.dev/finalized";

impl Part {
    /// Returns the subresource name used in `managedFields`; empty for the object itself.
    pub fn subresource(self) -> &'static str {
        match self {
            Self::Spec => "",
            Self::Status => "status",
            Self::Approval => "approval",
            Self::Scale => "scale",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
            Self::Finalize => "finalize",
        }
    }

    /// Returns whether this part belongs to the status.
    pub fn is_status(self) -> bool {
        matches!(self, Self::Status | Self::Approval)
    }
}

/// The result of a write: an object that is ready to be stored.
#[derive(Clone, Debug, PartialEq)]
pub struct Written {
    /// The complete object, even if only a part was written.
    pub object: Value,
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// The `resourceVersion` precondition. The write must fail if the object is at another revision.
    pub revision: Option<Revision>,
}

/// Builds the stored object for a POST. The kind in `rules` may be a view. `suffix`, five characters from [`suffix`],
/// completes the name of an object that has only a `generateName`.
///
/// # Errors
/// [`WriteError`], with upstream's messages.
pub fn create<'a>(
    rules: impl Into<Rules<'a>>,
    namespace: &str,
    body: &[u8],
    content_type: &str,
    validation: FieldValidation,
    suffix: &str,
) -> Result<Written, WriteError> {
    let rules = rules.into();
    let kind = rules.kind();
    let decoded = decode_body(rules, Part::Spec, body, content_type, validation)?;
    let object = prepare_create(rules.stored(), namespace, view::to_stored(kind, decoded.object), suffix)?;
    let warnings =
        decoded.warnings.into_iter().chain(kind.warning()).chain(validation::warnings(kind, &object)).collect();
    Ok(Written { object, warnings, revision: None })
}

/// Builds the stored object for a controller's create request. `object` must have a name and no unknown fields.
///
/// # Errors
/// [`WriteError`], with upstream's messages.
pub fn create_value(kind: &'static Kind, namespace: &str, object: Value) -> Result<Written, WriteError> {
    let rules = Rules::from(kind);
    let raw = Raw::from(object);
    decode::check_kind(&rules.target(Part::Spec), &raw).map_err(WriteError::BadRequest)?;
    let (object, field_errors) = rules.typed(Part::Spec, raw).map_err(WriteError::BadRequest)?;
    let warnings =
        decode::apply_field_validation(field_errors, FieldValidation::Strict).map_err(WriteError::BadRequest)?;
    let object = prepare_create(rules, namespace, object, "")?;
    Ok(Written { object, warnings, revision: None })
}

/// Decodes a request body.
fn decode_body(
    rules: Rules<'_>,
    part: Part,
    body: &[u8],
    content_type: &str,
    validation: FieldValidation,
) -> Result<Decoded, DecodeError> {
    decode::decode_with(&rules.target(part), body, content_type, validation, |raw| rules.typed(part, raw))
}

/// Updates the managed fields of `new` for a non-apply write; see [`managed::track_update`].
pub fn track_update<'a>(rules: impl Into<Rules<'a>>, live: Option<&Value>, new: &mut Value, by: &WriteInfo<'_>) {
    let rules = rules.into().stored();
    managed::track_update(rules.kind(), rules.schema(), live, new, by);
}

fn prepare_create(rules: Rules<'_>, namespace: &str, mut object: Value, suffix: &str) -> Result<Value, WriteError> {
    let kind = rules.kind();
    meta::ensure_namespace(kind, namespace, &mut object)?;
    meta::prepare_create(&mut object, suffix)?;
    rules.apply_defaults(&mut object);
    rules.init_status(&mut object);
    let causes = rules.on_create(&object);
    WriteError::invalid(kind, &object, causes)?;
    Ok(object)
}

/// Builds the result of a PUT on `current`, which is in its stored form. The kind in `rules` may be a view.
///
/// # Errors
/// [`WriteError`], with upstream's messages.
pub fn update<'a>(
    rules: impl Into<Rules<'a>>,
    current: &Value,
    body: &[u8],
    content_type: &str,
    part: Part,
    validation: FieldValidation,
) -> Result<Written, WriteError> {
    let rules = rules.into();
    let kind = rules.kind();
    let Decoded { object, warnings } = decode_body(rules, part, body, content_type, validation)?;
    let given = object["metadata"]["resourceVersion"].as_str();
    let revision = meta::revision(kind, &object, given)?;
    if revision.is_none() && *kind == kinds::LEASE {
        return Err(meta::revision_required(kind, &object));
    }
    let object = prepare_update(rules.stored(), current, stored(kind, object, part), part)?;
    let warnings = warnings.into_iter().chain(validation::warnings(kind, &object)).collect();
    Ok(Written { object, warnings, revision })
}

/// Converts a client's object to its stored form.
fn stored(kind: &'static Kind, object: Value, part: Part) -> Value {
    if part == Part::Scale { object } else { view::to_stored(kind, object) }
}

/// Error message for a strategic merge patch of a custom object, whose lists have no patch strategies.
const NOT_STRATEGIC: &str = "the body of the request was in an unknown format - accepted media types include: \
    application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

/// Builds the result of a PATCH on `current`, which is in its stored form. The kind in `rules` may be a view.
///
/// # Errors
/// [`WriteError`], with upstream's messages.
pub fn patch<'a>(
    rules: impl Into<Rules<'a>>,
    current: &Value,
    patch: &[u8],
    patch_type: PatchType,
    part: Part,
    validation: FieldValidation,
) -> Result<Written, WriteError> {
    let rules = rules.into();
    let kind = rules.kind();
    if kind.is_custom() && patch_type == PatchType::Strategic {
        return Err(WriteError::UnsupportedMediaType(NOT_STRATEGIC.into()));
    }
    let target = rules.target(part);
    let patched = match part {
        Part::Scale => patch::apply(&rules.scale(current), patch, patch_type, target.shape)?,
        _ if kind.is_view() => {
            patch::apply(&view::from_stored(kind, current.clone()), patch, patch_type, target.shape)?
        }
        _ => patch::apply(current, patch, patch_type, target.shape)?,
    };
    let reject = |why: String| WriteError::bad_patch(&patched.error_text, &why);
    let raw = Raw::from(patched.value);
    decode::check_kind(&target, &raw).map_err(reject)?;
    let (object, field_errors) = rules.typed(part, raw).map_err(reject)?;
    let field_errors = patched.field_errors.into_iter().chain(field_errors).collect();
    let warnings = decode::apply_field_validation(field_errors, validation).map_err(reject)?;
    let revision = meta::revision(kind, &object, patched.resource_version.as_deref())?;
    let object = prepare_update(rules.stored(), current, stored(kind, object, part), part)?;
    let warnings = warnings.into_iter().chain(validation::warnings(kind, &object)).collect();
    Ok(Written { object, warnings, revision })
}

/// Returns `current` with `part` replaced from `new`, defaulted and validated.
fn prepare_update(rules: Rules<'_>, current: &Value, mut new: Value, part: Part) -> Result<Value, WriteError> {
    let kind = rules.kind();
    meta::ensure_namespace(kind, current["metadata"]["namespace"].as_str().unwrap_or_default(), &mut new)?;
    meta::same_object(&new, current)?;
    match part {
        Part::Spec => {
            meta::keep_system_fields(&mut new, current);
            rules.carry_over(&mut new, current);
            rules.apply_defaults(&mut new);
            if kind.has(Subresource::Status) {
                set(&mut new, "status", current.get("status").cloned());
            }
            let causes = rules.on_update(&new, current);
            WriteError::invalid(kind, &new, causes)?;
            Ok(new)
        }
        Part::Status | Part::Approval => {
            let mut after = current.clone();
            meta::copy_status_metadata(kind, &mut after, &new);
            if part == Part::Status {
                set(&mut after, "status", new.get("status").cloned());
            } else {
                after["status"]["conditions"] = new["status"]["conditions"].clone();
            }
            rules.apply_defaults(&mut after);
            let causes = rules.on_status(&after, current);
            WriteError::invalid(kind, &after, causes)?;
            Ok(after)
        }
        Part::Finalize => {
            let mut after = current.clone();
            meta::copy_status_metadata(kind, &mut after, &new);
            let waits = new["spec"]["finalizers"].as_array().is_some_and(|left| !left.is_empty());
            if !waits && current["metadata"]["deletionTimestamp"].is_string() {
                after["metadata"]["annotations"][FINALIZED] = "true".into();
            }
            let causes = rules.on_update(&after, current);
            WriteError::invalid(kind, &after, causes)?;
            Ok(after)
        }
        Part::Scale => {
            let after = rules.scaled(current, &new)?;
            let causes = rules.on_update(&after, current);
            WriteError::invalid(kind, &after, causes)?;
            Ok(after)
        }
        Part::Resize => {
            let mut after = resized(current, &new);
            rules.apply_defaults(&mut after);
            let causes = rules.on_resize(&after, current);
            WriteError::invalid(kind, &after, causes)?;
            Ok(after)
        }
        Part::EphemeralContainers => {
            let mut after = current.clone();
            let containers = new["spec"].get("ephemeralContainers").cloned();
            if let Some(spec) = after.get_mut("spec") {
                set(spec, "ephemeralContainers", containers);
            }
            rules.apply_defaults(&mut after);
            let causes = rules.on_ephemeral_containers(&after, current);
            WriteError::invalid(kind, &after, causes)?;
            Ok(after)
        }
    }
}

/// Returns `pod` with the container resources from `new`. Unknown containers are copied as they are, so that validation
/// rejects them.
fn resized(pod: &Value, new: &Value) -> Value {
    let mut after = pod.clone();
    for list in ["containers", "initContainers"] {
        let Some(given) = new["spec"][list].as_array() else { continue };
        let known = pod["spec"][list].as_array();
        let sized = given.iter().map(|given| {
            let mut container =
                known.into_iter().flatten().find(|c| c["name"] == given["name"]).unwrap_or(given).clone();
            set(&mut container, "resources", given.get("resources").cloned());
            container
        });
        after["spec"][list] = sized.collect();
    }
    after
}

/// Sets a field of an object, or removes it for `None`.
fn set(object: &mut Value, name: &str, value: Option<Value>) {
    let Some(members) = object.as_object_mut() else { return };
    match value {
        Some(value) => members.insert(name.to_owned(), value),
        None => members.remove(name),
    };
}
