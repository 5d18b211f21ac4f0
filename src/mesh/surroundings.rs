//! Derives this node's LAN neighbours and external addresses from its connections.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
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
        let mut votes = BTreeMap::<IpAddr, usize>::new();
        observations(links).for_each(|(_, at)| *votes.entry(at.ip()).or_default() += 1);
        for is_v4 in [true, false] {
            let best = observations(links)
                .filter(|(_, at)| at.is_ipv4() == is_v4)
                .max_by_key(|(link, at)| (votes.get(&at.ip()), interfaces.is_own(at.ip()), Reverse(link.since)));
            let outside = best.map(|(_, at)| at.ip()).filter(|ip| !interfaces.is_own(*ip));
            found.observed.extend(outside.map(|ip| SocketAddr::new(ip, port)));
        }
        found
    }
}

/// Returns the outside addresses of this node's listening port. If no connection uses that port, the router is assumed
/// to preserve it.
pub(super) fn punch_candidates(links: &[Arc<Link>], port: u16) -> Vec<SocketAddr> {
    let (mut candidates, mut known) = (Vec::new(), BTreeSet::new());
    known.extend(observations(links).filter(|(link, _)| link.kind.uses_listening_port).map(|(_, at)| at.ip()));
    for (link, at) in observations(links) {
        if candidates.len() == limits::MAX_PUNCH_CANDIDATES {
            break;
        }
        let is_known = known.contains(&at.ip());
        let candidate = if is_known { at } else { SocketAddr::new(at.ip(), port) };
        if link.kind.uses_listening_port == is_known && !candidates.contains(&candidate) {
            candidates.push(candidate);
        }
    }
    candidates
}

fn observations(links: &[Arc<Link>]) -> impl Iterator<Item = (&Arc<Link>, SocketAddr)> {
    let beyond_lan = links.iter().filter(|link| !link.kind.is_on_lan && link.relay.is_none());
    beyond_lan.filter_map(|link| Some((link, link.observed().filter(|at| interfaces::is_routable(at.ip()))?)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use libp2p::PeerId;
    use libp2p::swarm::ConnectionId;
    use nix::time::{ClockId, clock_gettime};
    use tokio_util::sync::CancellationToken;

    use crate::link::{Kind, Origin};
    use crate::probe::Hello;

    use super::*;

    #[test]
    fn many_links_take_no_quadratic_time() {
        let outside: SocketAddr = "203.0.113.1:7443".parse().unwrap();
        let origin = Origin { dialled: true, address: None, relay: None, kind: Kind::default() };
        let (connection, peer) = (ConnectionId::new_unchecked(1), PeerId::from_bytes(&[0, 1, 1]).unwrap());
        let (link, _) = Link::new(connection, peer, NodeId([1; 32]), origin, CancellationToken::new());
        link.probe.hello.set(Hello { observed: Some(outside), punched: false }).ok();
        let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
        let (links, started) = (vec![link; 100_000], cpu_time());
        assert_eq!(Surroundings::of(&links, &Directory::new(), &Interfaces::default(), 7443).observed, [outside]);
        assert_eq!(punch_candidates(&links, 7443), [outside]);
        assert!(cpu_time() - started < Duration::from_secs(10));
    }
}
