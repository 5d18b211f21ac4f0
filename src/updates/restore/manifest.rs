//! Turns a stored object into a manifest, by removing what its cluster had assigned to it.

use serde_json::Value;

use skein_object::Key;
use skein_state::storage::{IMPORT, PROMOTE, items, text};

use super::{built_in, each, remove, remove_if};

/// The type of a Secret that holds a token signed by its cluster.
pub const TOKEN: &str = "kubernetes.io/service-account-token";

/// The annotations that record the state of the saved object, or ask for an action on it.
const BOOKKEEPING: &[&str] = &[
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "skein.dev/awake-until",
    "skein.dev/finalized",
    "skein.dev/node-missing-since",
    "skein.dev/update-apply",
    "skein.dev/update-check",
    "skein.dev/update-status",
    "storageclass.kubernetes.io/is-default-class",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    PROMOTE,
    crate::rollback::REQUEST,
];
/// The labels that the API server derives from a Job's uid and name.
const JOB_LABELS: &[&str] =
    &["batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name", "controller-uid", "job-name"];

/// Returns the manifest of an object.
pub fn of(key: &Key, stored: &Value) -> Value {
    let mut object = stored.clone();
    remove(&mut object, "", &["status"]);
    remove_if(&mut object, "/metadata", &|field| !matches!(field, "name" | "namespace" | "labels" | "annotations"));
    remove(&mut object, "/metadata/annotations", BOOKKEEPING);
    match built_in(key) {
        "Job" if stored["spec"]["manualSelector"] != true => {
            remove(&mut object, "/spec", &["selector"]);
            remove(&mut object, "/metadata/labels", JOB_LABELS);
            remove(&mut object, "/spec/template/metadata/labels", JOB_LABELS);
        }
        "Pod" => {
            remove(&mut object, "/spec", &["ephemeralContainers", "priority", "preemptionPolicy", "overhead"]);
            let names_node = |manager: &Value| manager["fieldsV1"]["f:spec"]["f:nodeName"].is_object();
            if !items(&stored["metadata"]["managedFields"]).any(names_node) {
                remove(&mut object, "/spec", &["nodeName"]);
            }
        }
        "PriorityClass" => remove(&mut object, "", &["globalDefault"]),
        "Secret" if stored["type"] == TOKEN => remove(&mut object, "", &["data"]),
        _ => {}
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|_, value| value.as_object().is_none_or(|map| !map.is_empty()));
    }
    object
}

/// Makes a claim ask for a new, empty volume.
pub fn unbind(claim: &mut Value) {
    remove(claim, "/spec", &["volumeName", "dataSource", "dataSourceRef", "selector"]);
    remove(claim, "/metadata/annotations", &[IMPORT]);
}

/// Returns a manifest as an update of `live`, which keeps what the cluster has assigned.
pub fn as_update(key: &Key, manifest: &Value, live: &Value) -> Value {
    let mut object = manifest.clone();
    keep(&mut object["metadata"], &live["metadata"], &["resourceVersion", "finalizers", "ownerReferences"]);
    for name in BOOKKEEPING {
        if let Some(value) = live["metadata"]["annotations"].get(name) {
            object["metadata"]["annotations"][name] = value.clone();
        }
    }
    if built_in(key) == "Service" && has_address(manifest) && has_address(live) {
        keep(&mut object["spec"], &live["spec"], &["clusterIP", "clusterIPs"]);
    }
    object
}

fn keep(object: &mut Value, live: &Value, names: &[&str]) {
    for (name, value) in names.iter().filter_map(|name| Some((name, live.get(name)?))) {
        object[name] = value.clone();
    }
}

fn has_address(service: &Value) -> bool {
    service["spec"]["clusterIP"] != "None" && service["spec"]["type"] != "ExternalName"
}

/// Gives up the cluster IP or node port that the API server has refused with `message`, so that it assigns another.
/// Returns its description, or `None` if the refusal has another reason.
pub fn release_addresses(key: &Key, service: &mut Value, message: &str) -> Option<String> {
    let is_unavailable = message.contains("already allocated") || message.contains("not in the valid range");
    let spec = service.get_mut("spec").filter(|_| is_unavailable && built_in(key) == "Service")?;
    if message.contains("spec.clusterIP") {
        remove(spec, "", &["clusterIPs"]);
        return Some(format!("cluster IP {}", text(&spec.as_object_mut()?.remove("clusterIP")?)));
    }
    let mut released = None;
    for (path, field) in [("", "healthCheckNodePort"), ("ports/*", "nodePort")] {
        each(spec, path, &mut |holder| {
            if message.contains(&format!(".{field}: Invalid value: {}:", holder[field])) {
                released = Some(format!("node port {}", holder[field]));
                remove(holder, "", &[field]);
            }
        });
    }
    released
}
