//! Client-only validation of Pods and pod templates.

pub(super) mod annotations;
mod certificates;
mod claims;
pub(super) mod container;
mod env;
mod ephemeral;
mod equality;
pub(super) mod kernel;
mod options;
pub(super) mod os;
pub(super) mod placement;
pub(super) mod plugins;
pub(super) mod resize;
pub(super) mod resources;
mod restart;
mod status;
mod update;
pub(super) mod volume;

use super::field::{Causes, Field};
use super::names;

pub(super) use annotations::{APP_ARMOR, POD_SECCOMP, SECCOMP};
pub(super) use ephemeral::on_ephemeral_containers;
pub(super) use equality::identical;
pub(super) use resize::on_resize;
pub(super) use status::on_status;
pub(super) use update::on_update;

const MAX_HOSTNAME_BYTES: usize = 64;
const MAX_SEARCH_LIST_BYTES: usize = 2_048;

/// Checks that a new Pod has no ephemeral containers, which may only be added later.
pub(super) fn on_client_create(root: &Field<'_>, causes: &mut Causes) {
    let ephemeral = root.child("spec").child("ephemeralContainers");
    if ephemeral.len() > 0 {
        causes.forbidden(&ephemeral, "cannot be set on create");
    }
}

fn is_windows(spec: &Field<'_>) -> bool {
    spec.value["os"]["name"] == "windows"
}

/// Runs the checks of a pod spec that apply only to a client's write.
pub(super) fn strict_rules(spec: &Field<'_>, causes: &mut Causes) {
    claims::claims(spec, causes);
    for gate in spec.child("readinessGates").items() {
        causes.each(&gate.child("conditionType"), names::qualified_name);
    }
    os::host_processes(spec, causes);
    os::user_namespace(spec, causes);
    hostname_override(spec, causes);
    if spec.value["runtimeClassName"] == "" {
        causes.each(&spec.child("runtimeClassName"), names::dns_subdomain);
    }
    search_list(&spec.child("dnsConfig").child("searches"), causes);
    env::file_volumes(spec, causes);
}

fn hostname_override(spec: &Field<'_>, causes: &mut Causes) {
    let name = spec.child("hostnameOverride");
    if !name.is_set() {
        return;
    }
    for flag in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|flag| spec.child(flag).is_true()) {
        causes.forbidden(&name, &format!("may not be specified when {flag} is true"));
    }
    if name.text().len() > MAX_HOSTNAME_BYTES {
        causes.too_long(&name, MAX_HOSTNAME_BYTES);
    }
    causes.each(&name, names::dns_subdomain);
}

fn search_list(searches: &Field<'_>, causes: &mut Causes) {
    if searches.items().map(|search| search.text().len() + 1).sum::<usize>() > MAX_SEARCH_LIST_BYTES + 1 {
        causes.invalid(searches, "must not have more than 2048 characters (including spaces) in the search list");
    }
}

#[cfg(test)]
mod tests;
