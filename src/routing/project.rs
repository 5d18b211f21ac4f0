//! Projects one Service into its listeners and DNS names.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointSlice};

use skein_base::ids::Uid;
use skein_base::transport::Protocol;
use skein_object::Key;
use skein_object::keys;
use skein_topology::labels::TOPOLOGY_MODES;
use skein_topology::listen::{Endpoint, Listen};

use super::addresses;
use super::config::Config;
use super::ipv6::Choice;
use super::routes::{Backends, Name};

/// Kubernetes' default for `sessionAffinityConfig.clientIP.timeoutSeconds`: three hours.
const AFFINITY_SECONDS: u32 = 10_800;

/// One Service's contribution to the routes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ServiceRoutes {
    pub(super) listeners: Vec<(Listen, Arc<Backends>)>,
    pub(super) names: Vec<(String, Arc<Name>)>,
}

/// Projects a Service and its slices for a node in `zone`.
pub(super) fn service_routes(
    config: &Config,
    zone: Option<&str>,
    key: &Key,
    service: &Service,
    slices: &[EndpointSlice],
) -> ServiceRoutes {
    let Some(spec) = &service.spec else { return ServiceRoutes::default() };
    let view = View { config, zone, key, service, spec, slices, follows_hints: true };
    if spec.type_.as_deref() == Some("ExternalName") {
        return ServiceRoutes { listeners: Vec::new(), names: view.alias() };
    }
    match spec.cluster_ip.as_deref() {
        Some("None") => ServiceRoutes { listeners: view.for_gateway(), names: view.headless() },
        Some(text) => match text.parse() {
            Ok(address) => ServiceRoutes { listeners: view.listeners(address), names: view.virtual_names(address) },
            Err(_) => ServiceRoutes::default(),
        },
        None => ServiceRoutes::default(),
    }
}

/// Returns the `in-addr.arpa` name of `address`.
pub(super) fn reverse(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("{d}.{c}.{b}.{a}.in-addr.arpa")
}

struct View<'a> {
    config: &'a Config,
    key: &'a Key,
    zone: Option<&'a str>,
    service: &'a Service,
    spec: &'a ServiceSpec,
    slices: &'a [EndpointSlice],
    follows_hints: bool,
}

impl View<'_> {
    fn ports(&self) -> impl Iterator<Item = (&ServicePort, Protocol)> {
        let ports = self.spec.ports.iter().flatten();
        ports.filter_map(|port| Some((port, Protocol::of(port.protocol.as_deref())?)))
    }

    fn listeners(&self, cluster_ip: Ipv4Addr) -> Vec<(Listen, Arc<Backends>)> {
        let local_only = is_local(self.spec.internal_traffic_policy.as_ref());
        let has_hints = self.spec.traffic_distribution.is_some()
            || self
                .service
                .metadata
                .annotations
                .as_ref()
                .is_some_and(|all| TOPOLOGY_MODES.iter().any(|name| all.contains_key(*name)));
        let mut listeners = if local_only || has_hints { self.for_gateway() } else { Vec::new() };
        // Every node serves the API itself, even during a partition.
        let local_only = local_only || (self.key.namespace == "default" && self.key.name == "kubernetes");
        for (port, protocol) in self.ports() {
            let Ok(number) = u16::try_from(port.port) else { continue };
            let listen = Listen::Virtual { protocol, address: SocketAddrV4::new(cluster_ip, number) };
            listeners.push((listen, Arc::new(self.backends(port, protocol, local_only))));
            listeners.extend(self.outside(port, listen));
        }
        listeners.extend(self.health());
        listeners
    }

    /// Returns the external listeners of the port whose virtual address is `inside`.
    fn outside(&self, port: &ServicePort, inside: Listen) -> Vec<(Listen, Arc<Backends>)> {
        let (protocol, at) = inside.parts();
        let local = is_local(self.spec.external_traffic_policy.as_ref());
        let ipv6 = Choice::of(self.service, port);
        let backends = || Backends { inside: local.then_some(inside), ipv6, ..self.backends(port, protocol, local) };
        let outer = |text: &String| Some(Listen::outside(protocol, Some(self.routable(text)?), at.port()));
        let node_port = port_number(port.node_port).map(|port| Listen::Node { protocol, port });
        let open = node_port.into_iter().chain(self.spec.external_ips.iter().flatten().filter_map(outer));
        let mut listeners: Vec<_> = open.map(|listen| (listen, Arc::new(backends()))).collect();

        let status = self.service.status.as_ref().filter(|_| self.spec.type_.as_deref() == Some("LoadBalancer"));
        let Some(status) = status else { return listeners };
        let mut conditions = status.conditions.iter().flatten();
        let reason = conditions.find(|c| c.type_ == keys::LOAD_BALANCER).map(|c| c.reason.as_str());
        if addresses::is_stale(self.spec.load_balancer_class.as_deref(), reason) {
            return listeners;
        }
        let on_nodes = reason == Some(addresses::ON_NODES);
        let balanced = if on_nodes {
            vec![Listen::Node { protocol, port: at.port() }]
        } else {
            let points = status.load_balancer.iter().flat_map(|balancer| balancer.ingress.iter().flatten());
            points.filter(|p| p.ip_mode.as_deref() != Some("Proxy")).filter_map(|p| outer(p.ip.as_ref()?)).collect()
        };
        let ranges = self.spec.load_balancer_source_ranges.as_ref().filter(|ranges| !ranges.is_empty());
        let sources = || ranges.map(|ranges| ranges.iter().filter_map(|range| range.trim().parse().ok()).collect());
        let ipv6_sources = || ranges.into_iter().flatten().filter_map(|range| range.trim().parse().ok()).collect();
        let restricted = || Backends { sources: sources(), ipv6_sources: ipv6_sources(), on_nodes, ..backends() };
        listeners.extend(balanced.into_iter().map(|listen| (listen, Arc::new(restricted()))));
        listeners
    }

    /// Returns the `healthCheckNodePort` listener. Only ready pods count, so that a load balancer avoids a node whose
    /// pods are all terminating.
    fn health(&self) -> Option<(Listen, Arc<Backends>)> {
        let port = port_number(self.spec.health_check_node_port)?;
        let all = self.slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let here = all.filter(|e| is_ready(e) && e.node_name.as_ref() == Some(&self.config.node));
        let endpoint = |address| Endpoint { address: SocketAddrV4::new(address, 0), node: None };
        let endpoints = here.filter_map(|e| self.address(e)).map(endpoint).collect();
        let service = format!("{}/{}", self.key.namespace, self.key.name);
        let backends = Backends { service, endpoints, health: true, ..Backends::default() };
        Some((Listen::Node { protocol: Protocol::Tcp, port }, Arc::new(backends)))
    }

    /// Returns listeners without an address, whose endpoints are the same on every node.
    fn for_gateway(&self) -> Vec<(Listen, Arc<Backends>)> {
        let everywhere = View { follows_hints: false, ..*self };
        let uid: Option<Uid> = self.service.metadata.uid.as_ref().and_then(|uid| uid.parse().ok());
        let listener = |(port, protocol): (&ServicePort, Protocol)| {
            let listen = Listen::Nowhere { protocol, service: uid?, port: port_number(Some(port.port))? };
            Some((listen, Arc::new(everywhere.backends(port, protocol, false))))
        };
        self.ports().filter_map(listener).collect()
    }

    fn backends(&self, port: &ServicePort, protocol: Protocol, local: bool) -> Backends {
        let label = port.name.clone().filter(|n| !n.is_empty()).unwrap_or_else(|| port.port.to_string());
        let client_ip = self.spec.session_affinity.as_deref() == Some("ClientIP");
        let meta = &self.service.metadata;
        let header = meta.annotations.as_ref().and_then(|all| all.get(keys::PROXY_PROTOCOL));
        Backends {
            service: format!("{}/{}:{label}", self.key.namespace, self.key.name),
            endpoints: self.endpoints(port.name.as_deref().unwrap_or_default(), protocol, local),
            affinity_seconds: client_ip.then(|| self.affinity_seconds()),
            proxy_protocol: protocol == Protocol::Tcp && header.is_some_and(|version| version == "v2"),
            on_demand: meta.labels.as_ref().is_some_and(|labels| labels.contains_key(keys::SCALE_TO_ZERO)),
            ..Backends::default()
        }
    }

    /// Returns whether an endpoint's hints name this node, or `None` if it has no node hints.
    fn is_for_node(&self, endpoint: &SliceEndpoint) -> Option<bool> {
        Some(endpoint.hints.as_ref()?.for_nodes.as_ref()?.iter().any(|node| node.name == self.config.node))
    }

    fn is_for_zone(&self, endpoint: &SliceEndpoint) -> Option<bool> {
        Some(endpoint.hints.as_ref()?.for_zones.as_ref()?.iter().any(|zone| Some(&*zone.name) == self.zone))
    }

    fn affinity_seconds(&self) -> u32 {
        let config = self.spec.session_affinity_config.as_ref();
        let seconds = config.and_then(|c| c.client_ip.as_ref()).and_then(|c| c.timeout_seconds);
        seconds.and_then(|s| u32::try_from(s).ok()).unwrap_or(AFFINITY_SECONDS)
    }

    /// Returns the ready endpoints of a port or, if there are none, those that are terminating but still serving (as
    /// kube-proxy does). With `local`, only this node's are considered.
    fn endpoints(&self, port: &str, protocol: Protocol, local: bool) -> Vec<Endpoint> {
        let node = Some(self.config.node.as_str()).filter(|_| local);
        let all = || {
            let eligible = move |e: &&SliceEndpoint| node.is_none() || e.node_name.as_deref() == node;
            self.slices.iter().filter_map(move |s| Some((s, slice_port(s, port, protocol)?))).flat_map(
                move |(slice, number)| slice.endpoints.iter().flatten().filter(eligible).map(move |e| (e, number)),
            )
        };
        let collect = |keep: &dyn Fn(&SliceEndpoint) -> bool| {
            let mut endpoints: Vec<Endpoint> = all()
                .filter(|(e, _)| keep(e))
                .filter_map(|(e, number)| {
                    let address = SocketAddrV4::new(self.address(e)?, number);
                    Some(Endpoint { address, node: e.node_name.clone() })
                })
                .collect();
            endpoints.sort();
            endpoints.dedup_by_key(|e| e.address);
            endpoints
        };
        // Hints apply only if all ready endpoints have them and some match this node.
        for hint in [Self::is_for_node, Self::is_for_zone] {
            if !local && self.follows_hints && all().all(|(e, _)| !is_ready(e) || hint(self, e).is_some()) {
                let near = collect(&|e| is_ready(e) && hint(self, e) == Some(true));
                if !near.is_empty() {
                    return near;
                }
            }
        }
        let annotations = self.service.metadata.annotations.as_ref();
        if annotations.and_then(|all| all.get(keys::PREFER_READY)).is_some_and(|value| value == "true") {
            let best = all().filter(|(e, _)| is_ready(e)).map(|(e, _)| unfitness(e)).min();
            return collect(&|e| is_ready(e) && Some(unfitness(e)) == best);
        }
        let ready = collect(&is_ready);
        if ready.is_empty() { collect(&serves_terminating) } else { ready }
    }

    /// Returns the endpoint's first address, as upstream does: the others are not guaranteed to be fungible. Skips
    /// addresses that validation forbids (dialled from the host, they would reach the host itself) and virtual
    /// addresses (a Service that is its own endpoint would loop forever).
    fn address(&self, endpoint: &SliceEndpoint) -> Option<Ipv4Addr> {
        self.routable(endpoint.addresses.first()?)
    }

    fn routable(&self, text: &str) -> Option<Ipv4Addr> {
        let address: Ipv4Addr = text.parse().ok()?;
        let special = address.is_loopback() || address.is_unspecified() || address.is_link_local();
        let shared = address.is_multicast() || address.is_broadcast();
        (!special && !shared && !self.config.service_range.contains(&address)).then_some(address)
    }

    fn name(&self) -> String {
        format!("{}.{}.svc.{}", self.key.name, self.key.namespace, self.config.cluster_domain)
    }

    fn alias(&self) -> Vec<(String, Arc<Name>)> {
        let target = self.spec.external_name.as_deref().unwrap_or_default().trim_end_matches('.');
        if target.is_empty() {
            return Vec::new();
        }
        vec![(self.name(), Arc::new(Name::Alias(target.to_ascii_lowercase())))]
    }

    fn virtual_names(&self, cluster_ip: Ipv4Addr) -> Vec<(String, Arc<Name>)> {
        let name = self.name();
        let mut names = vec![
            (name.clone(), Arc::new(Name::Addresses(vec![cluster_ip]))),
            (reverse(cluster_ip), Arc::new(Name::Pointer(name.clone()))),
        ];
        for (port, protocol) in self.ports() {
            let (Some(label), Ok(number)) = (service_label(port, protocol), u16::try_from(port.port)) else { continue };
            names.push((format!("{label}.{name}"), Arc::new(Name::Service(vec![(name.clone(), number)]))));
        }
        names
    }

    /// Returns the names of a headless Service, which resolves to its ready endpoints. Each also gets its own name: its
    /// host name, or its address with dashes.
    fn headless(&self) -> Vec<(String, Arc<Name>)> {
        let name = self.name();
        let mut hosts: Vec<(String, Ipv4Addr)> = Vec::new();
        for endpoint in self.slices.iter().flat_map(|s| s.endpoints.iter().flatten()).filter(|e| is_ready(e)) {
            let Some(address) = self.address(endpoint) else { continue };
            hosts.push((host_label(endpoint, address), address));
        }
        hosts.sort();
        hosts.dedup();
        let mut addresses: Vec<_> = hosts.iter().map(|(_, address)| *address).collect();
        addresses.sort();
        addresses.dedup();
        let mut names = vec![(name.clone(), Arc::new(Name::Addresses(addresses)))];
        for same_host in hosts.chunk_by(|a, b| a.0 == b.0) {
            let host = format!("{}.{name}", same_host[0].0);
            for (_, address) in same_host {
                names.push((reverse(*address), Arc::new(Name::Pointer(host.clone()))));
            }
            names.push((host, Arc::new(Name::Addresses(same_host.iter().map(|(_, a)| *a).collect()))));
        }
        for (port, protocol) in self.ports() {
            let Some(label) = service_label(port, protocol) else { continue };
            let targets = self.headless_targets(port.name.as_deref().unwrap_or_default(), protocol, &name);
            names.push((format!("{label}.{name}"), Arc::new(Name::Service(targets))));
        }
        names
    }

    fn headless_targets(&self, port: &str, protocol: Protocol, name: &str) -> Vec<(String, u16)> {
        let slices = self.slices.iter().filter_map(|s| Some((s, slice_port(s, port, protocol)?)));
        let ready = slices
            .flat_map(|(s, number)| s.endpoints.iter().flatten().filter(|e| is_ready(e)).map(move |e| (e, number)));
        let mut targets: Vec<_> = ready
            .filter_map(|(e, number)| Some((format!("{}.{name}", host_label(e, self.address(e)?)), number)))
            .collect();
        targets.sort();
        targets.dedup();
        targets
    }
}

/// Returns the SRV label of a named port, such as `_http._tcp`.
fn service_label(port: &ServicePort, protocol: Protocol) -> Option<String> {
    let name = port.name.as_deref().filter(|n| !n.is_empty())?;
    let protocol = match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    Some(format!("_{name}._{protocol}"))
}

fn host_label(endpoint: &SliceEndpoint, address: Ipv4Addr) -> String {
    let hostname = endpoint.hostname.as_deref().filter(|h| !h.is_empty());
    hostname.map_or_else(|| address.to_string().replace('.', "-"), str::to_ascii_lowercase)
}

fn port_number(number: Option<i32>) -> Option<u16> {
    number.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0)
}

fn is_local(policy: Option<&String>) -> bool {
    policy.is_some_and(|policy| policy == "Local")
}

/// Returns the slice's port number for a Service port, matched by name and protocol.
fn slice_port(slice: &EndpointSlice, name: &str, wanted: Protocol) -> Option<u16> {
    if slice.address_type != "IPv4" {
        return None;
    }
    let fits = |p: &&k8s_openapi::api::discovery::v1::EndpointPort| {
        p.name.as_deref().unwrap_or_default() == name && Protocol::of(p.protocol.as_deref()) == Some(wanted)
    };
    let port = slice.ports.iter().flatten().find(fits)?.port?;
    u16::try_from(port).ok().filter(|p| *p != 0)
}

/// Returns whether an endpoint is ready. Unset counts as ready, per `EndpointConditions`.
fn is_ready(endpoint: &SliceEndpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true)
}

/// Returns whether an endpoint is terminating, and whether it fails its readiness probe.
fn unfitness(endpoint: &SliceEndpoint) -> (bool, bool) {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    (conditions.terminating == Some(true), conditions.serving == Some(false))
}

fn serves_terminating(endpoint: &SliceEndpoint) -> bool {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    conditions.serving.unwrap_or(true) && conditions.terminating.unwrap_or(false)
}

#[cfg(test)]
#[path = "project_tests.rs"]
mod tests;
