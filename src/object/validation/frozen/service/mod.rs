//! Frozen validation of Services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::pod::port_number_or_name;
use super::{endpoints, meta, names};

const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Checks a Service.
pub(super) fn service(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let before = causes.0.len();
    causes.strict(|causes| client::service::single_stack(&spec, causes));
    if causes.0.len() > before {
        return;
    }
    let kind = spec.child("type").text();
    let headless = is_headless(&spec);
    if spec.child("ports").len() == 0 && !headless && kind != "ExternalName" {
        causes.required(&spec.child("ports"), "");
    }
    of_type(&spec, kind, headless, causes);
    let mut used = BTreeSet::new();
    let multiple_ports = spec.child("ports").len() > 1;
    for port in spec.child("ports").items() {
        service_port(&port, multiple_ports, &mut used, causes);
    }
    meta::labels(&spec.child("selector"), causes);
    affinity(&spec, causes);
    addresses(&spec, headless, causes);
    for ip in spec.child("externalIPs").items() {
        let errors = names::ip_address(ip.text());
        // Released builds took an IPv4-mapped address as it is.
        let is_mapped = ip.text().parse::<IpAddr>().is_ok_and(|address| address != address.to_canonical());
        if errors.is_empty() && !(is_mapped && causes.is_stored()) {
            endpoints::routable(&ip, causes);
        } else {
            causes.invalid_each(&ip, errors);
        }
    }
    causes.one_of(&spec.child("type"), TYPES);
    ports_together(&spec, kind, causes);
    load_balancer(&spec, kind, causes);
    traffic(&spec, kind, causes);
    causes.strict(|causes| client::service::annotations(root, causes));
}

pub(crate) fn is_headless(spec: &Field<'_>) -> bool {
    spec.child("clusterIPs").len() == 1 && spec.value["clusterIPs"][0] == "None"
}

fn of_type(spec: &Field<'_>, kind: &str, headless: bool, causes: &mut Causes) {
    match kind {
        "LoadBalancer" | "NodePort" if headless => {
            let first = spec.child("clusterIPs").items().next().expect("a headless service has one address");
            causes.invalid(&first, &format!("may not be set to 'None' for {kind} services"));
        }
        "ExternalName" => {
            for name in ["clusterIPs", "ipFamilies"] {
                if spec.child(name).len() > 0 {
                    causes.forbidden(&spec.child(name), "may not be set for ExternalName services");
                }
            }
            if spec.has("ipFamilyPolicy") {
                causes.forbidden(&spec.child("ipFamilyPolicy"), "may not be set for ExternalName services");
            }
            let name = spec.child("externalName");
            let bare = name.text().strip_suffix('.').unwrap_or(name.text());
            if bare.is_empty() {
                causes.required(&name, "");
            } else {
                causes.invalid_each(&name, names::dns_subdomain(bare));
            }
        }
        _ => {}
    }
}

fn service_port<'a>(port: &Field<'a>, multiple_ports: bool, used: &mut BTreeSet<&'a str>, causes: &mut Causes) {
    let name = port.child("name");
    if !name.text().is_empty() {
        causes.invalid_each(&name, names::dns_label(name.text()));
        if !used.insert(name.text()) {
            causes.duplicate(&name);
        }
    } else if multiple_ports {
        causes.required(&name, "");
    }
    let number = port.child("port");
    let value = number.number().unwrap_or_default();
    for error in names::port_number(value) {
        causes.invalid_as(&number, &value.to_string(), &error);
    }
    causes.one_of(&port.child("protocol"), PROTOCOLS);
    port_number_or_name(&port.child("targetPort"), causes);
    let protocol = port.child("appProtocol");
    if protocol.is_set() {
        causes.invalid_each(&protocol, names::qualified_name(protocol.text()));
    }
}

fn affinity(spec: &Field<'_>, causes: &mut Causes) {
    let (kind, config) = (spec.child("sessionAffinity"), spec.child("sessionAffinityConfig"));
    causes.one_of(&kind, &["ClientIP", "None"]);
    match kind.text() {
        "ClientIP" => {
            let seconds = config.child("clientIP").child("timeoutSeconds");
            match seconds.number() {
                None => causes.required(&seconds, "when session affinity type is ClientIP"),
                Some(1..=86_400) => {}
                Some(_) => causes.invalid(&seconds, "must be greater than 0 and less than 86400"),
            }
        }
        "None" if config.is_set() => causes.forbidden(&config, "must not be set when session affinity is None"),
        _ => {}
    }
}

pub(crate) fn addresses(spec: &Field<'_>, headless: bool, causes: &mut Causes) {
    let (one, list) = (spec.child("clusterIP"), spec.child("clusterIPs"));
    if one.text().is_empty() {
        if list.len() > 0 {
            causes.invalid_as(&list, &list.value.to_string(), "must be empty when `clusterIP` is not specified");
        }
    } else if list.len() == 0 {
        causes.required(&list, "");
    } else if list.value[0] != *one.value {
        causes.invalid_as(&list, &list.value.to_string(), "first value must match `clusterIP`");
    }
    families(spec, causes);
    for (i, ip) in list.items().enumerate() {
        if i == 0 && ip.text() == "None" {
            if list.len() > 1 {
                causes.invalid_as(&list, &list.value.to_string(), "'None' must be the first and only value");
            }
            continue;
        }
        let errors = names::ip_address(ip.text());
        let family = spec.value["ipFamilies"][i].as_str().unwrap_or_default();
        let is_v6 = ip.text().parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6());
        if errors.is_empty() && !headless && ((family == "IPv4" && is_v6) || (family == "IPv6" && !is_v6)) {
            causes.invalid(&ip, &format!("expected an {family} value as indicated by `ipFamilies[{i}]`"));
        }
        causes.invalid_each(&ip, errors);
    }
    if list.len() > 2 {
        causes.invalid_as(&list, &list.value.to_string(), "may only hold up to 2 values");
    }
}

fn families(spec: &Field<'_>, causes: &mut Causes) {
    let mut used = BTreeSet::new();
    for family in spec.child("ipFamilies").items() {
        if !["IPv4", "IPv6"].contains(&family.text()) {
            causes.not_supported(&family, &["IPv4", "IPv6"]);
        }
        if !used.insert(family.text()) {
            causes.duplicate(&family);
        }
    }
    let policy = spec.child("ipFamilyPolicy");
    let policies = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    if policy.is_set() && !policies.contains(&policy.text()) {
        causes.not_supported(&policy, &policies);
    }
}

fn ports_together(spec: &Field<'_>, kind: &str, causes: &mut Causes) {
    let (mut node_ports, mut ports) = (BTreeSet::new(), BTreeSet::new());
    for port in spec.child("ports").items() {
        let node_port = port.child("nodePort");
        let number = node_port.number().unwrap_or_default();
        if number != 0 && kind == "ClusterIP" {
            causes.forbidden(&node_port, "may not be used when `type` is 'ClusterIP'");
        }
        if number != 0 && !node_ports.insert((port.child("protocol").text(), number)) {
            causes.duplicate(&node_port);
        }
        let number = port.child("port").number().unwrap_or_default();
        let protocol = port.child("protocol").text();
        if !ports.insert((protocol, number)) {
            // Upstream shows its internal struct here.
            let shown = format!(
                r#"{{"Name":"","Protocol":{},"AppProtocol":null,"Port":{number},"TargetPort":0,"NodePort":0}}"#,
                quoted(protocol)
            );
            causes.duplicate_as(&port, &shown, "");
        }
    }
}

fn load_balancer(spec: &Field<'_>, kind: &str, causes: &mut Causes) {
    const ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
    let balanced = kind == "LoadBalancer";
    let ranges = spec.child("loadBalancerSourceRanges").named(spec.child("LoadBalancerSourceRanges").path);
    if ranges.len() > 0 && !balanced {
        causes.forbidden(&ranges, ONLY);
    }
    for range in ranges.items() {
        let text = range.text().trim();
        names::cidr(text).iter().for_each(|error| causes.invalid_as(&range, &quoted(text), error));
    }
    for name in ["allocateLoadBalancerNodePorts", "loadBalancerClass"] {
        if spec.has(name) && !balanced {
            causes.forbidden(&spec.child(name), ONLY);
        }
    }
    let class = spec.child("loadBalancerClass");
    if balanced && class.is_set() {
        causes.invalid_each(&class, names::qualified_name(class.text()));
    }
}

fn traffic(spec: &Field<'_>, kind: &str, causes: &mut Causes) {
    let (external, internal) = (spec.child("externalTrafficPolicy"), spec.child("internalTrafficPolicy"));
    let with_node_ports = kind == "NodePort" || kind == "LoadBalancer";
    if with_node_ports || (kind == "ClusterIP" && spec.child("externalIPs").len() > 0) {
        causes.one_of(&external, &["Cluster", "Local"]);
    } else if !external.text().is_empty() {
        causes.invalid(&external, "may only be set for externally-accessible services");
    }
    if with_node_ports || kind == "ClusterIP" || internal.is_set() {
        if internal.is_set() {
            causes.supported(&internal, &["Cluster", "Local"]);
        } else {
            causes.required(&internal, "");
        }
    }
    let distribution = spec.child("trafficDistribution");
    let known = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    if distribution.is_set() && !known.contains(&distribution.text()) {
        causes.not_supported(&distribution, &known);
    }
    let health = spec.child("healthCheckNodePort");
    if health.number().unwrap_or_default() != 0 && !(kind == "LoadBalancer" && external.text() == "Local") {
        let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        causes.invalid(&health, why);
    } else if let Some(port) = health.number().filter(|port| *port != 0) {
        causes.strict(|causes| causes.invalid_each(&health, names::port_number(port)));
    }
}
