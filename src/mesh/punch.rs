//! Hole punching with libp2p's DCUtR: over a new relayed connection, both ends agree to dial each other at the same
//! moment, at first from their listening ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use libp2p::core::Endpoint;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{ConnectionId, FromSwarm, NetworkBehaviour, NewExternalAddrCandidate};
use libp2p::{Multiaddr, PeerId, dcutr};

use skein_base::ids::NodeId;

use super::link::Link;
use super::{identity, interfaces, limits};

/// Creates the behaviour that offers `candidates` as this node's addresses.
///
/// It never forgets a candidate or an attempt, so it is replaced from time to time. It must know of all direct
/// connections, or it panics when one closes.
pub(super) fn behaviour(me: PeerId, candidates: &[SocketAddr], links: &[Arc<Link>]) -> dcutr::Behaviour {
    let (mut behaviour, any) = (dcutr::Behaviour::new(me), Multiaddr::empty());
    for link in links.iter().filter(|link| link.relay.is_none()) {
        drop(behaviour.handle_established_inbound_connection(link.id, link.peer, &any, &any));
    }
    for candidate in candidates {
        let addr = &identity::multiaddr(*candidate);
        behaviour.on_swarm_event(FromSwarm::NewExternalAddrCandidate(NewExternalAddrCandidate { addr }));
    }
    behaviour
}

/// The hole punching dials in progress.
#[derive(Default)]
pub(super) struct Punches(BTreeMap<ConnectionId, NodeId>);

impl Punches {
    /// Admits a dial to the addresses that a member has named.
    pub(super) fn admit(
        &mut self,
        dial: ConnectionId,
        (me, node): (NodeId, NodeId),
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<(), &'static str> {
        // Two circuits in opposite directions would compete for one pair of ports, with opposite TLS roles.
        if role.is_dialer() != (me < node) {
            return Err("only the member with the lower id starts hole punching");
        }
        // libp2p dials the last IP address of a multiaddr, so there must be only one.
        let is_valid = |at: &Multiaddr| {
            at.iter().skip(2).all(|part| matches!(part, Protocol::P2p(_)))
                && identity::socket_address(at).is_some_and(|at| interfaces::is_routable(at.ip()))
        };
        if addresses.len() > limits::MAX_PUNCH_CANDIDATES || !addresses.iter().all(is_valid) {
            return Err("the member named invalid addresses");
        }
        if self.0.values().filter(|other| **other == node).count() >= limits::MAX_CONNECTIONS_PER_MEMBER {
            return Err("too many attempts are in progress");
        }
        self.0.insert(dial, node);
        Ok(())
    }

    /// Records the end of a dial. Returns its target, if it was for hole punching.
    pub(super) fn ended(&mut self, dial: ConnectionId) -> Option<NodeId> {
        self.0.remove(&dial)
    }

    pub(super) fn is_running(&self, node: NodeId) -> bool {
        self.0.values().any(|other| *other == node)
    }
}
