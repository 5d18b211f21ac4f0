//! Applies the JSON patch of a mutating webhook.

use std::fmt::Display;

use serde_json::Value;

use skein_object::admission::Hook;
use skein_object::decode::{self, Target};
use skein_object::raw::Raw;
use skein_object::write::Part;
use skein_object::{Kind, patch};

use crate::status::Status;

use super::proposed::{ProposedWrite, converted};

/// Patches `object`, which is in the form of the request, with a patch that was written for `form`.
///
/// # Errors
/// 500 if the patch does not apply, exceeds the bounds of a client's patch, or leaves fields of the wrong type. As
/// upstream, `failurePolicy: Ignore` does not cover this: the webhook answered, and wanted the object changed.
pub(super) fn apply(
    hook: &Hook,
    proposed: &ProposedWrite<'_>,
    form: &'static Kind,
    object: Value,
    patch: &[u8],
) -> Result<Value, Status> {
    let failed =
        |why: &dyn Display| Status::internal(format!("failed to apply the patch of webhook {:?}: {why}", hook.name));
    let in_version = converted(proposed.part, object, proposed.key.kind, form);
    let patched = patch::apply_json(&in_version, patch).map_err(|why| failed(&why))?;
    if !patched.is_object() {
        return Err(failed(&"the result is not an object"));
    }
    // Conversion and LimitRanges index into the object before it is decoded.
    if proposed.action.is_none() && proposed.part != Part::Scale && !form.is_custom() {
        decode::typed(&Target::of(form), Raw::from(patched.clone())).map_err(|why| failed(&why))?;
    }
    Ok(converted(proposed.part, patched, form, proposed.key.kind))
}
