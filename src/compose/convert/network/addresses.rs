//! Checks `ipv4_address`.
//!
//! The pods on a network reach a fixed address through DNAT. No interface has it, so the uses that need one are
//! reported as far as the model shows them.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::attachment::{Attachment, Network};
use super::unsupported::is_supported_driver;
use crate::convert::context::{Context, Service};
use crate::convert::value::{items, text};
use crate::diagnostic::Error;
use crate::model;

/// The default ranges of pods and Services.
const CLUSTER_RANGES: [Ipv4Net; 2] =
    [Ipv4Net::new_assert(Ipv4Addr::new(10, 240, 0, 0), 12), Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 16)];
/// Words in the name of a setting that recognises clients by their address, such as `TRUSTED_PROXIES`.
const ACCESS_WORDS: [&str; 6] = ["trust", "allow", "whitelist", "proxies", "real_ip", "realip"];

/// Reports what each fixed address loses.
///
/// # Errors
/// Fails if one is not valid, or two services have it on one network.
pub(super) fn check(cx: &mut Context<'_>) -> Result<(), Error> {
    let mut taken: Vec<(Ipv4Addr, String, &str)> = Vec::new();
    for service in cx.services {
        for network in Attachment::of(cx.project, service.spec).networks() {
            let Some(written) = network.address() else { continue };
            let path = ["services", service.name, "networks", network.key, "ipv4_address"];
            let subject = format!("service {:?}: ipv4_address {written:?}", service.name);
            let address = written.parse().map_err(|_| cx.error(&path, format!("{subject} is not an IPv4 address")))?;
            if let Some((.., other)) = taken.iter().find(|it| it.0 == address && it.1 == network.name) {
                return Err(cx.error(&path, format!("{subject} is already that of service {other:?}")));
            }
            taken.push((address, network.name.clone(), service.name));
            if let Some(reason) = why_refused(cx, address) {
                cx.warn(&path, format!("{subject} has no effect: {reason}; choose another, as in 172.16.0.0/12"));
            } else if let Some(loss) = lost_on_lan(cx, network).or_else(|| lost_in_settings(cx, service, written)) {
                cx.warn(&path, format!("{subject} {loss}"));
            } else {
                let scope = if address.is_private() { "" } else { " within this project" };
                cx.note(
                    &path,
                    format!("{subject} is forwarded{scope} to the service, which cannot bind it or send from it"),
                );
            }
        }
    }
    Ok(())
}

/// Predicts why the nodes will not forward `address`.
fn why_refused(cx: &Context<'_>, address: Ipv4Addr) -> Option<&'static str> {
    let is_near = |node: &IpAddr| matches!(node, IpAddr::V4(node) if node.octets()[..3] == address.octets()[..3]);
    if !(1..224).contains(&address.octets()[0]) || address.is_loopback() || address.is_link_local() {
        Some("it is a reserved address")
    } else if CLUSTER_RANGES.iter().any(|range| range.contains(&address)) {
        Some("it is in the cluster's own ranges")
    } else {
        cx.target.nodes.iter().flat_map(|node| &node.addresses).any(is_near).then_some("it is on a node's LAN")
    }
}

fn lost_on_lan(cx: &Context<'_>, network: &Network<'_>) -> Option<String> {
    let definition = cx.project.view().network(network.key);
    if definition.external() {
        return Some(format!("does not answer on the LAN, as it would if {:?} were a macvlan network", network.key));
    }
    (!is_supported_driver(definition.driver())).then(|| "does not answer on the LAN".to_owned())
}

fn lost_in_settings(cx: &Context<'_>, holder: &Service<'_>, address: &str) -> Option<String> {
    for service in cx.services {
        for (key, value) in settings(cx, service.spec).into_iter().filter(|(_, value)| mentions(value, address)) {
            let lines = value.lines().filter(|line| mentions(line, address));
            let is_access = |text: &str| ACCESS_WORDS.iter().any(|word| text.to_ascii_lowercase().contains(word));
            let loss = if service.owner == holder.owner {
                if matches!(key, "dns" | "extra_hosts") {
                    continue;
                }
                "cannot be bound (listen on 0.0.0.0)"
            } else if Attachment::of(cx.project, cx.owner(service).spec) == Attachment::Host {
                "does not answer on the host's network"
            } else if lines.chain([key]).any(is_access) {
                "is not the source of its connections"
            } else {
                continue;
            };
            return Some(format!("{loss}, and {key:?} of service {:?} names it", service.name));
        }
    }
    None
}

/// Lists the texts that configure a service's program, each with its key or variable.
fn settings<'a>(cx: &Context<'a>, spec: model::Service<'a>) -> Vec<(&'a str, &'a str)> {
    let mut all: Vec<_> = spec.environment().iter().map(|(name, value)| (name, text(value))).collect();
    for (key, words) in [("entrypoint", spec.entrypoint()), ("command", spec.command()), ("dns", spec.dns())] {
        all.extend(items(words).iter().chain([words]).map(|word| (key, text(word))));
    }
    all.extend(spec.extra_hosts().map(|entry| ("extra_hosts", entry)));
    let model = cx.project.view();
    all.extend(spec.configs().filter_map(|it| Some(("configs", model.configs().get(it.source())?.content()?))));
    all
}

fn mentions(text: &str, address: &str) -> bool {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').any(|word| word == address)
}
