//! The published ports of Compose projects, which see their clients' addresses as they do under Docker.
//!
//! They are recognised by what every release has written, so a project needs no `up` to gain this.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::Value;

use skein_base::transport::Protocol;
use skein_object::typed::{Service, ServicePort};
use skein_object::{Selector, keys, kinds};
use skein_state::reader::Reader;
use skein_state::store::Entry;

use crate::machine::host_ports;

/// The ports of a node's pods to which published ports lead.
pub type Targets = BTreeSet<(Protocol, SocketAddrV4)>;

/// Returns whether a Service carries published ports. With the PROXY protocol, its pods expect the proxy's address.
pub fn is_published(service: &Value) -> bool {
    let metadata = Service::of(service).metadata();
    let spec = Service::of(service).spec();
    let is_open = matches!(spec.kind(), "LoadBalancer" | "NodePort") || !spec.external_ips().is_empty();
    is_open && metadata.label(keys::COMPOSE_SERVICE).is_some() && metadata.annotation(keys::PROXY_PROTOCOL).is_none()
}

/// Finds the targets among `pods`. Returns `None` if nothing is published, not even on another node.
///
/// Readiness does not count, since another node may judge it differently and send a client all the same.
pub(crate) fn targets(reader: &Reader, pods: &[(Ipv4Addr, &Entry)]) -> Option<Targets> {
    let mut services = reader.labelled(&kinds::SERVICE, keys::COMPOSE_SERVICE);
    services.retain(|service| is_published(&service.value));
    let mut targets = Targets::new();
    for service in &services {
        let spec = Service::of(&service.value).spec();
        let selector = Selector::of_labels(spec.selector().iter());
        let is_selected = |pod: &Entry| pod.key.namespace == service.namespace() && selector.matches(&pod.labels);
        for (address, _) in pods.iter().filter(|(_, pod)| !spec.selector().is_empty() && is_selected(pod)) {
            targets.extend(spec.ports().filter_map(|port| target(*address, port)));
        }
    }
    for (_, pod) in pods.iter().filter(|(_, pod)| pod.labels.contains_key(keys::COMPOSE_SERVICE)) {
        for (listen, backends) in host_ports(pod).unwrap_or_default() {
            let (protocol, at) = listen.parts();
            if !at.ip().is_loopback() {
                targets.extend(backends.endpoints.iter().map(|endpoint| (protocol, endpoint.address)));
            }
        }
    }
    (!services.is_empty() || !targets.is_empty()).then_some(targets)
}

fn target(pod: Ipv4Addr, port: ServicePort<'_>) -> Option<(Protocol, SocketAddrV4)> {
    let protocol = Protocol::of(Some(port.protocol()).filter(|name| !name.is_empty()))?;
    let number = u16::try_from(port.target_port().as_u64()?).ok()?;
    Some((protocol, SocketAddrV4::new(pod, number)))
}
