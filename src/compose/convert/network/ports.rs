//! A service's `ports`, reduced to what a cluster can publish.

use std::net::{IpAddr, Ipv4Addr};

use super::attachment::Attachment;
use crate::convert::context::Service;
use crate::convert::names::digest;
use crate::convert::value::scalar;
use crate::diagnostic::{Error, Position};
use crate::model;
use crate::project::Project;

/// Maximum number of ports that one service publishes. Each is a socket and a firewall rule on every node.
const MAX_PORTS: usize = 1_024;
/// The ports that are chosen for a host address without a port. They lie above Linux's ephemeral range.
const CHOSEN_PORTS: std::ops::Range<u16> = 61_000..65_000;

/// A published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Port<'a> {
    /// The service that lists it.
    pub service: &'a str,
    /// Its index in that list.
    pub index: usize,
    /// `TCP` or `UDP`.
    pub protocol: &'static str,
    /// The container's port.
    pub target: u16,
    /// The host's port, or `None` if the cluster chooses it.
    pub published: Option<u16>,
    /// The host's address, or `None` for all addresses of all nodes.
    pub address: Option<Ipv4Addr>,
    /// Whether a node's port leads only to that node's pods: `mode: host`.
    pub is_local: bool,
    /// Whether the files bind it to 0.0.0.0, and not to `::` as well.
    pub is_ipv4_only: bool,
}

impl Port<'_> {
    /// Returns its place in the files.
    pub fn position(&self, project: &Project) -> Position {
        project.position(&["services", self.service, "ports", &self.index.to_string()])
    }

    /// Returns whether only the pod's own node can reach it.
    pub fn is_private(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    /// Returns whether publishing this port makes `other` redundant.
    fn covers(&self, other: &Self) -> bool {
        (self.protocol, self.target, self.published) == (other.protocol, other.target, other.published)
            && (self.address.is_none() || self.address == other.address)
    }
}

/// Returns the ports of the pod that runs `members`.
pub(super) fn of_pod<'a>(
    project: &Project,
    owner: &Service<'_>,
    members: &[&Service<'a>],
) -> Result<Vec<Port<'a>>, Error> {
    let mut ports = Vec::new();
    if Attachment::of(project, owner.spec).has_way_out() {
        for member in members {
            ports.extend(of_service(project, member.name, member.spec)?);
        }
    }
    Ok(ports)
}

/// Returns the ports that a service lists, without those that are redundant or [unsupported](why_unsupported).
pub(super) fn of_service<'a>(
    project: &Project,
    service: &'a str,
    spec: model::Service<'_>,
) -> Result<Vec<Port<'a>>, Error> {
    let listed = spec.ports();
    if listed.len() > MAX_PORTS {
        let message = format!(
            "service {service:?}: ports has {} ports, and at most {MAX_PORTS} can be published; use network_mode: host",
            listed.len()
        );
        return Err(Error::new(project.position(&["services", service, "ports"]), message));
    }
    let mut ports: Vec<Port<'a>> = Vec::new();
    for (index, entry) in listed.enumerate().filter(|(_, entry)| why_unsupported(*entry).is_none()) {
        let port = parse(project, service, index, entry).map_err(|key| {
            let at = project.position(&["services", service, "ports", &index.to_string()]);
            Error::new(at, format!("service {service:?}: ports has the invalid {key} {:?}", scalar(&entry.json()[key])))
        })?;
        if let Some(known) = ports.iter_mut().find(|known| known.covers(&port)) {
            known.is_ipv4_only &= port.is_ipv4_only || port.address.is_some();
        } else {
            ports.retain(|known| !port.covers(known));
            ports.push(port);
        }
    }
    Ok(ports)
}

/// Returns the reason why an entry of `ports` is not published, if there is one.
pub(super) fn why_unsupported(entry: model::Port<'_>) -> Option<&'static str> {
    if !matches!(&*entry.protocol().to_ascii_lowercase(), "" | "tcp" | "udp") {
        return Some("only TCP and UDP are forwarded");
    }
    let is_specific = |address: IpAddr| address.is_ipv6() && !address.is_loopback() && !address.is_unspecified();
    host_address(entry).is_some_and(is_specific).then_some("a port answers on all IPv6 addresses or on none")
}

/// Returns how an entry of `ports` that is bound to IPv6 differs from Docker's, unless one of `all` binds it to IPv4 too.
pub(super) fn ipv6_difference<'a>(
    entry: model::Port<'a>,
    mut all: impl Iterator<Item = model::Port<'a>>,
) -> Option<&'static str> {
    let address = host_address(entry).filter(IpAddr::is_ipv6)?;
    if address.is_loopback() {
        return Some("answers on 127.0.0.1, not on ::1");
    }
    let is_twin = |other: model::Port<'_>| {
        other.published() == entry.published() && host_address(other) == Some(Ipv4Addr::UNSPECIFIED.into())
    };
    (!all.any(is_twin)).then_some("answers on IPv4 too")
}

fn host_address(entry: model::Port<'_>) -> Option<IpAddr> {
    match entry.host_ip().trim_matches(['[', ']']) {
        "" => Some(Ipv4Addr::UNSPECIFIED.into()),
        address => address.parse().ok().map(|address: IpAddr| address.to_canonical()),
    }
}

/// Fails with the key whose value is not valid.
fn parse<'a>(
    project: &Project,
    service: &'a str,
    index: usize,
    entry: model::Port<'_>,
) -> Result<Port<'a>, &'static str> {
    let protocol = if entry.protocol().eq_ignore_ascii_case("udp") { "UDP" } else { "TCP" };
    let target: u16 = scalar(entry.target()).parse().ok().filter(|port| *port != 0).ok_or("target")?;
    let address = match host_address(entry).ok_or("host_ip")? {
        address if address.is_unspecified() => None,
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => Some(Ipv4Addr::LOCALHOST),
    };
    // Docker takes the first free port of a range.
    let published = match scalar(entry.published()).as_str() {
        "" | "0" => address.map(|_| chosen_port(&format!("{}/{service}", project.name), target)),
        range => Some(range.split('-').next().and_then(|first| first.parse().ok()).ok_or("published")?),
    };
    let is_ipv4_only = !entry.host_ip().is_empty() && host_address(entry).is_some_and(|address| address.is_ipv4());
    Ok(Port { service, index, protocol, target, published, address, is_local: entry.mode() == "host", is_ipv4_only })
}

/// Returns a port that stays the same from one `up` to the next, and differs among the nearby ports of a service.
fn chosen_port(service: &str, target: u16) -> u16 {
    let seed = u16::from_str_radix(&digest(service.as_bytes(), 4), 16).unwrap_or_default();
    CHOSEN_PORTS.start + seed.wrapping_add(target) % (CHOSEN_PORTS.end - CHOSEN_PORTS.start)
}

/// Splits the ports with a host address into those that become a `hostPort`, and the rest. A container port can have
/// only one `hostPort`, for which a loopback address comes first.
pub(super) fn split_bound<'a>(ports: &[Port<'a>]) -> (Vec<Port<'a>>, Vec<Port<'a>>) {
    let (mut first, mut further): (Vec<Port<'a>>, _) = (Vec::new(), Vec::new());
    let public = ports.iter().filter(|port| port.address.is_some() && !port.is_private());
    for port in ports.iter().filter(|port| port.is_private()).chain(public) {
        let is_taken = first.iter().any(|known| (known.protocol, known.target) == (port.protocol, port.target));
        if is_taken { &mut further } else { &mut first }.push(*port);
    }
    (first, further)
}
