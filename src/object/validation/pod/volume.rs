//! Client-only validation of a pod's volumes.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::volume::unique_path;
use crate::validation::frozen::{meta, storage};
use crate::validation::names;

use super::certificates;

/// Maximum length of `name:targetPortal` of an iSCSI volume that has an initiator name.
const MAX_ISCSI_INTERFACE_BYTES: usize = 64;

/// Checks the names of the claims that are created for the ephemeral volumes of the pod named `pod`.
pub(in crate::validation) fn created_claims(pod: &str, volumes: &Field<'_>, causes: &mut Causes) {
    let mut created = BTreeSet::new();
    for name in volumes.items().filter(|volume| volume.has("ephemeral")).map(|volume| volume.child("name")) {
        let claim = format!("{pod}-{}", name.text());
        if !pod.is_empty() && !name.text().is_empty() {
            for why in names::dns_subdomain(&claim) {
                causes.invalid(&name, &format!("PVC name {}: {why}", quoted(&claim)));
            }
            created.insert(claim);
        }
    }
    for claim in volumes.items().map(|volume| volume.child("persistentVolumeClaim").child("claimName")) {
        if created.contains(claim.text()) {
            causes.invalid(&claim, "must not reference a PVC that gets created for an ephemeral volume");
        }
    }
}

pub(in crate::validation) fn iscsi_interface(volume: &Field<'_>, causes: &mut Causes) {
    let (name, iscsi) = (volume.child("name"), volume.child("iscsi"));
    let bytes = name.text().len() + 1 + iscsi.child("targetPortal").text().len();
    if iscsi.has("initiatorName") && bytes > MAX_ISCSI_INTERFACE_BYTES {
        let why = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                   iscsi.initiatorName is specified.";
        causes.invalid(&name, why);
    }
}

pub(in crate::validation) fn claim_template(template: &Field<'_>, causes: &mut Causes) {
    let metadata = template.child("metadata");
    meta::annotations(&metadata.child("annotations"), causes);
    meta::labels(&metadata.child("labels"), causes);
    for (name, value) in metadata.entries() {
        if !["annotations", "labels"].contains(&name) && value.is_set() && value.value != "" {
            causes.forbidden(&metadata.child(if name == "uid" { "uID" } else { name }), "cannot be set");
        }
    }
    storage::claim(template, causes);
}

pub(in crate::validation) fn certificate_sources<'a>(
    source: &Field<'_>,
    projection: &Field<'a>,
    used: &mut BTreeSet<&'a str>,
    causes: &mut Causes,
) {
    let (bundle, certificate) = (projection.child("clusterTrustBundle"), projection.child("podCertificate"));
    if bundle.is_set() {
        certificates::trust_bundle(&bundle, causes);
    }
    if certificate.is_set() {
        certificates::pod_certificate(&certificate, causes);
    }
    let files = certificates::CERTIFICATE_PATHS.map(|name| certificate.child(name));
    for path in files.into_iter().chain([bundle.child("path")]) {
        unique_path(source, path.text(), path.text(), used, causes);
    }
}
