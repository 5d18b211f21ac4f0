//! Client-only validation of PersistentVolumeClaims.

use serde_json::Value;

use crate::{Quantity, defaults};

use super::field::{Causes, Field, quoted, same};
use super::frozen::claims::claim;
use super::names;

/// The annotation that named a claim's or volume's class before `storageClassName`.
pub(super) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

pub(super) fn data_sources(spec: &Field<'_>, causes: &mut Causes) {
    let (local, any) = (spec.child("dataSource"), spec.child("dataSourceRef"));
    for source in [&local, &any].into_iter().filter(|source| source.is_set()) {
        let (group, kind) = (source.child("apiGroup"), source.child("kind"));
        causes.present(&source.child("name"));
        causes.present(&kind);
        if group.text().is_empty() && kind.text() != "PersistentVolumeClaim" {
            let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            causes.invalid_as(source, &quoted(kind.text()), why);
        }
        causes.optional(&group, names::dns_subdomain);
        causes.optional(&source.child("namespace"), names::dns_label);
    }
    if local.is_set() && !any.child("namespace").text().is_empty() {
        causes.invalid_as(spec, "{}", "may not be specified when dataSourceRef.namespace is specified");
    } else if local.is_set() && any.is_set() && !same(local.value, any.value) {
        causes.invalid_as(spec, "{}", "must match dataSourceRef");
    }
}

/// Checks a PersistentVolumeClaim update. A claim may be bound, and then resized.
pub(super) fn update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, before) = (new.child("spec"), old.child("spec"));
    if !same(&immutable_part(&spec, old), &immutable_part(&before, old)) {
        let why =
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        causes.forbidden(&spec, why);
    }
    let [class, former] = [new, old].map(|claim| claim.child("metadata").child("annotations").key(CLASS_ANNOTATION));
    let moves_to_spec = !class.is_set() && former.is_set() && spec.value["storageClassName"] == *former.value;
    if !moves_to_spec {
        causes.immutable(&class.named(format!("metadata.annotations.{CLASS_ANNOTATION}")), &former);
    }
    let size =
        |spec: &Field<'_>| spec.child("resources").child("requests").key("storage").quantity().unwrap_or_default();
    let capacity = Quantity::of(&old.value["status"]["capacity"]["storage"]).unwrap_or_default();
    // Unlike upstream, released builds let a claim return to exactly its capacity.
    if size(&spec) < size(&before) && (size(&spec) < capacity || size(&spec) <= Quantity::default()) {
        causes.forbidden(
            &spec.child("resources").child("requests").child("storage"),
            "field can not be less than status.capacity",
        );
    }
    causes.immutable(&spec.child("volumeMode").named("volumeMode"), &before.child("volumeMode"));
    let attributes = spec.child("volumeAttributesClassName");
    if old.child("status").has("currentVolumeAttributesClassName")
        && attributes.text().is_empty()
        && before.has("volumeAttributesClassName")
    {
        let to = if attributes.is_set() { "an empty string" } else { "nil" };
        causes.forbidden(
            &attributes,
            &format!("update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil"),
        );
    }
}

/// Checks the claim `new` that replaces `old`. As upstream, the groups of data sources are not checked again.
pub(super) fn updated_claim(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    claim(new, causes);
    if old.child("spec").has("dataSource") || old.child("spec").has("dataSourceRef") {
        causes.0.retain(|cause| !matches!(&*cause.field, "spec.dataSource.apiGroup" | "spec.dataSourceRef.apiGroup"));
    }
}

/// Returns `spec` without the fields that an update of the claim `old` may change.
fn immutable_part(spec: &Field<'_>, old: &Field<'_>) -> Value {
    let mut part = spec.value.as_object().cloned().unwrap_or_default();
    defaults::data_sources(&mut part);
    if old.child("spec").child("volumeName").text().is_empty() {
        part.remove("volumeName");
    }
    if !old.child("spec").has("storageClassName") {
        part.remove("storageClassName");
    }
    if old.value["status"]["phase"] == "Bound" {
        part.remove("volumeAttributesClassName");
        if let Some(requests) =
            part.get_mut("resources").and_then(|resources| resources.get_mut("requests")?.as_object_mut())
        {
            requests.remove("storage");
        }
    }
    part.into()
}

/// Checks the status of a PersistentVolumeClaim.
pub(super) fn status(root: &Field<'_>, causes: &mut Causes) {
    const RESIZE_STATES: &[&str] = &[
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];
    let status = root.child("status");
    for list in ["capacity", "allocatedResources"].map(|name| status.child(name)) {
        for (_, amount) in list.entries() {
            if let Some(negative) = amount.quantity().filter(|q| q.is_negative()) {
                causes.invalid_as(&amount, &negative.value().to_string(), "must be a valid resource quantity");
            }
        }
    }
    let states = status.child("allocatedResourceStatuses");
    for list in [&states, &status.child("allocatedResources")] {
        list.entries().for_each(|(name, _)| resource_key(list, name, causes));
    }
    // Upstream shows the resource, not its state.
    for (name, _) in states.entries().filter(|(_, state)| !RESIZE_STATES.contains(&state.text())) {
        causes.not_supported_as(&states, &quoted(name), RESIZE_STATES);
    }
}

/// Checks that the key `name` of `list` is `storage` or belongs to a third party.
fn resource_key(list: &Field<'_>, name: &str, causes: &mut Causes) {
    let errors = names::qualified_name(name);
    if errors.is_empty() && name != "storage" && (!name.contains('/') || name.contains("kubernetes.io/")) {
        causes.not_supported_as(list, &quoted(name), &["storage"]);
    }
    errors.iter().for_each(|error| causes.invalid_as(list, &quoted(name), error));
}
