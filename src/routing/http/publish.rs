//! Publishing: a public node serves only the Ingresses, routes and Services that are labelled for it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};

use skein_object::{Key, gateway, kinds};

use crate::addresses::Allocation;
use crate::listen::Listen;
use crate::members::{Member, PUBLIC, is_public};
use crate::reader::{Object, Reader, items};
use crate::routes::{Backends, Routes};

use super::matching::Paths;
use super::rule::{Filter, Rule};
use super::traefik::ingress_route::{self, ServedBy};
use super::web::{GatewayConfig, GatewayPort};

/// The Node annotation that lists its advertised addresses, each `HOST:PORT`.
const ADVERTISED: &str = "skein.dev/advertise";
const ROUTE_KINDS: [&str; 5] = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"];

fn is_published(object: &Object) -> bool {
    object.entry.labels.get(PUBLIC).is_some_and(|value| value == "true")
}

/// Returns whether the rules with an object's title are its own. IngressRoutes of both API groups can share a title.
fn owns_title(reader: &Reader, object: &Object) -> bool {
    let key = &object.entry.key;
    let mut namesakes = ingress_route::kinds().filter_map(|kind| reader.get(kind, &key.namespace, &key.name));
    !ingress_route::is_kind(key.kind)
        || namesakes
            .find(|it| ServedBy::of(reader, it.key.kind, &it.value()) == ServedBy::Gateway)
            .is_some_and(|it| it.key == *key)
}

/// Reads only labelled Nodes, so that the status updates of others cause no recomputation.
pub(crate) fn is_restricted(reader: &Reader, node: &str) -> bool {
    reader.labelled(&kinds::NODE, PUBLIC).iter().any(|it| it.entry.key.name == node && is_public(&it.entry))
}

/// Compiles the gateway's configuration for `node`.
pub fn gateway_config(reader: &Reader, node: &str) -> GatewayConfig {
    let mut web = GatewayConfig::of(reader);
    if !is_restricted(reader, node) {
        return web;
    }
    let mut published = BTreeSet::new();
    for kind in ROUTE_KINDS.map(gateway::kind).into_iter().chain([&kinds::INGRESS]).chain(ingress_route::kinds()) {
        let labelled = reader.labelled(kind, PUBLIC);
        published.extend(labelled.iter().filter(|it| is_published(it) && owns_title(reader, it)).map(Object::title));
    }
    // Private matches stay, or a published `/` would serve the `/admin` that a private Ingress guards.
    for rule in web.rules.iter_mut().filter(|rule| !published.contains(&rule.source)) {
        *rule = Rule { source: std::mem::take(&mut rule.source), filters: vec![Filter::Fail(404)], ..Rule::default() };
    }
    let is_used = |port: &GatewayPort| {
        let mut matches = port.sites.0.values().flat_map(|site| site.hosts.0.values()).flat_map(Paths::all_matches);
        matches.any(|it| published.contains(&web.rules[it.rule].source))
    };
    // HTTP-01 challenges need port 80, even if all that is published uses TLS.
    let has_tls = web.ports.iter().any(|(_, port)| port.tls && is_used(port));
    web.ports.retain(|(listen, port)| is_used(port) || has_tls && listen.parts().1.port() == 80);
    web
}

/// The Services whose ports a node opens outside the cluster. `None` stands for all.
#[derive(Debug, PartialEq, Eq)]
pub struct OpenServices(Option<BTreeSet<Key>>);

impl OpenServices {
    /// Computes the Services for `node`.
    pub fn of(reader: &Reader, node: &str) -> Self {
        let published = || reader.labelled(&kinds::SERVICE, PUBLIC).into_iter().filter(is_published);
        Self(is_restricted(reader, node).then(|| published().map(|it| it.entry.key.clone()).collect()))
    }

    /// Removes the NodePorts, load balancer ports and external IPs of all other Services.
    pub fn restrict(&self, routes: &mut Routes) {
        let Some(published) = &self.0 else { return };
        let is_open = |it: &Backends| published.contains(&Key::new(&kinds::SERVICE, it.owner().0, it.owner().1));
        for (listen, backends) in &routes.listeners.clone() {
            if matches!(listen, Listen::Node { .. } | Listen::Outer { .. }) && !is_open(backends) {
                routes.listeners.remove(listen);
            }
        }
    }
}

/// Returns an Ingress's `status.loadBalancer`, given the one for the private nodes. A published Ingress shows the public
/// nodes instead, after any LAN address, whose allocation is stored nowhere else.
pub(crate) fn ingress_status(ingress: &Object, private: &Value, allocation: Allocation, members: &[Member]) -> Value {
    let public = || members.iter().filter(|member| member.is_public).filter_map(outside_address);
    if !is_published(ingress) || public().next().is_none() {
        return private.clone();
    }
    let lan = items(&private["ingress"]).filter(|_| allocation != Allocation::Nodes).cloned();
    json!({"ingress": lan.chain(public()).collect::<Vec<_>>()})
}

/// Returns the first advertised host that may lead to the gateway, which listens on IPv4, or else the node's address.
fn outside_address(member: &Member) -> Option<Value> {
    let advertised = member.annotation(ADVERTISED).unwrap_or_default().split(',');
    match advertised.filter_map(|it| Some(it.rsplit_once(':')?.0)).find(|host| !host.starts_with('[')) {
        Some(host) if host.parse::<IpAddr>().is_ok() => Some(json!({"ip": host})),
        Some(host) => Some(json!({"hostname": host})),
        // A host without IPv4 reports the address of its pod bridge.
        None if member.pods.is_some_and(|pods| pods.contains(&member.address)) => None,
        None => Some(json!({"ip": member.address})),
    }
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{named, node, settle, upsert_at, view, yaml_object};

    use super::*;

    #[test]
    fn a_hidden_ingress_route_does_not_publish_its_namesake() {
        for labels in [[true, false], [false, true]] {
            let mut server = node(1, json!({}));
            server["metadata"]["labels"][PUBLIC] = "true".into();
            let name = server["metadata"]["name"].as_str().unwrap().to_owned();
            let mut view = view([server]);
            for (kind, label) in ingress_route::kinds().zip(labels) {
                let mut route = yaml_object("IngressRoute", "web", "routes: [{match: 'Host(`a.test`)'}]");
                route["metadata"]["labels"][PUBLIC] = label.to_string().into();
                upsert_at(&mut view, Key::new(kind, "shop", "web"), route);
            }
            let web = Reader::track(&view, |reader| gateway_config(reader, &name)).0;
            assert_eq!(web.ports.is_empty(), !labels[0]);
        }
    }

    #[test]
    fn a_public_node_without_ipv4_is_not_listed() {
        for (address, listed) in [("203.0.113.1", "203.0.113.1"), ("10.240.1.1", "192.0.2.2")] {
            let spec = "ingressClassName: skein, defaultBackend: {service: {name: app, port: {number: 80}}}";
            let (mut server, mut ingress) = (node(1, json!({})), yaml_object("Ingress", "web", spec));
            server["status"]["addresses"][0]["address"] = address.into();
            server["metadata"]["labels"][PUBLIC] = "true".into();
            ingress["metadata"]["labels"][PUBLIC] = "true".into();
            let mut view = view([server, node(2, json!({})), ingress]);
            settle(&mut view, 0);
            assert_eq!(named(&view, "web")["status"]["loadBalancer"]["ingress"], json!([{"ip": listed}]));
        }
    }
}
