//! Defaulting: the values that the API server adds to an object before validating and storing it, so that clients see
//! every meaningful field and a second `kubectl apply` finds nothing to change. Defaulting is idempotent.

mod admission;
mod aggregation;
mod apps;
mod batch;
mod carry;
mod client;
mod core;
mod extensions;
mod fill;
mod pod;
mod pod_writes;
mod policy;
mod service;
mod storage;
mod workloads;

use serde_json::Value;

use skein_base::time::Wall;

use super::Kind;

pub use batch::{CONTROLLER_UID, JOB_NAME, generate_selector};
pub use carry::carry_over;
pub(crate) use client::data_sources;
pub use core::{empty_status, initial_status, name_unnamed, qos_class};
pub use pod_writes::prepare_workload;

/// Applies all defaults of `kind` to `object`: upstream's `SetDefaults_*`, plus those of its standard admission
/// plugins. Unknown fields are kept, and values of the wrong type are left for validation to report.
pub fn apply(kind: &'static Kind, object: &mut Value) {
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => {}
        ("apps" | "batch", _) | ("", "pods" | "podtemplates" | "replicationcontrollers") => {
            workloads::apply(kind, object);
        }
        ("admissionregistration.k8s.io", _) => admission::apply(kind, object),
        ("apiregistration.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => aggregation::apply(kind, object),
        ("apiextensions.k8s.io", _) => extensions::custom_resource_definition(object),
        ("", "endpoints") => storage::endpoints(object),
        ("", "limitranges") => policy::limit_range(object),
        ("", "namespaces") => core::namespace(object),
        ("", "nodes") => core::node(object),
        ("", "persistentvolumes") => storage::volume(object),
        ("", "persistentvolumeclaims") => storage::claim(object),
        ("", "resourcequotas") => policy::quota(object),
        ("", "secrets") => core::secret(object),
        ("", "services") => service::service(object),
        ("autoscaling", _) => policy::autoscaler(object),
        ("discovery.k8s.io", _) => core::endpoint_slice(object),
        ("networking.k8s.io", "ingressclasses") => storage::ingress_class(object),
        ("networking.k8s.io", "networkpolicies") => storage::network_policy(object),
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => policy::binding(object),
        ("storage.k8s.io", "storageclasses") => storage::class(object),
        ("storage.k8s.io", "csidrivers") => storage::driver(object),
        ("scheduling.k8s.io", _) => policy::priority_class(object),
        _ => {}
    }
}

/// Applies the defaults that released builds did not have. Merge repair skips them, so that stored objects open
/// unchanged.
pub fn on_client_write(kind: &'static Kind, object: &mut Value) {
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => {}
        ("apps" | "batch", _) | ("", "pods" | "podtemplates" | "replicationcontrollers") => {
            workloads::on_client_write(kind, object);
        }
        ("admissionregistration.k8s.io", _) => admission::on_client_write(kind, object),
        ("apiregistration.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => {}
        _ => client::apply(kind, object),
    }
}

/// Sets the times that the API server fills in on a client's write of `new`, which replaces `old` if there is one.
pub fn stamp(kind: &'static Kind, new: &mut Value, old: Option<&Value>, now: Wall) {
    if let Some(new) = new.as_object_mut().filter(|_| !kind.is_custom()) {
        client::stamp(kind, new, old.unwrap_or(&Value::Null), now);
    }
}

#[cfg(test)]
mod tests;
