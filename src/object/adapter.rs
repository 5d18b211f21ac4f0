//! Adapters: programs in the cluster that serve metrics for autoscalers, each made known by an APIService.

use serde_json::Value;

use super::{Key, kinds};

/// The group of metrics that are about an object.
pub const CUSTOM: &str = "custom.metrics.k8s.io";
/// The group of those that are about anything else.
pub const EXTERNAL: &str = "external.metrics.k8s.io";

/// Returns the ServiceAccount in whose name adapters are asked: upstream's, to which their manifests give the right.
pub fn account() -> Key {
    Key::new(&kinds::SERVICE_ACCOUNT, "kube-system", "horizontal-pod-autoscaler")
}

/// Who serves what an APIService names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    /// The agent itself.
    Local,
    /// An adapter behind this Service.
    Adapter(Key),
    /// Nobody: no other requests are passed on.
    Nobody,
}

/// What is said of [`Server::Nobody`].
pub const NOT_SERVED: &str = "requests are passed on for custom.metrics.k8s.io and external.metrics.k8s.io only";

/// Reads who serves what an APIService names.
pub fn server(object: &Value) -> Server {
    let service = &object["spec"]["service"];
    match (object["spec"]["group"].as_str(), service["namespace"].as_str().zip(service["name"].as_str())) {
        (Some("metrics.k8s.io"), _) | (_, None) => Server::Local,
        (Some(CUSTOM | EXTERNAL), Some((namespace, name))) => {
            Server::Adapter(Key::new(&kinds::SERVICE, namespace, name))
        }
        _ => Server::Nobody,
    }
}
