//! The defaults that release 0.2.0 applies to stored objects. Merge repair fills them in, so nodes that differ in them
//! would serve different objects. `tests/imports/frozen.rs` pins this code.

mod admission;
mod aggregation;
mod apps;
pub(super) mod batch;
mod core;
mod extensions;
pub(super) mod fill;
mod pod;
mod policy;
pub(super) mod service;
mod storage;
mod workloads;

use serde_json::Value;

use crate::Kind;

/// Applies the defaults of `kind` to `object`: upstream's `SetDefaults_*`, plus those of its standard admission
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
