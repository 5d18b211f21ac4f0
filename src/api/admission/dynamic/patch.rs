//! Applies the JSON patch of a mutating webhook.

use std::fmt::Display;

use serde_json::Value;

use skein_object::admission::Hook;
use skein_object::decode::{self, Target};
use skein_object::raw::Raw;
use skein_object::{Kind, patch};

use crate::serving::status::Status;

use super::proposed::ProposedWrite;

/// Patches `object`, which is in the version `form`.
///
/// # Errors
/// 500 if the patch does not apply, exceeds the bounds of a client's patch, or leaves fields of the wrong type. As
/// upstream, `failurePolicy: Ignore` does not cover this: the webhook answered, and wanted the object changed.
pub(super) fn apply(
    hook: &Hook,
    proposed: &ProposedWrite<'_>,
    form: &'static Kind,
    object: &Value,
    patch: &[u8],
) -> Result<Value, Status> {
    let failed =
        |why: &dyn Display| Status::internal(format!("failed to apply the patch of webhook {:?}: {why}", hook.name));
    let patched = patch::apply_json(object, patch).map_err(|why| failed(&why))?;
    if !patched.is_object() {
        return Err(failed(&"the result is not an object"));
    }
    // Conversion and LimitRanges index into the object before it is decoded.
    if proposed.is_object() && !form.is_custom() {
        decode::typed(&Target::of(form), Raw::from(patched.clone())).map_err(|why| failed(&why))?;
    }
    Ok(patched)
}
