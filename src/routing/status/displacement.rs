//! Predicts whether a Service takes the gateway's ports, so that its author can be warned.

use serde_json::Value;

use skein_object::Key;
use skein_state::reader::Reader;
use skein_state::store::Snapshot;
use skein_topology::members;

use crate::addresses::{self, Allocation};

use super::services;
use super::web::INGRESS_PORTS;

/// Returns a warning if writing the Service `new` over `old` takes port 80 or 443 from Ingresses or Gateways.
pub fn displacement_warning(view: &Snapshot, key: &Key, new: &Value, old: &Value) -> Option<String> {
    let ports_of = |service: &Value| {
        let request = services::request_of(String::new(), &key.namespace, service);
        let is_balanced = service["spec"]["type"] == "LoadBalancer";
        INGRESS_PORTS.into_iter().filter(move |port| is_balanced && request.ports.contains(port))
    };
    let ports: Vec<_> = ports_of(new).filter(|port| ports_of(old).all(|had| had != *port)).collect();
    let is_displacing = |reader: &Reader| {
        gets_node_addresses(reader, key, new) && {
            let report = skein_gateway::compile(reader).1;
            let on_nodes = report.gateways.iter().filter(|gateway| gateway.address.is_none());
            !report.ingresses.is_empty() && report.ingress_address.is_none()
                || on_nodes.flat_map(|gateway| &gateway.listeners).any(|listener| ports.contains(&listener.at(None)))
        }
    };
    (!ports.is_empty() && Reader::track(view, is_displacing).0).then(|| {
        let ports: Vec<_> = ports.iter().map(ToString::to_string).collect();
        format!(
            "this Service takes {} of the nodes' addresses from the Ingresses and Gateways that Skein serves there; to \
             run both, give each its own address: agent settings set lan-addresses FIRST-LAST",
            ports.join(" and ")
        )
    })
}

fn gets_node_addresses(reader: &Reader, key: &Key, service: &Value) -> bool {
    let members = members::all(reader);
    let others = services::managed(reader, &members);
    let others = others.iter().filter(|other| other.entry.key != *key).map(|it| services::address_request(reader, it));
    let requests: Vec<_> = others.chain([services::request_of(String::new(), &key.namespace, service)]).collect();
    services::is_managed(service, &members)
        && addresses::allocate(&requests, &members).pop() == Some(Ok(Allocation::Nodes))
}
