//! Ports with a host address, and the node that such an address asks for.

use std::net::{IpAddr, Ipv4Addr};

use serde_json::json;

use super::floating;
use super::ports::{self, Port};
use crate::convert::context::{Context, Pod};
use crate::convert::services::is_legacy;
use crate::convert::target::Target;
use crate::convert::value::push;
use crate::diagnostic::Error;

/// Adds the pod's `hostPort`s, and places it where their addresses are.
pub(super) fn add<'a>(cx: &mut Context<'a>, pod: &mut Pod<'a>) -> Result<(), Error> {
    let mut on_nodes = ports::of_pod(cx.project, pod.owner, &pod.members)?;
    on_nodes.retain(|port| !floating::is_in_range(cx.target, port));
    let (first, further) = ports::split_bound(&on_nodes);
    for port in &first {
        let container = pod.members.iter().position(|member| member.name == port.service).unwrap_or_default();
        let entry = json!({
            "containerPort": port.target,
            "hostIP": port.address.map(|address| address.to_string()),
            "hostPort": port.published,
            "protocol": port.protocol,
        });
        push(&mut pod.spec["containers"][container]["ports"], entry);
    }
    for port in further.iter().filter(|port| port.is_private()) {
        let Port { service, target, .. } = port;
        let message =
            format!("service {service:?}: ports publishes {target} on loopback twice; only the first is kept");
        cx.warn(&["services", service, "ports", &port.index.to_string()], message);
    }
    let has_local_port = pod.members.iter().flat_map(|member| member.spec.ports()).any(|port| port.mode() == "host");
    if has_local_port && pod.replicas == Some(1) && !is_legacy(cx, pod.owner) {
        // Under Compose, clients find the port on the caller's machine.
        pod.preferred_node = pod.preferred_node.take().or_else(|| cx.target.local_node.clone());
    }
    let mut placed = Vec::new();
    for port in first.iter().chain(&further) {
        if let Some(address) = port.address.filter(|address| !placed.contains(address)) {
            placed.push(address);
            place(cx, pod, port, address)?;
        }
    }
    Ok(())
}

/// Returns the node that has `address`. A Node lists only one of its addresses, so any other is taken to be the
/// caller's, as it would have to be under Compose.
pub(super) fn node_with(target: &Target, address: Ipv4Addr) -> Option<&str> {
    let listed = target.nodes.iter().find(|node| node.addresses.contains(&IpAddr::V4(address)));
    listed.filter(|_| !address.is_loopback()).map(|node| node.name.as_str()).or(target.local_node.as_deref())
}

fn place(cx: &mut Context<'_>, pod: &mut Pod<'_>, port: &Port<'_>, address: Ipv4Addr) -> Result<(), Error> {
    let (service, index) = (port.service, port.index.to_string());
    let (path, subject) = (["services", service, "ports", &index], format!("service {service:?}: ports"));
    match (node_with(cx.target, address), &pod.node) {
        (Some(node), _) if address.is_loopback() => pod.preferred_node = Some(node.to_owned()),
        (Some(node), Some((other, _))) if node != other => {
            return Err(cx.error(&path, format!("{subject} has addresses of both node {other} and node {node}")));
        }
        (Some(node), _) => pod.node = Some((node.to_owned(), path.map(str::to_owned).into())),
        (None, _) if address.is_loopback() => {
            cx.note(&path, format!("{subject} on {address} answer only on the node that runs the service"));
        }
        (None, _) if cx.target.nodes.is_empty() => {
            cx.note(&path, format!("{subject} on {address} answer only if the service's node has that address"));
        }
        (None, _) => return Err(cx.error(&path, format!("{subject} has the address {address}, which no node has"))),
    }
    Ok(())
}
