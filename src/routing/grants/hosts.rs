//! The host names that Ingresses, Gateways and routes claim.
//!
//! Objects of every class count: another controller serves the same names, and a class can change hands.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use skein_base::transport::Protocol;
use skein_gateway::alias_names;
use skein_object::{Key, Selector, gateway, kinds};
use skein_state::reader::Reader;

use super::claims::{Named, spec};
use super::grant::{ANY_HOST, Grant, annotations};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct IngressSpec {
    default_backend: Option<IgnoredAny>,
    rules: Vec<Rule>,
    tls: Vec<Tls>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rule {
    host: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tls {
    hosts: Vec<String>,
}

pub fn of_ingress(ingress: &Value) -> Named {
    let (spec, annotations) = (spec::<IngressSpec>(ingress)?, annotations(ingress));
    let values = |name: &'static str| annotations.iter().filter(move |it| it.0.ends_with(name)).map(|it| it.1);
    let own: Vec<_> = spec.rules.iter().map(|rule| canonical(&rule.host)).collect();
    let mut served = own.clone();
    served.extend(spec.default_backend.map(|_| ANY_HOST.to_owned()));
    served.extend(values("/server-alias").flat_map(|names| alias_names(names)));
    if values("/from-to-www-redirect").any(|value| value != "false") {
        let other = |host: &String| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        served.extend(own.iter().filter(|host| !host.starts_with('*')).map(other));
    }
    let mut secured: Vec<_> = spec.tls.iter().flat_map(|tls| &tls.hosts).map(|host| canonical(host)).collect();
    if spec.tls.iter().any(|tls| tls.hosts.is_empty()) || values(".certresolver").next().is_some() {
        secured.extend(own);
    }
    let certificate = |host: String| if host.starts_with('*') { Grant::Certificate(host) } else { Grant::Host(host) };
    Ok(served.into_iter().map(Grant::Host).chain(secured.into_iter().map(certificate)).collect())
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct GatewaySpec {
    pub addresses: Vec<Address>,
    pub listeners: Vec<Listener>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Address {
    pub value: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    name: String,
    hostname: String,
    port: u16,
    protocol: String,
    allowed_routes: AllowedRoutes,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AllowedRoutes {
    namespaces: RouteNamespaces,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RouteNamespaces {
    from: String,
    selector: Value,
}

impl Listener {
    /// Returns its claims to its host. One that admits other namespaces' routes leaves the paths to them.
    pub fn host_claims(&self) -> Vec<Grant> {
        let host = canonical(&self.hostname);
        match (&*self.protocol, &*self.allowed_routes.namespaces.from) {
            ("TCP" | "UDP", _) => Vec::new(),
            (_, "All" | "Selector") => vec![Grant::Certificate(host)],
            _ => vec![Grant::Certificate(host.clone()), Grant::Host(host)],
        }
    }

    /// Returns its claim to its port, unless it shares the port with the Ingresses by host name.
    pub fn port_claim(&self) -> Option<Grant> {
        match (&*self.protocol, self.port) {
            ("HTTP", 80) | ("HTTPS" | "TLS", 443) => None,
            ("UDP", port) => Some(Grant::Port(port, Protocol::Udp)),
            (_, port) => Some(Grant::Port(port, Protocol::Tcp)),
        }
    }

    fn is_shared_with(&self, reader: &Reader, namespace: &str) -> bool {
        let RouteNamespaces { from, selector } = &self.allowed_routes.namespaces;
        let both = || Selector::of_object(selector).ok().zip(reader.get(&kinds::NAMESPACE, "", namespace));
        from == "All" || from == "Selector" && both().is_some_and(|(selector, it)| selector.matches(&it.labels))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RouteSpec {
    hostnames: Vec<String>,
    parent_refs: Vec<ParentRef>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ParentRef {
    namespace: Option<String>,
    name: String,
    section_name: Option<String>,
    port: Option<u16>,
}

impl ParentRef {
    /// Returns whether a route without host names gets the host of this listener of its parent.
    fn inherits_from(&self, listener: &Listener) -> bool {
        self.section_name.as_ref().is_none_or(|name| *name == listener.name)
            && self.port.is_none_or(|port| port == listener.port)
            && !listener.host_claims().is_empty()
    }
}

/// A route without host names claims those of its shared listeners. Any other listener has claimed its host itself.
pub fn of_route(reader: &Reader, namespace: &str, route: &Value) -> Named {
    let RouteSpec { mut hostnames, parent_refs } = spec(route)?;
    let inherits = hostnames.is_empty();
    for parent in parent_refs.iter().filter(|_| inherits) {
        let place = parent.namespace.as_deref().unwrap_or(namespace);
        let Some(gateway) = reader.get(gateway::kind("Gateway"), place, &parent.name) else { continue };
        let mut listeners = spec::<GatewaySpec>(&gateway.value())?.listeners;
        listeners.retain(|it| parent.inherits_from(it));
        hostnames.extend(listeners.into_iter().filter(|it| it.is_shared_with(reader, namespace)).map(|it| it.hostname));
    }
    Ok(hostnames.iter().map(|host| Grant::Host(canonical(host))).collect())
}

/// Returns the hosts that a Gateway passes on to `routes` of its own namespace.
pub fn inherited_by(routes: impl Iterator<Item = Value>, key: &Key, gateway: &Value) -> Named {
    let routes = routes.filter_map(|route| spec::<RouteSpec>(&route).ok()).filter(|it| it.hostnames.is_empty());
    let is_parent = |it: &ParentRef| it.name == key.name && it.namespace.iter().all(|name| *name == key.namespace);
    let parents: Vec<_> = routes.flat_map(|it| it.parent_refs).filter(is_parent).collect();
    let mut listeners = spec::<GatewaySpec>(gateway)?.listeners;
    listeners.retain(|it| parents.iter().any(|parent| parent.inherits_from(it)));
    Ok(listeners.iter().map(|it| Grant::Host(canonical(&it.hostname))).collect())
}

/// Gives one spelling to all names that the gateway or a CA takes for the same.
fn canonical(host: &str) -> String {
    let name = host.trim().trim_start_matches('*').trim_end_matches('.').to_ascii_lowercase();
    if name.is_empty() || name.starts_with('.') { format!("*{name}") } else { name }
}
