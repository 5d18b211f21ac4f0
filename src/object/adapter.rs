//! Metrics adapters: in-cluster servers that provide metrics for autoscalers, each registered by an APIService.

use serde_json::Value;

use super::{Key, kinds};

/// API group of custom metrics, which describe a Kubernetes object.
pub const CUSTOM: &str = "custom.metrics.k8s.io";
/// API group of external metrics, which are not tied to a Kubernetes object.
pub const EXTERNAL: &str = "external.metrics.k8s.io";

/// Returns the ServiceAccount used to query adapters. It is upstream's, which adapter manifests already authorize.
pub fn account() -> Key {
    Key::new(&kinds::SERVICE_ACCOUNT, "kube-system", "horizontal-pod-autoscaler")
}

/// The backend that serves an APIService.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    /// The agent itself.
    Local,
    /// An adapter behind this Service.
    Adapter(Key),
    /// No backend: requests for other API groups are not proxied.
    Unsupported,
}

/// Message reported for [`Server::Unsupported`].
pub const NOT_SERVED: &str = "requests are proxied only for custom.metrics.k8s.io and external.metrics.k8s.io";

/// Returns the backend that serves the APIService `object`.
pub fn server(object: &Value) -> Server {
    let service = &object["spec"]["service"];
    match (object["spec"]["group"].as_str(), service["namespace"].as_str().zip(service["name"].as_str())) {
        (Some("metrics.k8s.io"), _) | (_, None) => Server::Local,
        (Some(CUSTOM | EXTERNAL), Some((namespace, name))) => {
            Server::Adapter(Key::new(&kinds::SERVICE, namespace, name))
        }
        _ => Server::Unsupported,
    }
}
