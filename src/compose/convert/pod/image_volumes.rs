//! The container option that keeps the data in the `VOLUME`s of a service's image, which only its node may know.

use serde_json::{Value, json};

use super::process;
use crate::convert::context::{Context, Pod, Service};
use crate::convert::conversion::WorkloadKind;
use crate::convert::names::image_volumes_version;
use crate::convert::report::warn;
use crate::convert::settings::{REPLICATION, quantity};
use crate::convert::value::{is_set, scalar};

/// Returns the option `imageVolumes` of a service in `pod`.
pub fn option(cx: &mut Context<'_>, service: &Service<'_>, pod: &Pod<'_>, kind: WorkloadKind) -> Value {
    // Such replicas have no number of their own, so two of them would write to one claim.
    let is_unnumbered = kind == WorkloadKind::Job || is_set(pod.owner.spec.deploy().update_config().json());
    if is_unnumbered && pod.replicas > Some(1) {
        let (key, cause) = match kind {
            WorkloadKind::Job if is_set(service.spec.scale()) => ("scale", "as a Job"),
            WorkloadKind::Job => ("deploy.replicas", "as a Job"),
            _ => ("deploy.update_config", "under update_config"),
        };
        let message =
            format!("with several replicas {cause}, any VOLUME of its image is new in each pod and goes with it");
        warn(cx, service, key, &message);
        return json!({});
    }
    let ids = cx.target.image_ids.get(service.name).map_or("", String::as_str);
    let version = image_volumes_version(&process::image(cx, service), ids);
    let mut option = json!({ "claim": service.label, "version": version });
    let defaults = cx.project.view().settings();
    for key in REPLICATION.into_iter().filter(|key| !scalar(&defaults.json()[key]).is_empty()) {
        option["replication"][key] = scalar(&defaults.json()[key]).into();
    }
    if defaults.json()["copy-mode"] == "sync" && defaults.copies().is_null() {
        option["replication"]["copies"] = "1".into();
    }
    if let Some(size) = quantity(defaults.size()) {
        option["size"] = size.into();
    }
    // Most images have no `VOLUME`, so replication alone must not replace the pods. `up` annotates the claims instead.
    let is_same = |present: &&Value| ["claim", "version", "size"].iter().all(|key| present[key] == option[key]);
    let Some(mut present) = cx.target.image_volumes.get(&service.label).filter(is_same).cloned() else { return option };
    if let Some(fields) = present.as_object_mut() {
        fields.remove("shareWith");
    }
    present
}
