//! Client-only validation of PersistentVolumes and their sources.

use serde_json::Value;

use crate::{kinds, schema};

use super::field::{Causes, Field, same, same_presence};
use super::frozen::volumes::{SOURCES, sources};
use super::frozen::{claims, pod};
use super::{names, storage};

const CSI_SECRETS: [&str; 4] =
    ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// Checks the volume spec inside a VolumeAttachment.
pub(super) fn inline_spec(spec: &Field<'_>, causes: &mut Causes) {
    const CONTEXT: &str = "in the context of inline volumes";
    for field in ["claimRef", "capacity", "nodeAffinity", "storageClassName"].map(|name| spec.child(name)) {
        if field.is_set() {
            causes.forbidden(&field, &format!("may not be specified {CONTEXT}"));
        }
    }
    if !spec.has("csi") {
        causes.required(&spec.child("csi"), &format!("has to be specified {CONTEXT}"));
    }
    claims::access_modes(&spec.child("accessModes"), "", causes);
    let (policy, mode) = (spec.child("persistentVolumeReclaimPolicy"), spec.child("volumeMode"));
    if !["", "Retain"].contains(&policy.text()) {
        causes.forbidden(&policy, &format!("may only be Retain {CONTEXT}"));
    }
    if mode.is_set() && mode.text() != "Filesystem" {
        causes.forbidden(&mode, &format!("may not specify volumeMode other than Filesystem {CONTEXT}"));
    }
    sources(spec, causes);
    local_affinity(spec, causes);
}

pub(super) fn node_affinity(spec: &Field<'_>, causes: &mut Causes) {
    let affinity = spec.child("nodeAffinity");
    if affinity.has("required") {
        pod::node_selector(&affinity.child("required"), causes);
    } else if affinity.is_set() {
        causes.required(&affinity.child("required"), "must specify required node constraints");
    } else {
        local_affinity(spec, causes);
    }
}

/// Reports the missing node affinity if the volume is a local one.
fn local_affinity(spec: &Field<'_>, causes: &mut Causes) {
    if SOURCES.into_iter().find(|name| spec.has(name)) == Some("local") {
        causes.required(&spec.child("nodeAffinity"), "Local volume requires node affinity");
    }
}

pub(super) fn attributes_class(spec: &Field<'_>, causes: &mut Causes) {
    let class = spec.child("volumeAttributesClassName");
    if !class.is_set() {
        return;
    }
    if class.text().is_empty() {
        causes.required(&class, "an empty string is disallowed");
    }
    causes.optional(&class, names::dns_subdomain);
    if !spec.has("csi") {
        causes.required(&spec.child("csi"), "has to be specified when using volumeAttributesClassName");
    }
}

pub(super) fn source(name: &str, source: &Field<'_>, causes: &mut Causes) {
    let secret = source.child("secretRef");
    match name {
        "csi" => return csi(source, causes),
        "local" => {
            let path = source.child("path");
            if causes.present(&path) && path.text().split('/').any(|part| part == "..") {
                causes.invalid(&path, "must not contain '..'");
            }
            return;
        }
        "cinder" | "storageos" if secret.is_set() => {
            causes.present(&secret.child("name"));
            causes.present(&secret.child("namespace"));
        }
        "iscsi" => return iscsi(source, causes),
        "azureFile" if source.has("secretNamespace") => drop(causes.present(&source.child("secretNamespace"))),
        "glusterfs" if source.has("endpointsNamespace") => {
            let namespace = source.child("endpointsNamespace");
            if namespace.text().is_empty() {
                causes.invalid(&namespace, "if the endpointnamespace is set, it must be a valid namespace name");
            }
            causes.optional(&namespace, names::dns_label);
        }
        _ => {}
    }
    pod::plugin_source(name, source, causes);
}

fn iscsi(source: &Field<'_>, causes: &mut Causes) {
    if source.has("secretRef") {
        causes.present(&source.child("secretRef").child("name"));
    }
    pod::plugin_source("iscsi", source, causes);
    // Upstream lists the prefixes only for a pod's volume.
    for cause in &mut causes.0 {
        if let Some(rest) = cause.message.strip_suffix(" starting with iqn, eui, or naa") {
            cause.message.truncate(rest.len());
        }
    }
}

fn csi(source: &Field<'_>, causes: &mut Causes) {
    storage::driver_name(&source.child("driver"), causes);
    causes.present(&source.child("volumeHandle"));
    for secret in CSI_SECRETS.map(|name| source.child(name)).iter().filter(|secret| secret.is_set()) {
        causes.named(&secret.child("name"), names::dns_subdomain);
        causes.named(&secret.child("namespace"), names::dns_label);
    }
}

/// Checks a PersistentVolume update.
pub(super) fn update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec"), old.child("spec"));
    let shape = schema::field(&kinds::PERSISTENT_VOLUME, &["spec"]).and_then(|spec| spec.shape.inner_struct());
    let differs = |name: &str| {
        let mut now = new.value[name].clone();
        // The secret for expansion may be added later.
        if let Some(csi) = now.as_object_mut().filter(|_| !old.child(name).has("controllerExpandSecretRef")) {
            csi.remove("controllerExpandSecretRef");
        }
        !same(&now, &old.value[name]) || shape.is_some_and(|spec| !same_presence(spec, name, &now, &old.value[name]))
    };
    if SOURCES.into_iter().any(differs) {
        let why = "spec.persistentvolumesource is immutable after creation";
        causes.forbidden(&new.child("persistentvolumesource"), why);
    }
    causes.immutable(&new.child("volumeMode").named("volumeMode"), &old.child("volumeMode"));
    if old.has("nodeAffinity")
        && !same(&stable_labels(&new.value["nodeAffinity"]), &stable_labels(&old.value["nodeAffinity"]))
    {
        causes.invalid(
            &new.child("nodeAffinity").named("nodeAffinity"),
            "field is immutable, except for updating from beta label to GA",
        );
    }
    if old.has("volumeAttributesClassName") && !new.has("volumeAttributesClassName") {
        causes.forbidden(&new.child("volumeAttributesClassName"), "update from non-nil value to nil is forbidden");
    }
}

/// Returns a node affinity with its beta labels renamed, which is the one change that an update may make to it.
fn stable_labels(affinity: &Value) -> Value {
    let mut affinity = affinity.clone();
    let terms = affinity.pointer_mut("/required/nodeSelectorTerms").and_then(Value::as_array_mut);
    let lists = terms.into_iter().flatten().filter_map(|term| term.get_mut("matchExpressions")?.as_array_mut());
    for key in lists.flatten().filter_map(|expression| expression.get_mut("key")) {
        if let Some((_, stable)) = key.as_str().and_then(super::warnings::renamed_node_label) {
            *key = stable.into();
        }
    }
    affinity
}
