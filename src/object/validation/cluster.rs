//! Validation of Nodes, Leases, Endpoints, EndpointSlices and Events.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::field::{Causes, Field, quoted};
use super::{names, pod};

/// Checks a Node.
pub(super) fn node(root: &Field<'_>, causes: &mut Causes) {
    let ranges = root.child("spec").child("podCIDRs");
    for range in ranges.items() {
        causes.invalid_each(&range, names::cidr(range.text()));
    }
    taints(root, causes);
}

/// Checks a Node update.
pub(super) fn node_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, before) = (new.child("spec"), old.child("spec"));
    if before.child("podCIDRs").len() > 0 && before.value["podCIDRs"] != spec.value["podCIDRs"] {
        let why = "node updates may not change podCIDR except from \"\" to valid";
        causes.forbidden(&spec.child("podCIDRs"), why);
    }
    let provider = before.child("providerID");
    if !provider.text().is_empty() && provider.value != spec.child("providerID").value {
        let why = "node updates may not change providerID except from \"\" to valid";
        causes.forbidden(&spec.child("providerID"), why);
    }
}

/// Checks the status of a Node.
pub(super) fn node_status(new: &Field<'_>, causes: &mut Causes) {
    let status = new.child("status");
    for list in ["capacity", "allocatable"].map(|name| status.child(name)) {
        for (name, amount) in list.entries() {
            pod::resource_value(name, &amount.named(list.child(name).path), causes);
        }
    }
    let mut seen = BTreeSet::new();
    for address in status.child("addresses").items() {
        if !seen.insert((address.child("type").text(), address.child("address").text())) {
            causes.duplicate(&address);
        }
    }
}

fn taints(root: &Field<'_>, causes: &mut Causes) {
    // Upstream reads taints from the spec but reports them under `metadata`.
    let taints = root.child("spec").child("taints").named(root.child("metadata").child("taints").path);
    let mut used = BTreeSet::new();
    for taint in taints.items() {
        let (key, value, effect) = (taint.child("key"), taint.child("value"), taint.child("effect"));
        causes.invalid_each(&key, names::qualified_name(key.text()));
        let errors = names::label_value(value.text());
        if !errors.is_empty() {
            causes.invalid(&value, &errors.join(";"));
        }
        pod::taint_effect(&effect, causes);
        if !used.insert((key.text(), effect.text())) {
            let value_text = format!(
                "core.Taint{{Key:{}, Value:{}, Effect:{}, TimeAdded:<nil>}}",
                quoted(key.text()),
                quoted(value.text()),
                quoted(effect.text())
            );
            causes.duplicate_as(&taint, &value_text, "taints must be unique by key and effect pair");
        }
    }
}

/// Checks a Lease.
pub(super) fn lease(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let seconds = spec.child("leaseDurationSeconds");
    if seconds.number().is_some_and(|n| n <= 0) {
        causes.invalid(&seconds, "must be greater than 0");
    }
    causes.not_negative(&spec.child("leaseTransitions"));
}

/// Maximum numbers of endpoints and ports in a slice, and of addresses in an endpoint.
const MAX_ENDPOINTS: usize = 1_000;
const MAX_PORTS: usize = 20_000;
const MAX_ADDRESSES: usize = 100;

/// Checks Endpoints.
pub(super) fn endpoints(root: &Field<'_>, causes: &mut Causes) {
    for subset in root.child("subsets").items() {
        for address in subset.child("addresses").items().chain(subset.child("notReadyAddresses").items()) {
            let ip = address.child("ip");
            causes.invalid_each(&ip, names::ip_address(ip.text()));
            if let Some(fault) = ip.text().parse().ok().and_then(names::special_address) {
                causes.invalid(&ip, fault);
            }
        }
        for port in subset.child("ports").items().map(|port| port.child("port")) {
            causes.invalid_each(&port, names::port_number(port.number().unwrap_or_default()));
        }
    }
}

/// Checks an EndpointSlice.
pub(super) fn endpoint_slice(root: &Field<'_>, causes: &mut Causes) {
    let kind = root.child("addressType");
    causes.one_of(&kind, &["FQDN", "IPv4", "IPv6"]);
    let endpoints = root.child("endpoints");
    if endpoints.len() > MAX_ENDPOINTS {
        return causes.too_many(&endpoints, MAX_ENDPOINTS);
    }
    for endpoint in endpoints.items() {
        let addresses = endpoint.child("addresses");
        if addresses.len() == 0 {
            causes.required(&addresses, "must contain at least 1 address");
        } else if addresses.len() > MAX_ADDRESSES {
            causes.too_many(&addresses, MAX_ADDRESSES);
        }
        for address in addresses.items() {
            endpoint_address(&address, kind.text(), causes);
        }
        let host = endpoint.child("hostname");
        if host.is_set() {
            causes.invalid_each(&host, names::dns_label(host.text()));
        }
        let node = endpoint.child("nodeName");
        if node.is_set() {
            causes.invalid_each(&node, names::dns_subdomain(node.text()));
        }
    }
    endpoint_ports(&root.child("ports"), causes);
}

fn endpoint_address(address: &Field<'_>, kind: &str, causes: &mut Causes) {
    let ip = address.text().parse::<IpAddr>();
    match (kind, ip) {
        ("IPv4", Ok(IpAddr::V6(_))) => causes.invalid(address, "must be an IPv4 address"),
        ("IPv6", Ok(IpAddr::V4(_))) => causes.invalid(address, "must be an IPv6 address"),
        ("IPv4" | "IPv6", Err(_)) => causes.invalid_each(address, names::ip_address(address.text())),
        ("FQDN", _) => causes.invalid_each(address, names::dns_subdomain(address.text())),
        _ => {}
    }
}

fn endpoint_ports(ports: &Field<'_>, causes: &mut Causes) {
    if ports.len() > MAX_PORTS {
        return causes.too_many(ports, MAX_PORTS);
    }
    let mut used = BTreeSet::new();
    for port in ports.items() {
        let (name, protocol) = (port.child("name"), port.child("appProtocol"));
        if !name.text().is_empty() {
            causes.invalid_each(&name, names::dns_label(name.text()));
        }
        if !used.insert(name.text()) {
            causes.duplicate(&name);
        }
        causes.one_of(&port.child("protocol"), &["SCTP", "TCP", "UDP"]);
        if protocol.is_set() {
            causes.invalid_each(&protocol, names::qualified_name(protocol.text()));
        }
    }
}

/// Checks an EndpointSlice update.
pub(super) fn endpoint_slice_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    causes.immutable(&new.child("addressType"), &old.child("addressType"));
}

/// Checks that an Event is in the namespace of its involved object.
pub(super) fn event(root: &Field<'_>, causes: &mut Causes) {
    let namespace = root.child("metadata").child("namespace").text();
    let involved_namespace = root.child("involvedObject").child("namespace");
    let fits = if involved_namespace.text().is_empty() {
        namespace == "default"
    } else {
        namespace == involved_namespace.text()
    };
    if !fits && !namespace.is_empty() {
        causes.invalid_as(&involved_namespace, &quoted(involved_namespace.text()), "does not match event.namespace");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_create, on_status, on_update};
    use crate::{Kind, kinds};

    fn errors(kind: &'static Kind, mut object: Value) -> Vec<String> {
        object["metadata"] = json!({"name": "x"});
        if kind.namespaced {
            object["metadata"]["namespace"] = json!("shop");
        }
        on_create(kind, &object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn errors_match_upstream() {
        let table: [(&'static Kind, Value, &[&str]); 13] = [
            (
                &kinds::NODE,
                json!({"spec": {"podCIDRs": ["10.240.1.0/24"], "taints": [{"key": "a", "effect": "NoExecute"}]}}),
                &[],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}, {"key": "a", "effect": "NoSchedule"}]}}),
                &[
                    "metadata.taints[1]: Duplicate value: core.Taint{Key:\"a\", Value:\"\", Effect:\"NoSchedule\", TimeAdded:<nil>}: taints must be unique by key and effect pair",
                ],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"taints": [{"key": "a", "effect": "Go"}]}}),
                &[
                    "metadata.taints[0].effect: Unsupported value: \"Go\": supported values: \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\"",
                ],
            ),
            (
                &kinds::NODE,
                json!({"spec": {"podCIDRs": ["10.240.1.0"]}}),
                &[
                    "spec.podCIDRs[0]: Invalid value: \"10.240.1.0\": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
                ],
            ),
            (&kinds::LEASE, json!({"spec": {"leaseDurationSeconds": 15}}), &[]),
            (
                &kinds::LEASE,
                json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1}}),
                &[
                    "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
                    "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
                ],
            ),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}], "ports": [{"name": "", "port": 80, "protocol": "TCP"}]}),
                &[],
            ),
            (&kinds::ENDPOINT_SLICE, json!({}), &["addressType: Required value"]),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "endpoints": [{"addresses": []}, {"addresses": ["::1"]}]}),
                &[
                    "endpoints[0].addresses: Required value: must contain at least 1 address",
                    "endpoints[1].addresses[0]: Invalid value: \"::1\": must be an IPv4 address",
                ],
            ),
            (
                &kinds::ENDPOINT_SLICE,
                json!({"addressType": "IPv4", "ports": [{"name": "", "protocol": "TCP"}, {"name": "", "protocol": "TCP"}]}),
                &["ports[1].name: Duplicate value: \"\""],
            ),
            (&kinds::EVENT, json!({"involvedObject": {"namespace": "shop"}}), &[]),
            (
                &kinds::EVENT,
                json!({"involvedObject": {"kind": "Node", "name": "n1"}}),
                &["involvedObject.namespace: Invalid value: \"\": does not match event.namespace"],
            ),
            (&kinds::SERVICE_ACCOUNT, json!({}), &[]),
        ];
        for (kind, object, messages) in table {
            assert_eq!(errors(kind, object.clone()), messages, "{object}");
        }
        let slice = json!({"addressType": "IPv4", "endpoints": vec![json!({"addresses": ["1.2.3.4"]}); 1_001]});
        assert_eq!(errors(&kinds::ENDPOINT_SLICE, slice), ["endpoints: Too many: 1001: must have at most 1000 items"]);
    }

    #[test]
    fn node_pod_cidr_is_immutable_and_status_is_checked() {
        let old = json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.240.1.0/24"]}});
        let mut new = old.clone();
        assert_eq!(on_update(&kinds::NODE, &new, &old), []);
        new["spec"]["podCIDRs"] = json!(["10.240.2.0/24"]);
        let messages: Vec<_> = on_update(&kinds::NODE, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            ["spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"]
        );
        new["status"] = json!({"capacity": {"cpu": "-1", "pods": "1.5"}});
        let messages: Vec<_> = on_status(&kinds::NODE, &new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "status.capacity.cpu: Invalid value: \"-1\": must be greater than or equal to 0",
                "status.capacity.pods: Invalid value: \"1500m\": must be an integer"
            ]
        );
    }
}
