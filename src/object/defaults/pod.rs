//! Client-only defaults of pods.

use serde_json::Value;

use super::frozen::fill::{Members, each, fill, object_mut, resources};

/// Sets the defaults of a Pod that stored pods may lack.
pub(super) fn on_client_write(object: &mut Value) {
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        reported_resources(status);
        for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
            each(status, list).for_each(reported_resources);
        }
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for disk in each(spec, "volumes").filter_map(|volume| object_mut(volume, "azureDisk")) {
        fill(disk, "readOnly", false);
    }
}

/// Rounds the quantities in the status of a pod or container.
fn reported_resources(status: &mut Members) {
    resources(status, "allocatedResources");
    if let Some(requirements) = object_mut(status, "resources") {
        resources(requirements, "limits");
        resources(requirements, "requests");
    }
}
