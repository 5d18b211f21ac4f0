//! Validation of APIServices and of `flowcontrol.apiserver.k8s.io`.

mod flow_schema;
mod priority_level;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::flow_control::built_in::{self, MANDATORY};
use crate::{Kind, kinds};

use super::field::{Causes, Field, same};
use super::names;

/// Checks a new object.
pub(super) fn create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    let (name, spec) = (root.child("metadata").child("name").text(), root.child("spec"));
    if *kind == kinds::API_SERVICE {
        api_service(root, causes);
    } else if *kind == kinds::FLOW_SCHEMA {
        flow_schema::spec(name, &spec, causes);
        mandatory(name, &spec, built_in::flow_schemas, causes);
    } else if name == "exempt" {
        priority_level::spec(name, &spec, causes);
        if spec.child("type").text() != "Exempt" || spec.has("limited") {
            causes.invalid(&spec, "spec of 'exempt' except the 'spec.exempt' field must equal the fixed value");
        }
    } else {
        priority_level::spec(name, &spec, causes);
        mandatory(name, &spec, built_in::priority_levels, causes);
    }
}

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

/// The names and specs of the built-in objects of one kind.
type BuiltIn = fn() -> Vec<(&'static str, serde_json::Value)>;

/// Checks that a mandatory object keeps its spec.
fn mandatory(name: &str, spec: &Field<'_>, built_in: BuiltIn, causes: &mut Causes) {
    if MANDATORY.contains(&name) && !built_in().iter().any(|fixed| fixed.0 == name && same(&fixed.1, spec.value)) {
        causes.invalid(spec, &format!("spec of '{name}' must equal the fixed value"));
    }
}

/// Checks an APIService.
fn api_service(root: &Field<'_>, causes: &mut Causes) {
    let (spec, name) = (root.child("spec"), root.child("metadata").child("name"));
    let (version, service, skip_verify) =
        (spec.child("version"), spec.child("service"), spec.child("insecureSkipTLSVerify"));
    let wanted = format!("{}.{}", version.text(), spec.child("group").text());
    let check_name = |name: &Field<'_>, causes: &mut Causes| {
        if !["", &wanted].contains(&name.text()) && names::path_segment(name.text()).is_empty() {
            causes.invalid(name, &format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
        }
    };
    causes.strict(|causes| check_name(&root.child("metadata").child("generateName"), causes));
    check_name(&name, causes);
    causes.strict(|causes| group(&spec, causes));
    causes.invalid_each(&version, names::dns1035_label(version.text()));
    causes.strict(|causes| priorities(&spec, causes));
    if !service.is_set() {
        return causes.strict(|causes| local(&spec, causes));
    }
    let parts = ["namespace", "name"].map(|part| service.child(part));
    parts.iter().filter(|part| part.text().is_empty()).for_each(|part| causes.required(part, ""));
    let port = service.child("port");
    for why in names::port_number(port.number().unwrap_or_default()) {
        causes.invalid(&port, &format!("port is not valid: {why}"));
    }
    if skip_verify.is_true() && !spec.child("caBundle").text().is_empty() {
        causes.invalid(&skip_verify, "may not be true if caBundle is present");
    }
}

fn group(spec: &Field<'_>, causes: &mut Causes) {
    let group = spec.child("group");
    if !group.text().is_empty() {
        causes.invalid_each(&group, names::dns_subdomain(group.text()));
    } else if spec.child("version").text() != "v1" {
        causes.required(&group, "only v1 may have an empty group and it better be legacy kube");
    }
}

fn priorities(spec: &Field<'_>, causes: &mut Causes) {
    for (member, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1_000)] {
        let field = spec.child(member);
        let priority = field.number().unwrap_or_default();
        if !(1..=max).contains(&priority) {
            causes.invalid_as(&field, &priority.to_string(), &format!("must be positive and less than {max}"));
        }
    }
}

/// Checks that an APIService without a Service has no TLS settings.
fn local(spec: &Field<'_>, causes: &mut Causes) {
    let (ca_bundle, skip_verify) = (spec.child("caBundle"), spec.child("insecureSkipTLSVerify"));
    let bytes = STANDARD.decode(ca_bundle.text()).map_or(0, |decoded| decoded.len());
    if bytes > 0 {
        causes.invalid_as(&ca_bundle, &format!("\"{bytes} bytes\""), "local APIServices may not have a caBundle");
    }
    if skip_verify.is_true() {
        causes.invalid(&skip_verify, "local APIServices may not have insecureSkipTLSVerify");
    }
}
