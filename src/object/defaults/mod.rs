//! Defaulting: the values that the API server adds to an object before validating and storing it, so that clients see
//! every meaningful field and a second `kubectl apply` finds nothing to change. Defaulting is idempotent.

mod apps;
mod batch;
mod carry;
mod core;
mod extensions;
mod fill;
mod pod;
mod policy;
mod service;
mod storage;

use serde_json::Value;

use super::{Kind, kinds};

pub use batch::{CONTROLLER_UID, JOB_NAME, generate_selector};
pub use carry::carry_over;
pub use core::{empty_status, initial_status, qos_class};

/// Applies all defaults of `kind` to `object`: upstream's `SetDefaults_*`, plus those of its standard admission
/// plugins. Unknown fields are kept, and values of the wrong type are left for validation to report.
pub fn apply(kind: &'static Kind, object: &mut Value) {
    match kind {
        k if *k == kinds::POD => pod::pod(object),
        k if *k == kinds::DEPLOYMENT => apps::deployment(object),
        k if *k == kinds::REPLICA_SET => apps::replica_set(object),
        k if *k == kinds::SERVICE => service::service(object),
        k if *k == kinds::SECRET => core::secret(object),
        k if *k == kinds::NAMESPACE => core::namespace(object),
        k if *k == kinds::NODE => core::node(object),
        k if *k == kinds::CUSTOM_RESOURCE_DEFINITION => extensions::custom_resource_definition(object),
        k if *k == kinds::ENDPOINT_SLICE => core::endpoint_slice(object),
        k if *k == kinds::API_SERVICE => extensions::api_service(object),
        other => apply_level_5(other, object),
    }
}

/// Applies the defaults of the kinds introduced at feature level 5.
fn apply_level_5(kind: &Kind, object: &mut Value) {
    match (kind.group, kind.plural) {
        ("", "endpoints") => storage::endpoints(object),
        ("", "limitranges") => policy::limit_range(object),
        ("", "persistentvolumes") => storage::volume(object),
        ("", "persistentvolumeclaims") => storage::claim(object),
        ("", "podtemplates") => apps::pod_template(object),
        ("", "replicationcontrollers") => apps::replication_controller(object),
        ("", "resourcequotas") => policy::quota(object),
        ("apps", "daemonsets") => apps::daemon_set(object),
        ("apps", "statefulsets") => apps::stateful_set(object),
        ("autoscaling", _) => policy::autoscaler(object),
        ("batch", "cronjobs") => batch::cron_job(object),
        ("batch", "jobs") => batch::job(object),
        ("networking.k8s.io", "ingressclasses") => storage::ingress_class(object),
        ("networking.k8s.io", "networkpolicies") => storage::network_policy(object),
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => policy::binding(object),
        ("storage.k8s.io", "storageclasses") => storage::class(object),
        ("storage.k8s.io", "csidrivers") => storage::driver(object),
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations") => policy::webhooks(object, true),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations") => policy::webhooks(object, false),
        ("admissionregistration.k8s.io", "validatingadmissionpolicies") => policy::admission_policy(object),
        ("admissionregistration.k8s.io", "validatingadmissionpolicybindings") => policy::admission(object),
        ("scheduling.k8s.io", _) => policy::priority_class(object),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
