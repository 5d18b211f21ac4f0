//! Handling of server-managed metadata, which clients cannot set.

use serde_json::{Map, Value};

use skein_base::ids::Revision;

use crate::Kind;
use crate::kinds::{DEPLOYMENT, POD, VALIDATING_ADMISSION_POLICY, VOLUME_ATTACHMENT};
use crate::validation::{Cause, CauseReason};

use super::error::{WriteError, invalid_value};

/// Metadata fields that the store sets. Client values for them are ignored.
pub(super) const SYSTEM: [&str; 7] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
];

/// Length of a [`suffix`].
pub const SUFFIX_LENGTH: usize = 5;

/// Generates a name suffix from the caller's random number. The alphabet cannot spell words
/// (`k8s.io/apimachinery/pkg/util/rand`).
pub fn suffix(mut random: u64) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let base = ALPHABET.len() as u64;
    let mut next_char = || {
        let at = random % base;
        random /= base;
        char::from(ALPHABET[usize::try_from(at).expect("an alphabet index fits in usize")])
    };
    (0..SUFFIX_LENGTH).map(|_| next_char()).collect()
}

fn metadata(object: &mut Value) -> Option<&mut Map<String, Value>> {
    let meta = object.as_object_mut()?.entry("metadata").or_insert_with(|| Map::new().into());
    meta.as_object_mut()
}

fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    object["metadata"][name].as_str().unwrap_or_default()
}

/// Sets the object's namespace from the request, and rejects a mismatch.
pub(super) fn ensure_namespace(kind: &Kind, namespace: &str, object: &mut Value) -> Result<(), WriteError> {
    let given = text(object, "namespace").to_owned();
    let Some(meta) = metadata(object) else { return Ok(()) };
    if !kind.namespaced {
        meta.remove("namespace");
    } else if given.is_empty() {
        meta.insert("namespace".into(), namespace.into());
    } else if given != namespace {
        let why = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(WriteError::BadRequest(why.into()));
    }
    Ok(())
}

/// Prepares the metadata of a new object, and generates its name if it has only a `generateName`.
pub(super) fn prepare_create(object: &mut Value, suffix: &str) -> Result<(), WriteError> {
    /// Maximum length of the prefix, so that the generated name fits a DNS label, as upstream.
    const MAX_PREFIX_LEN: usize = 63 - SUFFIX_LENGTH;
    if !matches!(text(object, "resourceVersion"), "" | "0") {
        return Err(WriteError::BadRequest("resourceVersion should not be set on objects to be created".into()));
    }
    let (name, base) = (text(object, "name").to_owned(), text(object, "generateName").to_owned());
    let Some(meta) = metadata(object) else { return Ok(()) };
    for field in SYSTEM {
        meta.remove(field);
    }
    meta.remove("managedFields");
    if name.is_empty() && !base.is_empty() && !suffix.is_empty() {
        let base: String = base.chars().take(MAX_PREFIX_LEN).collect();
        meta.insert("name".into(), format!("{base}{suffix}").into());
    }
    Ok(())
}

/// Copies the server-managed metadata from `current` to `new`.
pub(super) fn keep_system_fields(new: &mut Value, current: &Value) {
    let Some(meta) = metadata(new) else { return };
    for field in SYSTEM {
        match current["metadata"].get(field) {
            Some(value) => meta.insert(field.into(), value.clone()),
            None => meta.remove(field),
        };
    }
    // Absent `managedFields` stay as they were; a list of only empty entries clears them.
    match (meta.get("managedFields").and_then(Value::as_array), current["metadata"].get("managedFields")) {
        (None, Some(before)) => {
            meta.insert("managedFields".into(), before.clone());
        }
        (Some(fields), _) if fields.iter().all(|f| f.as_object().is_none_or(Map::is_empty)) => {
            meta.remove("managedFields");
        }
        _ => {}
    }
}

/// Returns the metadata fields that a status update of `kind` may also change (upstream's status strategies).
fn status_metadata_fields(kind: &Kind) -> &'static [&'static str] {
    match kind {
        k if k.is_custom() || [&VOLUME_ATTACHMENT, &VALIDATING_ADMISSION_POLICY].contains(&k) => &[],
        k if *k == DEPLOYMENT => &["annotations", "finalizers", "ownerReferences"],
        k if *k == POD => &["annotations", "finalizers", "labels"],
        _ => &["annotations", "finalizers", "labels", "ownerReferences"],
    }
}

/// Copies from `new` the metadata that a status update may change.
pub(super) fn copy_status_metadata(kind: &Kind, object: &mut Value, new: &Value) {
    let is_unset = |value: &Value| match value {
        Value::Object(members) => members.is_empty(),
        Value::Array(items) => items.is_empty(),
        other => other.is_null(),
    };
    let Some(meta) = metadata(object) else { return };
    for field in status_metadata_fields(kind) {
        match new["metadata"].get(field).filter(|value| !is_unset(value)) {
            Some(value) => meta.insert((*field).to_owned(), value.clone()),
            None => meta.remove(*field),
        };
    }
}

/// Checks that the name and uid in `new` match `current`.
pub(super) fn same_object(new: &Value, current: &Value) -> Result<(), WriteError> {
    let (name, expected) = (text(new, "name"), text(current, "name"));
    if name.is_empty() {
        return Err(WriteError::BadRequest(format!(
            "the name of the object ({expected} based on URL) was undeterminable: name must be provided"
        )));
    }
    if name != expected {
        return Err(WriteError::BadRequest(format!(
            "the name of the object ({name}) does not match the name on the URL ({expected})"
        )));
    }
    let (uid, found) = (text(new, "uid"), text(current, "uid"));
    if !uid.is_empty() && uid != found {
        return Err(WriteError::Conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {found}"
        )));
    }
    Ok(())
}

/// Parses the client's `resourceVersion` precondition. An absent value or 0 means no precondition.
pub(super) fn revision(kind: &Kind, object: &Value, given: Option<&str>) -> Result<Option<Revision>, WriteError> {
    let given = given.unwrap_or_default();
    match given.parse() {
        _ if given.is_empty() => Ok(None),
        Ok(0) => Ok(None),
        Ok(revision) => Ok(Some(Revision(revision))),
        Err(_) => {
            let why = format!("strconv.ParseUint: parsing {given:?}: invalid syntax");
            let cause = invalid_value("metadata.resourceVersion", given, &why);
            Err(invalid_metadata(kind, object, cause))
        }
    }
}

/// Returns the error for a PUT without a `resourceVersion`, for kinds that forbid unconditional updates.
pub(super) fn revision_required(kind: &Kind, object: &Value) -> WriteError {
    let message = "Invalid value: 0: must be specified for an update".into();
    let cause = Cause { reason: CauseReason::FieldValueInvalid, field: "metadata.resourceVersion".into(), message };
    invalid_metadata(kind, object, cause)
}

fn invalid_metadata(kind: &Kind, object: &Value, cause: Cause) -> WriteError {
    let name = text(object, "name").to_owned();
    WriteError::Invalid { group: kind.group, kind: kind.kind, name, causes: vec![cause] }
}
