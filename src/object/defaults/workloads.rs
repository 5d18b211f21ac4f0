//! Dispatch of the defaults of pods and of the kinds that create them.

use serde_json::Value;

use crate::Kind;

use super::{apps, pod};

/// Applies the defaults that merge repair skips.
pub(super) fn on_client_write(kind: &Kind, object: &mut Value) {
    match kind.plural {
        "pods" => pod::on_client_write(object),
        "statefulsets" => apps::max_unavailable(object),
        _ => {}
    }
}
