//! Frozen validation of PersistentVolumeClaims.

use crate::replication::{self, ReplicaPolicy};
use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{names, selector};

const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

/// Checks access modes. `why` explains that one is required.
pub(crate) fn access_modes(modes: &Field<'_>, why: &str, causes: &mut Causes) {
    if modes.len() == 0 {
        causes.required(modes, why);
    }
    for mode in modes.items().filter(|mode| !MODES.contains(&mode.text())) {
        causes.not_supported(&mode.named(&modes.path), MODES);
    }
    if modes.texts().any(|mode| mode == MODES[3]) && modes.texts().any(|mode| MODES[..3].contains(&mode)) {
        causes.strict(|causes| causes.forbidden(modes, "may not use ReadWriteOncePod with other access modes"));
    }
}

/// Checks that a quantity is greater than zero.
pub(super) fn positive(amount: &Field<'_>, causes: &mut Causes) {
    if amount.quantity().is_some_and(|q| q.is_negative() || q.is_zero()) {
        causes.invalid(amount, "must be greater than zero");
    }
}

/// Checks a PersistentVolumeClaim, or a template of one.
pub(crate) fn claim(root: &Field<'_>, causes: &mut Causes) {
    claim_spec(&root.child("spec"), causes);
    let annotations = root.child("metadata").child("annotations");
    for name in replication::SETTINGS {
        setting(name, &annotations.key(&format!("{}{name}", replication::PREFIX)), causes);
    }
}

/// Checks the spec of a claim.
fn claim_spec(spec: &Field<'_>, causes: &mut Causes) {
    access_modes(&spec.child("accessModes"), "at least 1 access mode is required", causes);
    selector::label_selector(&spec.child("selector"), causes);
    let wanted =
        spec.child("resources").child("requests").key("storage").named(spec.child("resources").key("storage").path);
    if wanted.is_set() {
        positive(&wanted, causes);
    } else {
        causes.required(&wanted, "");
    }
    causes.supported(&spec.child("volumeMode"), &["Block", "Filesystem"]);
    causes.strict(|causes| {
        causes.optional(&spec.child("storageClassName"), names::dns_subdomain);
        client::claims::data_sources(spec, causes);
        causes.optional(&spec.child("volumeAttributesClassName"), names::dns_subdomain);
    });
}

/// Checks a replication setting. An unnoticed typo would leave the user believing that the data is replicated.
pub(super) fn setting(name: &str, field: &Field<'_>, causes: &mut Causes) {
    if let Some(Err(why)) = field.value.as_str().map(|text| ReplicaPolicy::default().set(name, text)) {
        causes.invalid(field, why);
    }
}
