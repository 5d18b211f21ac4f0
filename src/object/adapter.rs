//! APIServices, which register extension servers. A metrics adapter is an extension server for autoscalers' metrics.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{Key, kinds, openapi};

/// API group of custom metrics, which describe a Kubernetes object.
pub const CUSTOM: &str = "custom.metrics.k8s.io";
/// API group of external metrics, which are not tied to a Kubernetes object.
pub const EXTERNAL: &str = "external.metrics.k8s.io";
/// The message of the `Available` condition of an APIService that the agent serves itself.
pub const LOCAL_MESSAGE: &str = "Local APIServices are always available";

/// Returns the ServiceAccount used to query adapters. It is upstream's, which adapter manifests already authorize.
pub fn account() -> Key {
    Key::new(&kinds::SERVICE_ACCOUNT, "kube-system", "horizontal-pod-autoscaler")
}

/// The spec of an APIService that an extension server serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// API group.
    pub group: String,
    /// API version.
    pub version: String,
    /// The Service in front of the server.
    pub service: Key,
    /// The Service's port.
    pub port: u16,
    /// The PEM certificates that verify the server, or `None` if it is not verified.
    pub ca_bundle: Option<Vec<u8>>,
    /// The group's position in discovery; higher comes first.
    pub group_priority: i64,
    /// The version's position within its group; higher comes first.
    pub version_priority: i64,
}

impl Registration {
    /// Reads an APIService. Returns `None` if it is local: it names no Service, or a version of the built-in kinds.
    pub fn of(object: &Value) -> Option<Self> {
        let (spec, service) = (&object["spec"], &object["spec"]["service"]);
        let (namespace, name) = service["namespace"].as_str().zip(service["name"].as_str())?;
        let (group, version) = spec["group"].as_str().zip(spec["version"].as_str())?;
        let ca_bundle = || STANDARD.decode(spec["caBundle"].as_str().unwrap_or_default()).unwrap_or_default();
        openapi::kinds().all(|kind| (kind.group, kind.version) != (group, version)).then(|| Self {
            group: group.to_owned(),
            version: version.to_owned(),
            service: Key::new(&kinds::SERVICE, namespace, name),
            port: service["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443),
            ca_bundle: (spec["insecureSkipTLSVerify"] != true).then(ca_bundle),
            group_priority: spec["groupPriorityMinimum"].as_i64().unwrap_or_default(),
            version_priority: spec["versionPriority"].as_i64().unwrap_or_default(),
        })
    }

    /// Returns whether the server is a metrics adapter.
    pub fn is_adapter(&self) -> bool {
        [CUSTOM, EXTERNAL].contains(&&*self.group)
    }

    /// Returns the name that the server's certificate must have.
    pub fn host(&self) -> String {
        format!("{}.{}.svc", self.service.name, self.service.namespace)
    }

    /// Returns the path of the group version: `/apis/GROUP/VERSION`.
    pub fn root(&self) -> String {
        format!("/apis/{}/{}", self.group, self.version)
    }
}
