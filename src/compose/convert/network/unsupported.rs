//! Warnings about network settings that have no equivalent.

use super::attachment::Attachment;
use super::ports::{ipv6_difference, why_unsupported};
use crate::convert::context::{Context, Service};
use crate::convert::value::{is_set, scalar};
use crate::model::Network;

/// The driver options that change nothing that a container relies on.
const HARMLESS_OPTIONS: [&str; 2] = ["com.docker.network.bridge.name", "com.docker.network.driver.mtu"];
/// The TCP ports that agents keep for themselves by default.
const AGENT_PORTS: [&str; 3] = ["6443", "7443", "7843"];

/// Reports the project's networks and services.
pub(super) fn report(cx: &mut Context<'_>) {
    for (name, definition) in cx.project.view().networks().iter() {
        report_network(cx, name, definition);
    }
    for service in cx.services {
        let attachment = Attachment::of(cx.project, cx.owner(service).spec);
        report_mode(cx, service, &attachment);
        report_attachments(cx, service);
        report_ports(cx, service, &attachment);
    }
}

/// Returns whether a network with this driver has an equivalent.
pub(super) fn is_supported_driver(driver: &str) -> bool {
    matches!(driver, "" | "bridge" | "overlay" | "default" | "host" | "none" | "null")
}

fn report_network(cx: &mut Context<'_>, name: &str, definition: Network<'_>) {
    let (path, subject) = (|key| ["networks", name, key], format!("network {name:?}:"));
    let driver = definition.driver();
    if !is_supported_driver(driver) {
        let consequence = "its services get no address on the LAN; publish ports or use network_mode: host";
        cx.warn(&path("driver"), format!("{subject} driver {driver:?} has no equivalent, so {consequence}"));
    }
    if definition.enable_ipv6() == Some(true) || definition.enable_ipv4() == Some(false) {
        let key = if definition.enable_ipv6() == Some(true) { "enable_ipv6" } else { "enable_ipv4" };
        cx.warn(&path(key), format!("{subject} {key} has no effect: the cluster has only IPv4"));
    }
    if definition.ipam().iter().any(|(_, value)| is_set(value) && value != "default") {
        cx.note(&path("ipam"), format!("{subject} ipam has no effect: pods get addresses of the cluster's range"));
    }
    for option in definition.driver_opts().keys() {
        let report = if HARMLESS_OPTIONS.contains(&option) { Context::note } else { Context::warn };
        report(cx, &path("driver_opts"), format!("{subject} driver_opts {option:?} has no effect"));
    }
}

fn report_mode(cx: &mut Context<'_>, service: &Service<'_>, attachment: &Attachment<'_>) {
    let Service { name, spec, .. } = service;
    let (path, is_owner) = (|key| ["services", name, key], cx.owner(service).name == *name);
    if is_owner && *attachment == Attachment::Shared {
        let mode = spec.network_mode();
        let message = format!("network_mode {mode:?} names no service of this project, so it gets no network");
        cx.warn(&path("network_mode"), format!("service {name:?}: {message}"));
    }
    // Only the service that owns a network namespace can set these.
    let owner_keys = [
        ("hostname", !spec.hostname().is_empty()),
        ("domainname", !spec.domainname().is_empty()),
        ("dns", is_set(spec.dns())),
        ("dns_search", is_set(spec.dns_search())),
        ("dns_opt", is_set(spec.dns_opt())),
    ];
    for (key, _) in owner_keys.into_iter().filter(|(_, is_set)| *is_set) {
        if !is_owner {
            cx.warn(&path(key), format!("service {name:?}: {key} has no effect on another service's network"));
        } else if *attachment == Attachment::Host && key == "domainname" {
            cx.warn(&path(key), format!("service {name:?}: {key} has no effect on the host's network"));
        }
    }
    if !spec.mac_address().is_empty() {
        let message = format!("service {name:?}: mac_address has no effect: a pod's MAC address is not fixed");
        cx.warn(&path("mac_address"), message);
    }
}

fn report_attachments(cx: &mut Context<'_>, Service { name, spec, .. }: &Service<'_>) {
    for (network, settings) in spec.networks().iter() {
        let ignored = [
            ("ipv6_address", settings.ipv6_address().is_empty(), "the cluster has no IPv6"),
            ("link_local_ips", settings.link_local_ips().is_empty(), "a pod has one address"),
            ("mac_address", settings.mac_address().is_empty(), "a pod's MAC address is not fixed"),
            ("interface_name", settings.interface_name().is_empty(), "a pod has one interface, eth0"),
            ("driver_opts", settings.driver_opts().is_empty(), "networks have no driver"),
        ];
        for (key, _, reason) in ignored.into_iter().filter(|(_, is_empty, _)| !is_empty) {
            let message = format!("service {name:?}: {key} on network {network:?} has no effect: {reason}");
            cx.warn(&["services", name, "networks", network, key], message);
        }
    }
}

fn report_ports(cx: &mut Context<'_>, Service { name, spec, .. }: &Service<'_>, attachment: &Attachment<'_>) {
    let ports = spec.ports();
    if !ports.is_empty() && !attachment.has_way_out() {
        let reason = match attachment {
            Attachment::Host => "it listens on its node directly",
            Attachment::Networks(_) => "all its networks are internal",
            Attachment::None | Attachment::Shared => "it has no network",
        };
        return cx.note(&["services", name, "ports"], format!("service {name:?}: ports has no effect: {reason}"));
    }
    for (index, port) in ports.enumerate() {
        let (index, published) = (index.to_string(), scalar(port.published()));
        let path = ["services", name, "ports", &index];
        if let Some(reason) = why_unsupported(port) {
            let target = scalar(port.target());
            cx.warn(&path, format!("service {name:?}: ports does not publish {target:?}: {reason}"));
        } else if let Some(difference) = ipv6_difference(port, spec.ports()) {
            cx.warn(&path, format!("service {name:?}: the port for {:?} {difference}", scalar(port.target())));
        } else if AGENT_PORTS.contains(&&*published) && port.protocol() != "udp" {
            let message = format!("ports publishes {published}, which stays closed on a node whose agent uses it");
            cx.warn(&path, format!("service {name:?}: {message}"));
        } else if port.mode() == "host" && spec.deploy().mode() != "global" {
            cx.note(&path, format!("service {name:?}: a port with mode host answers only on the nodes that run it"));
        }
    }
}
