//! JSON patch (RFC 6902), with upstream's limits.

use std::collections::BTreeSet;

use json_patch::jsonptr::Pointer;
use json_patch::{PatchOperation, patch_unsafe};
use serde_json::Value;

use crate::raw::{MAX_DEPTH, Raw, report};

use super::{PatchError, Patched};

/// Maximum number of operations in a patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;

/// Maximum total bytes that `copy` operations may add. Without a limit, copying an object into itself 30 times exhausts
/// memory.
const MAX_COPIED_BYTES: usize = 3 << 20;

pub(super) fn apply(current: &Value, patch: &[u8]) -> Result<Patched, PatchError> {
    let malformed = |why: &dyn std::fmt::Display| PatchError::Malformed(format!("error decoding patch: {why}"));
    let raw = Raw::json(patch).map_err(|e| malformed(&e))?;
    let errors = field_errors(&raw);
    let Raw::List(operations) = raw else {
        return Err(malformed(&"json: cannot unmarshal into Go value of type []handlers.jsonPatchOp"));
    };
    if operations.len() > MAX_OPERATIONS {
        return Err(PatchError::TooLarge(format!(
            "The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
            operations.len()
        )));
    }
    let operations: Vec<PatchOperation> = operations
        .into_iter()
        .map(|operation| serde_json::from_value(operation.into_value()).map_err(|e| malformed(&e)))
        .collect::<Result<_, _>>()?;
    let mut value = current.clone();
    let mut copied = 0;
    for operation in &operations {
        if tests_absent_field_for_null(&value, operation) {
            continue;
        }
        check(&value, operation, &mut copied)?;
        patch_unsafe(&mut value, std::slice::from_ref(operation)).map_err(|e| inapplicable(operation, &e.kind))?;
    }
    let resource_version = operations.iter().rev().find_map(resource_version_of);
    Ok(Patched { error_text: value.to_string(), value, field_errors: errors, resource_version })
}

/// Returns whether `operation` tests an absent field for null. Upstream's library treats absent as null, and clients
/// rely on that to check that a field has not been added yet.
fn tests_absent_field_for_null(value: &Value, operation: &PatchOperation) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    let container = test.path.parent().and_then(|parent| value.pointer(parent.as_str()));
    test.value.is_null() && container.is_some_and(Value::is_object) && value.pointer(test.path.as_str()).is_none()
}

/// Rejects an operation that would make the object larger or deeper than a request body may be.
fn check(value: &Value, operation: &PatchOperation, copied: &mut usize) -> Result<(), PatchError> {
    let (path, moved) = match operation {
        PatchOperation::Add(op) => (&op.path, Some(&op.value)),
        PatchOperation::Replace(op) => (&op.path, Some(&op.value)),
        PatchOperation::Copy(op) => (&op.path, charge_copy(value, &op.from, copied)?),
        // Measuring depth costs as much as copying, so do it only for moves to a deeper path.
        PatchOperation::Move(op) if op.path.count() > op.from.count() => {
            (&op.path, charge_copy(value, &op.from, copied)?)
        }
        PatchOperation::Move(_) | PatchOperation::Remove(_) | PatchOperation::Test(_) => return Ok(()),
    };
    if path.count() + moved.map_or(0, depth) > MAX_DEPTH {
        return Err(PatchError::TooLarge("exceeded max depth".into()));
    }
    Ok(())
}

/// Returns the source value of a copy and adds its size to `copied`.
fn charge_copy<'a>(value: &'a Value, from: &Pointer, copied: &mut usize) -> Result<Option<&'a Value>, PatchError> {
    let source = value.pointer(from.as_str());
    *copied += source.map_or(0, |source| source.to_string().len());
    if *copied > MAX_COPIED_BYTES {
        return Err(PatchError::TooLarge(format!(
            "Unable to complete the copy, the accumulated size increase of copy is {copied}, exceeding the limit \
             {MAX_COPIED_BYTES}"
        )));
    }
    Ok(source)
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or_default(),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or_default(),
        _ => 0,
    }
}

fn inapplicable(operation: &PatchOperation, kind: &json_patch::PatchErrorKind) -> PatchError {
    let (name, path) = (name(operation), operation.path());
    PatchError::Inapplicable(match kind {
        json_patch::PatchErrorKind::TestFailed => format!("testing value {path} failed: test failed"),
        _ => format!("{name} operation does not apply: doc is missing path: {:?}: {kind}", path.as_str()),
    })
}

fn name(operation: &PatchOperation) -> &'static str {
    match operation {
        PatchOperation::Add(_) => "add",
        PatchOperation::Remove(_) => "remove",
        PatchOperation::Replace(_) => "replace",
        PatchOperation::Move(_) => "move",
        PatchOperation::Copy(_) => "copy",
        PatchOperation::Test(_) => "test",
    }
}

/// Returns the field validation errors of a patch: unknown and duplicate members of its operations.
fn field_errors(patch: &Raw) -> Vec<String> {
    let mut found = Vec::new();
    let Raw::List(operations) = patch else { return found };
    for (i, operation) in operations.iter().enumerate() {
        let Raw::Object(members) = operation else { continue };
        let mut seen = BTreeSet::new();
        for (name, _) in members {
            let path = format!("[{i}].{name}");
            if !["op", "path", "from", "value"].contains(&name.as_str()) {
                report(&mut found, "json patch unknown field", &path);
            } else if !seen.insert(name) {
                report(&mut found, "json patch duplicate field", &path);
            }
        }
    }
    found
}

/// Returns the `resourceVersion` that an operation sets or tests. Either acts as a precondition.
fn resource_version_of(operation: &PatchOperation) -> Option<String> {
    let (path, value) = match operation {
        PatchOperation::Add(op) => (&op.path, &op.value),
        PatchOperation::Replace(op) => (&op.path, &op.value),
        PatchOperation::Test(op) => (&op.path, &op.value),
        _ => return None,
    };
    let version = match path.as_str() {
        "/metadata/resourceVersion" => value,
        "/metadata" => &value["resourceVersion"],
        _ => return None,
    };
    version.as_str().map(str::to_owned)
}
