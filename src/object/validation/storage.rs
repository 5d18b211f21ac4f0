//! Client-only validation of `storage.k8s.io`: classes, CSI objects and attachments.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::order::IntoMap as _;

use super::field::{Causes, Field, quoted, same};
use super::frozen::selector;
use super::frozen::storage::provisioner_name;
use super::{names, volumes};

/// Maximum number of a class's parameters, and maximum total size of a map of them, in bytes.
const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETERS_BYTES: usize = 256 << 10;
/// Maximum lengths of a driver's name, of its ID for a node, and of an attach error, in bytes.
const MAX_DRIVER_NAME_BYTES: usize = 63;
const MAX_NODE_ID_BYTES: usize = 256;
const MAX_ERROR_BYTES: usize = 1_024;

/// Checks a StorageClass update.
pub(super) fn class_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    updates_forbidden(new, old, &["parameters", "provisioner", "reclaimPolicy"], causes);
    causes.immutable(&new.child("volumeBindingMode"), &old.child("volumeBindingMode"));
}

pub(super) fn class_parameters(parameters: &Field<'_>, causes: &mut Causes) {
    if parameters.len() > MAX_PARAMETERS {
        return causes.too_long(parameters, MAX_PARAMETERS);
    }
    if parameters.has("") {
        causes.invalid_as(parameters, &quoted(""), "field can not be empty.");
    }
    total_size(parameters, causes);
}

fn total_size(map: &Field<'_>, causes: &mut Causes) {
    if map.entries().map(|(key, value)| key.len() + value.text().len()).sum::<usize>() > MAX_PARAMETERS_BYTES {
        causes.too_long(map, MAX_PARAMETERS_BYTES);
    }
}

pub(super) fn topologies(terms: &Field<'_>, causes: &mut Causes) {
    // As upstream, an empty term counts as a duplicate.
    let mut seen = BTreeSet::from([BTreeMap::new()]);
    for term in terms.items() {
        let expressions = term.child("matchLabelExpressions");
        let mut keys = BTreeMap::new();
        for expression in expressions.items() {
            let (key, values) = (expression.child("key"), expression.child("values"));
            if values.len() == 0 {
                causes.required(&values, "");
            }
            let mut distinct = BTreeSet::new();
            values.items().filter(|value| !distinct.insert(value.text())).for_each(|value| causes.duplicate(&value));
            causes.each(&key, names::qualified_name);
            if keys.insert(key.text(), distinct).is_some() {
                causes.duplicate(&key);
            }
        }
        if !seen.insert(keys) {
            causes.duplicate_as(&expressions, &quoted(""), "");
        }
    }
}

/// Checks a VolumeAttributesClass.
pub(super) fn attributes_class(root: &Field<'_>, causes: &mut Causes) {
    provisioner_name(&root.child("driverName"), causes);
    let parameters = root.child("parameters");
    if parameters.len() == 0 {
        causes.required(&parameters, "must contain at least one key/value pair");
    }
    class_parameters(&parameters, causes);
}

/// Checks that the fields `names` are unchanged.
pub(super) fn updates_forbidden(new: &Field<'_>, old: &Field<'_>, names: &[&str], causes: &mut Causes) {
    for name in names.iter().filter(|name| !same(&new.value[**name], &old.value[**name])) {
        causes.forbidden(&new.child(name), &format!("updates to {name} are forbidden."));
    }
}

/// Checks the name of a CSI or device driver.
pub(super) fn driver_name(name: &Field<'_>, causes: &mut Causes) {
    if causes.present(name) {
        causes.max_bytes(name, MAX_DRIVER_NAME_BYTES);
        causes.invalid_each(name, names::dns_subdomain(&name.text().to_lowercase()));
    }
}

/// Checks a CSIDriver.
pub(super) fn driver(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    causes.supported(&spec.child("fsGroupPolicy"), &["File", "None", "ReadWriteOnceWithFSType"]);
    let period = spec.child("nodeAllocatableUpdatePeriodSeconds");
    if period.number().is_some_and(|seconds| seconds < 10) {
        causes.invalid(&period, "must be greater than or equal to 10 seconds");
    }
    let (requests, in_secrets) = (spec.child("tokenRequests"), spec.child("serviceAccountTokenInSecrets"));
    let mut audiences = BTreeSet::new();
    for request in requests.items() {
        let (audience, expiry) = (request.child("audience"), request.child("expirationSeconds"));
        match expiry.number() {
            _ if !audiences.insert(audience.text()) => causes.duplicate_as(&audience, &quoted(audience.text()), ""),
            Some(..600) => causes.invalid(&expiry, "may not specify a duration less than 10 minutes"),
            Some(seconds) if seconds > 1 << 32 => {
                causes.invalid(&expiry, "may not specify a duration larger than 2^32 seconds");
            }
            _ => {}
        }
    }
    if in_secrets.is_set() && requests.len() == 0 {
        causes.invalid(&in_secrets, "serviceAccountTokenInSecrets is set but no tokenRequests are specified");
    }
    let modes = spec.child("volumeLifecycleModes");
    modes.items().for_each(|mode| causes.supported(&mode.named(&modes.path), &["Persistent", "Ephemeral"]));
}

/// Checks a CSIDriver update.
pub(super) fn driver_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec"), old.child("spec"));
    causes.immutable(&new.child("attachRequired").named("spec.attachedRequired"), &old.child("attachRequired"));
    causes.immutable(&new.child("volumeLifecycleModes"), &old.child("volumeLifecycleModes"));
}

/// Checks a CSINode.
pub(super) fn csi_node(root: &Field<'_>, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for driver in root.child("spec").child("drivers").items() {
        let (name, id) = (driver.child("name"), driver.child("nodeID"));
        driver_name(&name, causes);
        if causes.present(&id) && id.text().len() > MAX_NODE_ID_BYTES {
            causes.invalid(&id, &format!("must be {MAX_NODE_ID_BYTES} characters or less"));
        }
        causes.not_negative(&driver.child("allocatable").child("count"));
        if !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
        let mut keys = BTreeSet::new();
        for key in driver.child("topologyKeys").items().map(|key| key.named(&driver.path)) {
            causes.present(&key);
            if !keys.insert(key.text()) {
                causes.duplicate(&key);
            }
            causes.each(&key, names::qualified_name);
        }
    }
}

/// Checks that the drivers that stay in a CSINode keep their ID and topology.
pub(super) fn csi_node_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let [new, old] = [new, old].map(|node| node.child("spec").child("drivers"));
    let known: BTreeMap<_, _> = old.items().map(|driver| (driver.child("name").text(), driver.value)).into_map();
    for driver in new.items() {
        let Some(before) = known.get(driver.child("name").text()) else { continue };
        if ["nodeID", "topologyKeys"].iter().any(|name| !same(&driver.value[*name], &before[*name])) {
            causes.invalid(&driver.named(&new.path), "field is immutable");
        }
    }
}

/// Checks a CSIStorageCapacity.
pub(super) fn capacity(root: &Field<'_>, causes: &mut Causes) {
    selector::label_selector(&root.child("nodeTopology"), causes);
    causes.each(&root.child("storageClassName"), names::dns_subdomain);
    if root.child("capacity").quantity().is_some_and(crate::Quantity::is_negative) {
        causes.invalid(&root.child("capacity"), "must be greater than or equal to 0");
    }
}

/// Checks a VolumeAttachment.
pub(super) fn attachment(root: &Field<'_>, causes: &mut Causes) {
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let spec = root.child("spec");
    causes.present(&spec.child("attacher"));
    let source = spec.child("source");
    let (inline, name) = (source.child("inlineVolumeSpec"), source.child("persistentVolumeName"));
    match (inline.is_set(), name.is_set()) {
        (false, false) => causes.required(&source, ONE),
        (true, true) => causes.forbidden(&source, ONE),
        (true, false) => volumes::inline_spec(&inline, causes),
        (false, true) if name.text().is_empty() => {
            causes.required(&name, "must specify non empty persistentVolumeName");
        }
        (false, true) => {}
    }
    causes.each(&spec.child("nodeName"), names::dns_subdomain);
}

/// Checks the names in a new VolumeAttachment.
pub(super) fn new_attachment(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    driver_name(&spec.child("attacher"), causes);
    causes.if_set(&spec.child("source").child("persistentVolumeName"), names::dns_subdomain);
}

/// Checks the status of a VolumeAttachment.
pub(super) fn attachment_status(root: &Field<'_>, causes: &mut Causes) {
    let status = root.child("status");
    total_size(&status.child("attachmentMetadata"), causes);
    for error in ["attachError", "detachError"].map(|name| status.child(name)) {
        causes.max_bytes(&error.child("message"), MAX_ERROR_BYTES);
        let code = error.child("errorCode");
        causes.invalid_each(&code, names::in_range(code.number().unwrap_or_default(), 0, i32::MAX.into()));
    }
}
