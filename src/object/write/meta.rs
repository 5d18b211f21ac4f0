//! Handling of server-managed metadata, which clients cannot set.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use skein_base::ids::Revision;

use crate::Kind;
use crate::managed::status_metadata_fields;
use crate::validation::{Cause, CauseReason};

use super::error::{WriteError, invalid_value};

/// Metadata fields that the store sets. Client values for them are ignored, but for the initial `generation` of a
/// kind that does not count it.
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

/// Checks that the name in `new` matches `current`.
pub(super) fn same_name(new: &Value, current: &Value) -> Result<(), WriteError> {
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
    Ok(())
}

/// Checks the uid in the body of a PUT, which is a precondition.
pub(super) fn same_uid(new: &Value, current: &Value) -> Result<(), WriteError> {
    let (uid, found) = (text(new, "uid"), text(current, "uid"));
    if !uid.is_empty() && uid != found {
        return Err(WriteError::Conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {found}"
        )));
    }
    Ok(())
}

/// Rejects a change of the uid, and an attempt to start a deletion by writing its fields.
pub(super) fn check_immutable(kind: &Kind, new: &Value, current: &Value) -> Result<(), WriteError> {
    let changed = |name: &str| {
        let (given, found) = (&new["metadata"][name], &current["metadata"][name]);
        let is_ignored = given.is_null() || given == "" || name == "deletionTimestamp" && !found.is_null();
        let message = format!("Invalid value: {given}: field is immutable");
        let cause = Cause { reason: CauseReason::FieldValueInvalid, field: format!("metadata.{name}"), message };
        (!is_ignored && given != found).then_some(cause)
    };
    let causes = ["uid", "deletionTimestamp", "deletionGracePeriodSeconds"].into_iter().filter_map(changed).collect();
    WriteError::invalid(kind, current, causes)
}

/// Removes repeated owner references, and returns the warning about them.
pub(super) fn dedup_owners(object: &mut Value) -> Option<String> {
    let owners = object.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut()?;
    let mut seen = BTreeSet::new();
    let repeated: Vec<Value> = owners.extract_if(.., |owner| !seen.insert(owner.to_string())).collect();
    let uids: Vec<&str> = repeated.iter().map(|owner| owner["uid"].as_str().unwrap_or_default()).collect();
    (!uids.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and \
             may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            uids.join(", ")
        )
    })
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
    // Upstream names the resource here, not the kind.
    WriteError::Invalid { group: kind.group, kind: kind.plural, name: text(object, "name").into(), causes: vec![cause] }
}

fn invalid_metadata(kind: &Kind, object: &Value, cause: Cause) -> WriteError {
    let name = text(object, "name").to_owned();
    WriteError::Invalid { group: kind.group, kind: kind.kind, name, causes: vec![cause] }
}
