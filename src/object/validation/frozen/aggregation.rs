//! Frozen validation of APIServices and of `flowcontrol.apiserver.k8s.io`.

mod flow_schema;
mod priority_level;

use crate::flow_control::built_in::{self, MANDATORY};
use crate::validation as client;
use crate::validation::field::{Causes, Field, same};
use crate::{Kind, kinds};

use super::names;

/// Checks a new object.
pub(crate) fn create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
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
    causes.strict(|causes| client::aggregation::group(&spec, causes));
    causes.invalid_each(&version, names::dns1035_label(version.text()));
    causes.strict(|causes| client::aggregation::priorities(&spec, causes));
    if !service.is_set() {
        return causes.strict(|causes| client::aggregation::local(&spec, causes));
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

#[cfg(test)]
mod tests;
