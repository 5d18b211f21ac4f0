//! Client-only validation of the volume sources that name storage outside the pod: disks, network file systems and host
//! paths.

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::volume::require_fields;
use crate::validation::names;

const MAX_DRIVER_NAME_BYTES: usize = 63;
const MAX_TENANT_BYTES: usize = 64;

pub(in crate::validation) fn cloud_disk(source: &Field<'_>, id: &str, causes: &mut Causes) {
    require_fields(source, &[id], causes);
    one_byte(&source.child("partition"), "must be between 1 and 255, inclusive", causes);
}

fn one_byte(number: &Field<'_>, why: &str, causes: &mut Causes) {
    if number.number().is_some_and(|number| !(0..=255).contains(&number)) {
        causes.invalid(number, why);
    }
}

pub(in crate::validation) fn with_secret(source: &Field<'_>, id: &str, causes: &mut Causes) {
    require_fields(source, &[id], causes);
    if source.has("secretRef") {
        require_fields(&source.child("secretRef"), &["name"], causes);
    }
}

pub(in crate::validation) fn azure_disk(source: &Field<'_>, causes: &mut Causes) {
    require_fields(source, &["diskName", "diskURI"], causes);
    causes.supported(&source.child("cachingMode"), &["None", "ReadOnly", "ReadWrite"]);
    let (kind, uri) = (source.child("kind"), source.child("diskURI"));
    causes.supported(&kind, &["Dedicated", "Managed", "Shared"]);
    let (prefix, rest) = match kind.text() {
        "Managed" => {
            ("/subscriptions/", "{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}")
        }
        _ => ("https://", "{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"),
    };
    if kind.is_set() && !uri.text().starts_with(prefix) {
        causes.not_supported(&uri, &[&format!("{prefix}{rest}")]);
    }
}

pub(in crate::validation) fn csi(source: &Field<'_>, causes: &mut Causes) {
    let (driver, secret) = (source.child("driver"), source.child("nodePublishSecretRef"));
    if driver.text().len() > MAX_DRIVER_NAME_BYTES {
        causes.too_long(&driver, MAX_DRIVER_NAME_BYTES);
    }
    if !driver.text().is_empty() {
        causes.invalid_each(&driver, names::dns_subdomain(&driver.text().to_lowercase()));
    }
    if secret.is_set() {
        require_fields(&secret, &["name"], causes);
        causes.optional(&secret.child("name").named(source.child("name").path), names::dns_subdomain);
    }
}

pub(in crate::validation) fn fibre_channel(source: &Field<'_>, causes: &mut Causes) {
    let (targets, lun) = (source.child("targetWWNs"), source.child("lun"));
    match (targets.len() > 0, source.child("wwids").len() > 0) {
        (false, false) => causes.required(&targets, "must specify either targetWWNs or wwids, but not both"),
        (true, true) => causes.invalid(&targets, "targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    if targets.len() > 0 {
        if !lun.is_set() {
            causes.required(&lun, "lun is required if targetWWNs is specified");
        }
        one_byte(&lun, "must be between 0 and 255, inclusive", causes);
    }
}

pub(in crate::validation) fn flex(source: &Field<'_>, causes: &mut Causes) {
    require_fields(source, &["driver"], causes);
    for (key, option) in source.child("options").entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or(key).to_lowercase());
        if [".kubernetes.io", ".k8s.io"].iter().any(|reserved| domain.ends_with(reserved)) {
            causes.invalid_as(&option, &quoted(key), "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

pub(in crate::validation) fn flocker(source: &Field<'_>, causes: &mut Causes) {
    let name = source.child("datasetName");
    match (name.text().is_empty(), source.child("datasetUUID").text().is_empty()) {
        (true, true) => causes.required(source, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            causes.invalid_as(
                source,
                "\"resource\"",
                "datasetName and datasetUUID can not be specified simultaneously",
            );
        }
        _ => {}
    }
    if name.text().contains('/') {
        causes.invalid(&name, "must not contain '/'");
    }
}

pub(in crate::validation) fn iscsi(source: &Field<'_>, causes: &mut Causes) {
    let (target, initiator) = (source.child("iqn"), source.child("initiatorName"));
    if !target.text().is_empty() {
        iscsi_name(&target, causes);
    }
    one_byte(&source.child("lun"), "must be between 0 and 255, inclusive", causes);
    let authenticates = source.child("chapAuthDiscovery").is_true() || source.child("chapAuthSession").is_true();
    if authenticates && !source.has("secretRef") {
        causes.required(&source.child("secretRef"), "");
    }
    if initiator.is_set() {
        iscsi_name(&initiator.named(source.child("initiatorname").path), causes);
    }
}

fn iscsi_name(name: &Field<'_>, causes: &mut Causes) {
    let text = name.text();
    let is_id =
        |len: usize| text.get(4..).is_some_and(|id| id.len() == len && id.bytes().all(|b| b.is_ascii_alphanumeric()));
    let is_valid = match text.get(..3) {
        Some("iqn") => is_iqn(text),
        Some("eui") => is_id(16),
        Some("naa") => is_id(32),
        _ => return causes.invalid(name, "must be valid format starting with iqn, eui, or naa"),
    };
    if !is_valid {
        causes.invalid(name, "must be valid format");
    }
}

/// Returns whether `text` has the form `iqn.YYYY-MM.authority:name`.
fn is_iqn(text: &str) -> bool {
    let Some((head, name)) = text.split_once(':') else { return false };
    let mut head = head.bytes();
    let is_dated = b"iqn.0000-00."
        .iter()
        .all(|form| head.next().is_some_and(|byte| if *form == b'0' { byte.is_ascii_digit() } else { byte == *form }));
    is_dated
        && head.len() > 0
        && head.all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        && !name.is_empty()
        && !name.contains(|c: char| c.is_ascii_whitespace() || ",;*&$|".contains(c))
}

pub(in crate::validation) fn quobyte(source: &Field<'_>, causes: &mut Causes) {
    const FORM: &str = "must be a host:port pair or multiple pairs separated by commas";
    let (registry, tenant) = (source.child("registry"), source.child("tenant"));
    let is_address = |pair: &str| {
        pair.rsplit_once(':')
            .is_some_and(|(host, _)| (host.starts_with('[') && host.ends_with(']')) || !host.contains([':', '[', ']']))
    };
    if registry.text().is_empty() {
        causes.required(&registry, FORM);
    } else if tenant.text().len() > MAX_TENANT_BYTES {
        causes.required(&tenant, "must be a UUID and may not exceed a length of 64 characters");
    } else if !registry.text().split(',').all(is_address) {
        causes.invalid(&registry, FORM);
    }
    require_fields(source, &["volume"], causes);
}
