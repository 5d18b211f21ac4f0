//! Client-only validation of APIServices and of `flowcontrol.apiserver.k8s.io`.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::{Kind, kinds};

use super::field::{Causes, Field};
use super::frozen::aggregation::create;
use super::names;

/// Runs the checks that apply only to a client's write, which creates the object if `is_new`.
pub(super) fn client(_kind: &'static Kind, _root: &Field<'_>, _is_new: bool, _causes: &mut Causes) {}

/// Checks an update of everything but the status.
pub(super) fn update(kind: &'static Kind, new: &Field<'_>, _old: &Field<'_>, causes: &mut Causes) {
    create(kind, new, causes);
}

/// Checks a status update.
pub(super) fn status(kind: &'static Kind, new: &Field<'_>, _old: &Field<'_>, causes: &mut Causes) {
    let (mut seen, statuses) = (BTreeSet::new(), ["True", "False", "Unknown"]);
    for condition in new.child("status").child("conditions").items() {
        let (name, status) = (condition.child("type"), condition.child("status"));
        if *kind == kinds::API_SERVICE {
            if !statuses.contains(&status.text()) {
                causes.not_supported(&status, &statuses);
            }
            continue;
        }
        if !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
        if name.text().is_empty() {
            causes.required(&name, "");
        }
    }
}

/// Returns the warnings for a create, or for an update of `old`.
pub(super) fn warnings(_kind: &'static Kind, _new: &Field<'_>, _old: Option<&Field<'_>>) -> Vec<String> {
    Vec::new()
}

pub(super) fn group(spec: &Field<'_>, causes: &mut Causes) {
    let group = spec.child("group");
    if !group.text().is_empty() {
        causes.invalid_each(&group, names::dns_subdomain(group.text()));
    } else if spec.child("version").text() != "v1" {
        causes.required(&group, "only v1 may have an empty group and it better be legacy kube");
    }
}

pub(super) fn priorities(spec: &Field<'_>, causes: &mut Causes) {
    for (member, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1_000)] {
        let field = spec.child(member);
        let priority = field.number().unwrap_or_default();
        if !(1..=max).contains(&priority) {
            causes.invalid_as(&field, &priority.to_string(), &format!("must be positive and less than {max}"));
        }
    }
}

/// Checks that an APIService without a Service has no TLS settings.
pub(super) fn local(spec: &Field<'_>, causes: &mut Causes) {
    let (ca_bundle, skip_verify) = (spec.child("caBundle"), spec.child("insecureSkipTLSVerify"));
    let bytes = STANDARD.decode(ca_bundle.text()).map_or(0, |decoded| decoded.len());
    if bytes > 0 {
        causes.invalid_as(&ca_bundle, &format!("\"{bytes} bytes\""), "local APIServices may not have a caBundle");
    }
    if skip_verify.is_true() {
        causes.invalid(&skip_verify, "local APIServices may not have insecureSkipTLSVerify");
    }
}
