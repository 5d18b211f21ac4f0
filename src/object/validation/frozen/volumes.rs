//! Frozen validation of PersistentVolumes and their sources.

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{claims, names};

/// The volume sources, in the order in which upstream looks for them.
pub(crate) const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

/// Checks a PersistentVolume.
pub(super) fn volume(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    claims::access_modes(&spec.child("accessModes"), "", causes);
    capacity(&spec.child("capacity"), causes);
    let policy = spec.child("persistentVolumeReclaimPolicy");
    causes.one_of(&policy, &["Delete", "Recycle", "Retain"]);
    sources(&spec, causes);
    causes.supported(&spec.child("volumeMode"), &["Block", "Filesystem"]);
    causes.strict(|causes| {
        client::volumes::node_affinity(&spec, causes);
        let path = spec.child("hostPath").child("path").text();
        if policy.text() == "Recycle" && path.starts_with('/') && path.split('/').all(|part| ["", "."].contains(&part))
        {
            causes.forbidden(&policy, "may not be 'recycle' for a hostPath mount of '/'");
        }
        causes.optional(&spec.child("storageClassName"), names::dns_subdomain);
        client::volumes::attributes_class(&spec, causes);
    });
}

fn capacity(capacity: &Field<'_>, causes: &mut Causes) {
    if capacity.len() == 0 {
        causes.required(capacity, "");
    }
    if !capacity.has("storage") || capacity.len() > 1 {
        causes.not_supported_as(capacity, &capacity.value.to_string(), &["storage"]);
    }
    for (_, amount) in capacity.entries() {
        if let Some(negative) = amount.quantity().filter(|q| q.is_negative()) {
            causes.invalid_as(&amount, &negative.value().to_string(), "must be a valid resource quantity");
        }
        claims::positive(&amount, causes);
    }
}

pub(crate) fn sources(spec: &Field<'_>, causes: &mut Causes) {
    let mut present = SOURCES.into_iter().filter(|name| spec.has(name));
    match present.next() {
        Some(name) => {
            causes.strict(|causes| {
                client::volumes::source(name, &renamed(spec, name, "gcePersistentDisk", "persistentDisk"), causes);
            });
        }
        None => causes.required(spec, "must specify a volume type"),
    }
    // Upstream tolerates a FlexVolume beside an earlier source.
    for name in present.filter(|name| *name != "flexVolume") {
        causes.forbidden(&renamed(spec, name, "cephfs", "cephFS"), "may not specify more than 1 volume type");
    }
}

/// Returns the source `name`. If it is `from`, its path ends in `to`, as in upstream's errors.
fn renamed<'a>(spec: &Field<'a>, name: &str, from: &str, to: &str) -> Field<'a> {
    spec.child(name).named(spec.child(if name == from { to } else { name }).path)
}
