//! Client-only defaults of workloads (`pkg/apis/apps/v1/defaults.go`).

use serde_json::Value;

use super::frozen::fill::fill;

/// Sets the default `maxUnavailable` of a StatefulSet's rolling update.
pub(super) fn max_unavailable(object: &mut Value) {
    let strategy = object.pointer_mut("/spec/updateStrategy").filter(|strategy| strategy["type"] == "RollingUpdate");
    if let Some(rolling) = strategy.and_then(|strategy| strategy.get_mut("rollingUpdate")?.as_object_mut()) {
        fill(rolling, "maxUnavailable", 1);
    }
}
