//! Validation of StorageVersionMigrations.

use super::field::{Causes, Field};
use super::{meta, names};

/// Checks a StorageVersionMigration.
pub(super) fn migration(root: &Field<'_>, causes: &mut Causes) {
    let target = root.child("spec").child("resource");
    let (resource, group) = (target.child("resource"), target.child("group"));
    if resource.text().is_empty() {
        causes.required(&resource, "resource is required to be set");
    }
    for (field, errors) in
        [(&resource, names::dns1035_label(resource.text())), (&group, names::dns_subdomain(group.text()))]
    {
        if !field.text().is_empty() && !errors.is_empty() {
            causes.invalid(field, &errors.join(","));
        }
    }
}

/// Checks a write of the status. A migration ends once, in one way.
pub(super) fn status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("status"), old.child("status"));
    let (version, conditions) = (new.child("resourceVersion"), new.child("conditions"));
    if version.text().starts_with('0') || !version.text().bytes().all(|b| b.is_ascii_digit()) {
        causes.invalid(&version, &format!("resource version is not well formed: {}", version.text()));
    }
    meta::conditions(&conditions, causes);
    if !old.child("resourceVersion").text().is_empty() {
        causes.immutable(&version, &old.child("resourceVersion"));
    }
    let is = |status: &Field<'_>, kind: &str| {
        status.child("conditions").items().any(|c| c.value["type"] == kind && c.value["status"] == "True")
    };
    let [succeeded, failed, running] = ["Succeeded", "Failed", "Running"].map(|kind| is(&new, kind));
    let faults = [
        (succeeded && failed, "Both success and failed conditions cannot be true at the same time"),
        (succeeded && running, "Running condition cannot be true when success condition is true"),
        (failed && running, "Running condition cannot be true when failed condition is true"),
        (is(&old, "Succeeded") && !succeeded, "Success condition cannot be set to false once it is true"),
        (is(&old, "Failed") && !failed, "Failed condition cannot be set to false once it is true"),
    ];
    faults.iter().filter(|(applies, _)| *applies).for_each(|(_, why)| causes.invalid(&conditions, why));
}
