//! Frozen defaults of storage and networking kinds (`pkg/apis/{core,storage,networking}/v1/defaults.go`).

use serde_json::{Value, json};

use super::fill::{Members, each, ensure_object, fill, fill_text, object_mut, resources};

/// Sets the defaults of a PersistentVolume.
pub(super) fn volume(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill_text(spec, "persistentVolumeReclaimPolicy", "Retain");
    fill(spec, "volumeMode", "Filesystem");
    resources(spec, "capacity");
    if let Some(path) = object_mut(spec, "hostPath") {
        fill(path, "type", "");
    }
}

/// Sets the defaults of a PersistentVolumeClaim.
pub(super) fn claim(object: &mut Value) {
    if let Some(claim) = object.as_object_mut() {
        claim_of(claim);
    }
}

/// Sets the defaults of a claim or of a StatefulSet's volume claim template.
pub(super) fn claim_of(claim: &mut Members) {
    let Some(spec) = ensure_object(claim, "spec") else { return };
    fill(spec, "volumeMode", "Filesystem");
    if let Some(requirements) = object_mut(spec, "resources") {
        resources(requirements, "limits");
        resources(requirements, "requests");
    }
}

/// Sets the defaults of a StorageClass.
pub(super) fn class(object: &mut Value) {
    let Some(class) = object.as_object_mut() else { return };
    fill(class, "reclaimPolicy", "Delete");
    fill(class, "volumeBindingMode", "Immediate");
}

/// Sets the defaults of a CSIDriver.
pub(super) fn driver(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill(spec, "attachRequired", true);
    for off in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        fill(spec, off, false);
    }
    fill(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if spec.get("volumeLifecycleModes").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        spec.insert("volumeLifecycleModes".into(), json!(["Persistent"]));
    }
}

/// Sets the defaults of an IngressClass.
pub(super) fn ingress_class(object: &mut Value) {
    let spec = object.as_object_mut().and_then(|o| object_mut(o, "spec"));
    if let Some(parameters) = spec.and_then(|spec| object_mut(spec, "parameters")) {
        fill(parameters, "scope", "Cluster");
    }
}

/// Sets the defaults of a NetworkPolicy. `policyTypes` defaults to `Ingress`, plus `Egress` if there are egress rules.
pub(super) fn network_policy(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    for rule in ["ingress", "egress"] {
        for rule in each(spec, rule) {
            each(rule, "ports").for_each(|port| fill(port, "protocol", "TCP"));
        }
    }
    if spec.get("policyTypes").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        let egress = spec.get("egress").and_then(Value::as_array).is_some_and(|rules| !rules.is_empty());
        let types = if egress { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) };
        spec.insert("policyTypes".into(), types);
    }
}

/// Sets the default port protocol of an Endpoints object.
pub(super) fn endpoints(object: &mut Value) {
    for subset in object.as_object_mut().into_iter().flat_map(|o| each(o, "subsets")) {
        each(subset, "ports").for_each(|port| fill_text(port, "protocol", "TCP"));
    }
}
