//! Discovery of built-in kinds.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_base::order::Order as _;
use skein_object::Kind;
use skein_object::kinds::{NAMESPACE, Subresource};
use skein_object::openapi::{self, unstored::CREATE_ONLY};

use crate::discovery::unstored::{COMPONENT_STATUS, METRICS_KINDS};
use crate::serving::routes::subresource_name;

/// The paths that `/` lists besides those of named groups.
const PATHS: &[&str] = &[
    "/.well-known/openid-configuration",
    "/api",
    "/api/v1",
    "/apis",
    "/healthz",
    "/livez",
    "/openapi/v2",
    "/openapi/v3",
    "/openid/v1/jwks",
    "/readyz",
    "/version",
];

/// Returns the document for `/`, without the named groups.
pub fn root() -> Value {
    json!({"paths": PATHS})
}

/// Returns the document for `/api/v1` or `/apis/GROUP/VERSION`.
pub fn resources(group: &str, version: &str) -> Value {
    resource_list(group, version, &entries(group, version))
}

/// Returns the document of a group version that has these `entries`.
pub fn resource_list(group: &str, version: &str, entries: &[Value]) -> Value {
    let group_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": entries})
}

/// Returns the built-in group versions.
pub fn group_versions() -> BTreeSet<(&'static str, &'static str)> {
    kinds().map(|kind| (kind.group, kind.version)).collect()
}

fn kinds() -> impl Iterator<Item = &'static Kind> {
    openapi::kinds().chain(METRICS_KINDS)
}

/// Returns the plain discovery entries of a group version, sorted by name.
pub fn entries(group: &str, version: &str) -> Vec<Value> {
    let mut all: Vec<_> = kinds().filter(|k| (k.group, k.version) == (group, version)).flat_map(resource).collect();
    all.order_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    all
}

/// Returns the plain discovery entries of a kind and its subresources.
pub fn resource(kind: &Kind) -> Vec<Value> {
    let mut this = json!({
        "name": kind.plural,
        "singularName": kind.singular,
        "namespaced": kind.namespaced,
        "kind": kind.kind,
        "verbs": verbs(kind),
    });
    for (list, names) in [("shortNames", kind.short_names), ("categories", kind.categories)] {
        if !names.is_empty() {
            this[list] = json!(names);
        }
    }
    [this].into_iter().chain(kind.subresources.iter().map(|sub| subresource(kind, *sub))).collect()
}

fn subresource(kind: &Kind, subresource: Subresource) -> Value {
    let (group, body) = match subresource {
        Subresource::Scale => (Some("autoscaling"), "Scale".to_owned()),
        Subresource::Eviction => (Some("policy"), "Eviction".to_owned()),
        Subresource::Token => (Some("authentication.k8s.io"), "TokenRequest".to_owned()),
        Subresource::Binding => (None, "Binding".to_owned()),
        Subresource::Exec => (None, "PodExecOptions".to_owned()),
        Subresource::Attach => (None, "PodAttachOptions".to_owned()),
        Subresource::PortForward => (None, "PodPortForwardOptions".to_owned()),
        Subresource::Proxy => (None, format!("{}ProxyOptions", kind.kind)),
        _ => (None, kind.kind.to_owned()),
    };
    let mut entry = json!({
        "name": format!("{}/{}", kind.plural, subresource_name(subresource)),
        "singularName": "",
        "namespaced": kind.namespaced,
        "kind": body,
        "verbs": subresource_verbs(subresource),
    });
    if let Some(group) = group {
        (entry["group"], entry["version"]) = (group.into(), "v1".into());
    }
    entry
}

/// Returns the verbs that a kind supports.
pub fn verbs(kind: &Kind) -> &'static [&'static str] {
    const ALL: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
    const NO_COLLECTION: &[&str] = &["create", "delete", "get", "list", "patch", "update", "watch"];
    match kind {
        k if METRICS_KINDS.contains(&k) || *k == COMPONENT_STATUS => &["get", "list"],
        k if CREATE_ONLY.contains(k) => &["create"],
        k if *k == NAMESPACE => NO_COLLECTION,
        _ => ALL,
    }
}

fn subresource_verbs(subresource: Subresource) -> &'static [&'static str] {
    match subresource {
        Subresource::Status
        | Subresource::Scale
        | Subresource::Approval
        | Subresource::EphemeralContainers
        | Subresource::Resize => &["get", "patch", "update"],
        Subresource::Finalize => &["update"],
        Subresource::Log => &["get"],
        Subresource::Eviction | Subresource::Binding | Subresource::Token => &["create"],
        Subresource::Exec | Subresource::Attach | Subresource::PortForward => &["create", "get"],
        Subresource::Proxy => &["create", "delete", "get", "patch", "update"],
    }
}
