//! The defaults of a client's write that merge repair skips, for the kinds without a module of their own.

use serde_json::{Value, json};

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;

use crate::Kind;

use super::core::spec_of;
use super::frozen::fill::{Members, each, ensure_object, fill, fill_number, fill_text, object_mut, resources, text_of};
use super::service;

/// Default of a PodCertificateRequest's `maxExpirationSeconds`: one day.
const POD_CERTIFICATE_SECONDS: i64 = 86_400;

/// Applies the defaults of `kind`.
pub(super) fn apply(kind: &Kind, object: &mut Value) {
    let Some(root) = object.as_object_mut() else { return };
    object_mut(root, "status").into_iter().for_each(|status| status_defaults(kind, status));
    match kind.plural {
        "serviceaccounts" => each(root, "secrets").for_each(|secret| secret.retain(|name, _| name == "name")),
        "endpointslices" => each(root, "endpoints").for_each(|endpoint| drop(endpoint.remove("deprecatedTopology"))),
        "namespaces" => namespace(root),
        _ => spec_of(object).into_iter().for_each(|spec| spec_defaults(kind, spec)),
    }
}

fn status_defaults(kind: &Kind, status: &mut Members) {
    match kind.plural {
        "nodes" => drop(status.remove("config")),
        "persistentvolumeclaims" => {
            resources(status, "capacity");
            resources(status, "allocatedResources");
        }
        "resourceclaims" => {
            let devices = object_mut(status, "allocation").and_then(|allocation| object_mut(allocation, "devices"));
            devices.into_iter().flat_map(|devices| each(devices, "results")).for_each(tolerations);
        }
        _ => {}
    }
}

fn spec_defaults(kind: &Kind, spec: &mut Members) {
    match kind.plural {
        "services" => service::on_client_write(spec),
        "nodes" => node(spec),
        "persistentvolumes" => volume_sources(spec),
        "persistentvolumeclaims" => data_sources(spec),
        "volumeattachments" => {
            let inline = object_mut(spec, "source").and_then(|source| object_mut(source, "inlineVolumeSpec"));
            inline.into_iter().for_each(volume_sources);
        }
        // These fields belong to coordinated leader election, which upstream has switched off.
        "leases" => spec.retain(|name, _| name != "strategy" && name != "preferredHolder"),
        "podcertificaterequests" => fill(spec, "maxExpirationSeconds", POD_CERTIFICATE_SECONDS),
        "resourceclaims" => device_requests(spec),
        "resourceclaimtemplates" => object_mut(spec, "spec").into_iter().for_each(device_requests),
        _ => {}
    }
}

/// Adds the finalizer that empties a new namespace to those that the client gave.
fn namespace(root: &mut Members) {
    let is_new = object_mut(root, "metadata").is_some_and(|meta| text_of(meta, "uid").is_empty());
    let finalizers = ensure_object(root, "spec").and_then(|spec| spec.get_mut("finalizers")?.as_array_mut());
    if let Some(finalizers) = finalizers.filter(|all| is_new && all.iter().all(|name| name != "kubernetes")) {
        finalizers.push("kubernetes".into());
    }
}

/// Makes `podCIDR` the first of `podCIDRs`. If they disagree, the older field wins.
fn node(spec: &mut Members) {
    spec.remove("configSource");
    let first = spec.get("podCIDRs").and_then(|all| all[0].as_str()).unwrap_or_default().to_owned();
    match text_of(spec, "podCIDR").to_owned() {
        one if one == first => {}
        one if one.is_empty() => fill_text(spec, "podCIDR", &first),
        one => drop(spec.insert("podCIDRs".into(), json!([one]))),
    }
}

fn volume_sources(spec: &mut Members) {
    const DEFAULTS: [(&str, &str, &str); 9] = [
        ("rbd", "pool", "rbd"),
        ("rbd", "user", "admin"),
        ("rbd", "keyring", "/etc/ceph/keyring"),
        ("iscsi", "iscsiInterface", "default"),
        ("scaleIO", "storageMode", "ThinProvisioned"),
        ("scaleIO", "fsType", "xfs"),
        ("azureDisk", "cachingMode", "ReadWrite"),
        ("azureDisk", "kind", "Shared"),
        ("azureDisk", "fsType", "ext4"),
    ];
    for (name, field, value) in DEFAULTS {
        match object_mut(spec, name) {
            Some(source) if name == "azureDisk" => fill(source, field, value),
            Some(source) => fill_text(source, field, value),
            None => {}
        }
    }
    object_mut(spec, "azureDisk").into_iter().for_each(|disk| fill(disk, "readOnly", false));
    object_mut(spec, "hostPath").into_iter().for_each(|path| fill(path, "type", ""));
}

/// Mirrors a claim's `dataSource` and `dataSourceRef`. As upstream, it first drops a
/// lone `dataSource` that is neither a claim nor a snapshot.
pub(crate) fn data_sources(spec: &mut Members) {
    let mut take = |name: &str| spec.remove(name).filter(Value::is_object);
    let any = take("dataSourceRef");
    let local = take("dataSource").filter(|source| {
        let id = (source["apiGroup"].as_str().unwrap_or_default(), source["kind"].as_str().unwrap_or_default());
        any.is_some() || matches!(id, ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot"))
    });
    let mut mirrored = any.clone().filter(|any| any["namespace"].as_str().is_none_or(str::is_empty));
    mirrored.iter_mut().filter_map(Value::as_object_mut).for_each(|source| drop(source.remove("namespace")));
    spec.extend(any.or_else(|| local.clone()).map(|source| ("dataSourceRef".into(), source)));
    spec.extend(local.or(mirrored).map(|source| ("dataSource".into(), source)));
}

fn device_requests(spec: &mut Members) {
    for request in object_mut(spec, "devices").into_iter().flat_map(|devices| each(devices, "requests")) {
        object_mut(request, "exactly").into_iter().for_each(device_request);
        each(request, "firstAvailable").for_each(device_request);
    }
}

fn device_request(request: &mut Members) {
    fill_text(request, "allocationMode", "ExactCount");
    if text_of(request, "allocationMode") == "ExactCount" {
        fill_number(request, "count", 1);
    }
    tolerations(request);
}

fn tolerations(parent: &mut Members) {
    each(parent, "tolerations").for_each(|toleration| fill_text(toleration, "operator", "Equal"));
}

/// Sets the times that the API server fills in.
pub(super) fn stamp(kind: &Kind, new: &mut Members, old: &Value, now: Wall) {
    let now = Value::from(now.whole_seconds().to_string());
    let added = |taint: &mut Members| fill(taint, "timeAdded", now.clone());
    match (kind.plural, object_mut(new, if kind.group == "resource.k8s.io" { "spec" } else { "status" })) {
        ("certificatesigningrequests", Some(status)) => condition_times(status, &old["status"], &now),
        ("persistentvolumes", Some(status)) => {
            let before = &old["status"]["lastPhaseTransitionTime"];
            let is_transition = status.get("phase") != old["status"].get("phase");
            if is_transition
                && status.get("lastPhaseTransitionTime").is_none_or(|time| time.is_null() || time == before)
            {
                status.insert("lastPhaseTransitionTime".into(), now);
            } else if !before.is_null() {
                fill(status, "lastPhaseTransitionTime", before.clone());
            }
        }
        ("devicetaintrules", Some(spec)) => object_mut(spec, "taint").into_iter().for_each(added),
        ("resourceslices", Some(spec)) => {
            each(spec, "devices").flat_map(|device| each(device, "taints")).for_each(added);
        }
        _ => {}
    }
}

fn condition_times(status: &mut Members, old: &Value, now: &Value) {
    let id = |kind: &str, state: &str| (kind.to_owned(), state.to_owned());
    let before = old["conditions"].as_array().into_iter().flatten().filter_map(Value::as_object);
    let before = before.filter_map(|c| {
        Some((
            id(text_of(c, "type"), text_of(c, "status")),
            c.get("lastTransitionTime").filter(|time| time.is_string())?,
        ))
    });
    let before: std::collections::BTreeMap<_, _> = before.into_map();
    for condition in each(status, "conditions") {
        let since = before.get(&id(text_of(condition, "type"), text_of(condition, "status"))).copied().unwrap_or(now);
        fill(condition, "lastUpdateTime", now.clone());
        fill(condition, "lastTransitionTime", since.clone());
    }
}
