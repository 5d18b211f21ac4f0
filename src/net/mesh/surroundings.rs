//! Derives this node's LAN neighbours and external addresses from its connections.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use skein_base::ids::NodeId;

use super::interfaces::{self, Interfaces};
use super::link::Link;
use super::{Directory, limits};

/// This node's place in the network. A member that is not connected is in neither set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// The members that are connected from their own address, on a subnet of one of this host's broadcast interfaces.
    pub neighbours: BTreeSet<NodeId>,
    /// The other connected members. A neighbour is among them while its link is broken and a relay bridges it.
    pub remote: BTreeSet<NodeId>,
    /// This node's outside IP addresses as members see them, each with the mesh port. Empty without NAT.
    pub observed: Vec<SocketAddr>,
}

impl Surroundings {
    /// Derives the surroundings from the connections in use.
    pub(super) fn of(links: &[Arc<Link>], directory: &Directory, interfaces: &Interfaces, port: u16) -> Self {
        let mut found = Self::default();
        for link in links {
            // A router that rewrites the source of forwarded connections is on the LAN too.
            let is_untranslated = directory.get(&link.node).is_some_and(|peer| link.is_at_own_address(peer))
                || link.observed().is_some_and(|at| interfaces.is_own(at.ip()));
            if link.kind.is_on_lan && is_untranslated {
                found.neighbours.insert(link.node);
            } else if !link.kind.is_on_lan || link.observed().is_some() {
                found.remote.insert(link.node);
            }
        }
        for is_v4 in [true, false] {
            let votes = |at: &SocketAddr| observations(links).filter(|(_, other)| other.ip() == at.ip()).count();
            let best = observations(links)
                .filter(|(_, at)| at.is_ipv4() == is_v4)
                .max_by_key(|(link, at)| (votes(at), interfaces.is_own(at.ip()), Reverse(link.since)));
            let outside = best.map(|(_, at)| at.ip()).filter(|ip| !interfaces.is_own(*ip));
            found.observed.extend(outside.map(|ip| SocketAddr::new(ip, port)));
        }
        found
    }
}

/// Returns the outside addresses of this node's listening port. If no connection uses that port, the router is assumed
/// to preserve it.
pub(super) fn punch_candidates(links: &[Arc<Link>], port: u16) -> Vec<SocketAddr> {
    let mut candidates = Vec::new();
    for (link, at) in observations(links) {
        let is_known = observations(links).any(|(other, seen)| other.kind.uses_listening_port && seen.ip() == at.ip());
        let candidate = if is_known { at } else { SocketAddr::new(at.ip(), port) };
        if link.kind.uses_listening_port == is_known && !candidates.contains(&candidate) {
            candidates.push(candidate);
        }
    }
    candidates.truncate(limits::MAX_PUNCH_CANDIDATES);
    candidates
}

fn observations(links: &[Arc<Link>]) -> impl Iterator<Item = (&Arc<Link>, SocketAddr)> {
    let beyond_lan = links.iter().filter(|link| !link.kind.is_on_lan && link.relay.is_none());
    beyond_lan.filter_map(|link| Some((link, link.observed().filter(|at| interfaces::is_routable(at.ip()))?)))
}
