//! Frozen validation of Endpoints and EndpointSlices.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::names;

/// Maximum numbers of endpoints and ports in a slice, and of addresses and hints in an endpoint.
const MAX_ENDPOINTS: usize = 1_000;
const MAX_PORTS: usize = 20_000;
const MAX_ADDRESSES: usize = 100;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Checks Endpoints.
pub(super) fn endpoints(root: &Field<'_>, causes: &mut Causes) {
    for subset in root.child("subsets").items() {
        let (ready, unready) = (subset.child("addresses"), subset.child("notReadyAddresses"));
        if ready.len() + unready.len() == 0 {
            causes.strict(|causes| causes.required(&subset, "must specify `addresses` or `notReadyAddresses`"));
        }
        for address in ready.items().chain(unready.items()) {
            let ip = address.child("ip");
            causes.each(&ip, names::ip_address);
            causes.strict(|causes| {
                causes.optional(&address.child("hostname"), names::dns_label);
                causes.if_set(&address.child("nodeName"), names::dns_subdomain);
            });
            routable(&ip, causes);
        }
        let ports = subset.child("ports");
        ports.items().for_each(|port| subset_port(&port, ports.len() > 1, causes));
    }
}

fn subset_port(port: &Field<'_>, needs_name: bool, causes: &mut Causes) {
    let number = port.child("port");
    for error in names::port_number(number.number().unwrap_or_default()) {
        causes.invalid_number(&number, &error);
    }
    causes.strict(|causes| {
        if needs_name {
            causes.present(&port.child("name"));
        }
        causes.optional(&port.child("name"), names::dns_label);
        causes.one_of(&port.child("protocol"), PROTOCOLS);
        causes.if_set(&port.child("appProtocol"), names::qualified_name);
    });
}

/// Checks that `ip` is an address that a Service may send traffic to.
pub(super) fn routable(ip: &Field<'_>, causes: &mut Causes) {
    let Ok(address) = ip.text().parse::<IpAddr>().map(|address| address.to_canonical()) else {
        return causes.invalid_text(ip, "must be a valid IP address");
    };
    match names::special_address(address) {
        Some(fault) if address.is_unspecified() => causes.invalid(ip, &format!("{fault} ({})", ip.text())),
        Some(fault) => causes.invalid(ip, fault),
        None => {}
    }
    let is_local_multicast = match address {
        IpAddr::V4(v4) => v4.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    };
    if is_local_multicast {
        let why = "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)";
        causes.strict(|causes| causes.invalid(ip, why));
    }
}

/// Checks an EndpointSlice.
pub(super) fn slice(root: &Field<'_>, causes: &mut Causes) {
    let kind = root.child("addressType");
    causes.one_of(&kind, &["FQDN", "IPv4", "IPv6"]);
    let endpoints = root.child("endpoints");
    if causes.max_items(&endpoints, MAX_ENDPOINTS) {
        endpoints.items().for_each(|item| endpoint(&item, kind.text(), causes));
    }
    slice_ports(&root.child("ports"), causes);
}

fn endpoint(endpoint: &Field<'_>, kind: &str, causes: &mut Causes) {
    let addresses = endpoint.child("addresses");
    if addresses.len() == 0 {
        causes.required(&addresses, "must contain at least 1 address");
    }
    causes.max_items(&addresses, MAX_ADDRESSES);
    addresses.items().for_each(|item| address(&item, kind, causes));
    causes.if_set(&endpoint.child("nodeName"), names::dns_subdomain);
    causes.if_set(&endpoint.child("hostname"), names::dns_label);
    causes.strict(|causes| {
        client::endpoints::hints(&endpoint.child("hints").child("forZones"), names::label_value, causes);
        client::endpoints::hints(&endpoint.child("hints").child("forNodes"), names::dns_subdomain, causes);
    });
}

fn address(address: &Field<'_>, kind: &str, causes: &mut Causes) {
    match (kind, address.text().parse::<IpAddr>().map(|ip| ip.is_ipv4())) {
        ("IPv4", Ok(false)) | ("IPv6", Ok(true)) => {
            // Upstream names the list. Merge repair must remove only the address.
            let list = address.path.rsplit_once('[').filter(|_| !causes.is_stored());
            let field = address.named(list.map_or(address.path.as_str(), |(list, _)| list));
            causes.invalid(&field, &format!("must be an {kind} address"));
        }
        ("IPv4" | "IPv6", Err(_)) => causes.each(address, names::ip_address),
        ("IPv4" | "IPv6", Ok(_)) => causes.strict(|causes| {
            causes.each(address, client::names::canonical_ip);
            routable(address, causes);
        }),
        ("FQDN", _) => domain_name(address, causes),
        _ => {}
    }
}

fn domain_name(field: &Field<'_>, causes: &mut Causes) {
    if !causes.present(field) {
        return;
    }
    let name = field.text().strip_suffix('.').unwrap_or(field.text());
    let errors = names::dns_subdomain(name);
    if !errors.is_empty() {
        causes.invalid(field, &errors.join(","));
    } else if !name.contains('.') {
        causes
            .strict(|causes| causes.invalid(field, "should be a domain with at least two segments separated by dots"));
    } else if let Some(error) = name.split('.').flat_map(names::dns_label).next() {
        causes.strict(|causes| causes.invalid(field, &error));
    }
}

fn slice_ports(ports: &Field<'_>, causes: &mut Causes) {
    if !causes.max_items(ports, MAX_PORTS) {
        return;
    }
    let mut used = BTreeSet::new();
    for port in ports.items() {
        let (name, protocol) = (port.child("name"), port.child("protocol"));
        causes.optional(&name, names::dns_label);
        if !used.insert(name.text()) {
            causes.duplicate(&name);
        }
        causes.supported(&protocol, PROTOCOLS);
        causes.if_set(&port.child("appProtocol"), names::qualified_name);
    }
}
