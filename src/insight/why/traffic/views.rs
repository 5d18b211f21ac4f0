//! Views of Ingresses, NetworkPolicies and the Gateway API. The last is not in upstream's schema, so no test checks its
//! keys against that.

use serde_json::Value;

use skein_object::typed::{Condition, LabelSelector, List, Metadata};
use skein_object::{Key, Kind};

skein_object::views! {
    /// An Ingress.
    pub struct Ingress in "api.networking.v1.Ingress" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: IngressSpec<'a>,
    }

    pub struct IngressSpec in "api.networking.v1.IngressSpec" {
        "ingressClassName" => ingress_class_name: Option<&'a str>,
        "tls" => tls: List<'a, IngressTls<'a>>,
        "rules" => rules: List<'a, IngressRule<'a>>,
        "defaultBackend" => default_backend: IngressBackend<'a>,
    }

    pub struct IngressTls in "api.networking.v1.IngressTLS" {
        "secretName" => secret_name: &'a str,
        "hosts" => hosts: List<'a, &'a str>,
    }

    pub struct IngressRule in "api.networking.v1.IngressRule" {
        "host" => host: Option<&'a str>,
        "http" => http: IngressPaths<'a>,
    }

    pub struct IngressPaths in "api.networking.v1.HTTPIngressRuleValue" {
        "paths" => paths: List<'a, IngressPath<'a>>,
    }

    pub struct IngressPath in "api.networking.v1.HTTPIngressPath" {
        "path" => path: Option<&'a str>,
        "backend" => backend: IngressBackend<'a>,
    }

    pub struct IngressBackend in "api.networking.v1.IngressBackend" {
        "service" => service: ServiceBackend<'a>,
    }

    pub struct ServiceBackend in "api.networking.v1.IngressServiceBackend" {
        "name" => name: Option<&'a str>,
        "port" => port: BackendPort<'a>,
    }

    pub struct BackendPort in "api.networking.v1.ServiceBackendPort" {
        "name" => name: &'a str,
        "number" => number: Option<i64>,
    }

    /// An IngressClass.
    pub struct IngressClass in "api.networking.v1.IngressClass" {
        "spec" => spec: IngressClassSpec<'a>,
    }

    pub struct IngressClassSpec in "api.networking.v1.IngressClassSpec" {
        "controller" => controller: Option<&'a str>,
    }

    /// A NetworkPolicy.
    pub struct NetworkPolicy in "api.networking.v1.NetworkPolicy" {
        "spec" => spec: PolicySpec<'a>,
    }

    pub struct PolicySpec in "api.networking.v1.NetworkPolicySpec" {
        "ingress" => ingress: Option<List<'a, PolicyRule<'a>>>,
    }

    pub struct PolicyRule in "api.networking.v1.NetworkPolicyIngressRule" {
        "from" => peers: List<'a, PolicyPeer<'a>>,
    }

    pub struct PolicyPeer in "api.networking.v1.NetworkPolicyPeer" {
        "podSelector" => pod_selector: Option<LabelSelector<'a>>,
        "namespaceSelector" => namespace_selector: Option<LabelSelector<'a>>,
    }

    /// A GatewayClass.
    pub struct GatewayClass {
        "spec" => spec: GatewayClassSpec<'a>,
    }

    pub struct GatewayClassSpec {
        "controllerName" => controller_name: &'a str,
    }

    /// A Gateway. Its status comes from [`Context::status`](super::context::Context::status).
    pub struct Gateway {
        "spec" => spec: GatewaySpec<'a>,
    }

    pub struct GatewaySpec {
        "gatewayClassName" => gateway_class_name: &'a str,
        "listeners" => listeners: List<'a, Listener<'a>>,
    }

    pub struct Listener {
        "name" => name: &'a str,
        "protocol" => protocol: &'a str,
        "port" => port: u64,
        "hostname" => hostname: Option<&'a str>,
        "tls" => tls: ListenerTls<'a>,
    }

    pub struct ListenerTls {
        "mode" => mode: &'a str,
        "certificateRefs" => certificate_refs: List<'a, Target<'a>>,
    }

    pub struct GatewayStatus {
        "conditions" => conditions: List<'a, Condition<'a>>,
        "addresses" => addresses: List<'a, GatewayAddress<'a>>,
        "listeners" => listeners: List<'a, ListenerStatus<'a>>,
    }

    pub struct GatewayAddress {
        "value" => value: &'a str,
    }

    pub struct ListenerStatus {
        "name" => name: &'a str,
        "attachedRoutes" => attached_routes: u64,
        "conditions" => conditions: List<'a, Condition<'a>>,
    }

    /// A route of any kind. Its status comes from [`Context::status`](super::context::Context::status).
    pub struct Route {
        "spec" => spec: RouteSpec<'a>,
    }

    pub struct RouteSpec {
        "parentRefs" => parent_refs: List<'a, Target<'a>>,
        "hostnames" => hostnames: List<'a, &'a str>,
        "rules" => rules: List<'a, RouteRule<'a>>,
    }

    pub struct RouteRule {
        "matches" => matches: List<'a, RouteMatch<'a>>,
        "backendRefs" => backend_refs: List<'a, Target<'a>>,
    }

    pub struct RouteMatch {
        "path" => path: PathMatch<'a>,
    }

    pub struct PathMatch {
        "value" => value: &'a str,
    }

    pub struct RouteStatus {
        "parents" => parents: List<'a, ParentStatus<'a>>,
    }

    pub struct ParentStatus {
        "parentRef" => parent_ref: Target<'a>,
        "conditions" => conditions: List<'a, Condition<'a>>,
    }

    /// The Gateway API's reference to a parent, a backend or a certificate.
    pub struct Target {
        "kind" => kind: Option<&'a str>,
        "namespace" => namespace: Option<&'a str>,
        "name" => name: &'a str,
        "sectionName" => section_name: Option<&'a str>,
        "port" => port: &'a Value,
        "weight" => weight: Option<i64>,
    }
}

impl Target<'_> {
    /// Resolves a reference in the object `from` whose default kind is `kind`. Returns `None` if it names another kind.
    pub fn key(self, kind: &'static Kind, from: &Key) -> Option<Key> {
        let namespace = self.namespace().unwrap_or(&from.namespace);
        self.kind().is_none_or(|named| named == kind.kind).then(|| Key::new(kind, namespace, self.name()))
    }
}
