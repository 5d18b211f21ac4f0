//! DCUtR that can punch from a fresh port.
//!
//! A failed attempt leaves an entry with its sequence number in a router, which then drops handshakes on that pair of
//! ports. Each further attempt renews the entry. Another port at one end avoids it, if that end's router preserves ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionClosed, ConnectionDenied, ConnectionId, DialFailure, FromSwarm, NetworkBehaviour, THandler,
    THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, dcutr};

use super::link::Link;
use super::punch;
use super::tcp_dial::{self, DialSettings, PunchDial};

/// The hole punching behaviour.
pub(super) struct Puncher {
    inner: dcutr::Behaviour,
    me: PeerId,
    candidates: Vec<SocketAddr>,
    dials: DialSettings,
    /// The circuits that offer a fresh port.
    fresh: BTreeMap<ConnectionId, u16>,
    /// The circuit of the last event. The swarm polls for the resulting dial before it delivers another.
    last_circuit: Option<ConnectionId>,
    /// The dial that was last asked of the swarm.
    requested: Option<(ConnectionId, PunchDial)>,
}

impl Puncher {
    pub(super) fn new(me: PeerId, dials: DialSettings) -> Self {
        let (candidates, fresh, last_circuit, requested) = Default::default();
        Self { inner: punch::behaviour(me, &[], &[]), me, candidates, dials, fresh, last_circuit, requested }
    }

    /// Forgets all attempts, and offers `candidates` from now on.
    pub(super) fn reset(&mut self, candidates: &[SocketAddr], links: &[Arc<Link>]) {
        (self.inner, self.candidates) = (punch::behaviour(self.me, candidates, links), candidates.to_vec());
    }

    /// Makes a circuit that is being dialed punch from a fresh port.
    pub(super) fn use_fresh_port(&mut self, circuit: ConnectionId) {
        self.fresh.extend(tcp_dial::unused_port().map(|port| (circuit, port)));
    }
}

impl NetworkBehaviour for Puncher {
    type ConnectionHandler = THandler<dcutr::Behaviour>;
    type ToSwarm = dcutr::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.inner.handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        _: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.dials.announce(self.requested.filter(|(own, _)| *own == id).map(|(_, dial)| dial));
        Ok(Vec::new())
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        role: Endpoint,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let Some(&port) = self.fresh.get(&id) else {
            return self.inner.handle_established_outbound_connection(id, peer, remote, role, port_use);
        };
        // A circuit's handler copies the candidates, and the behaviour that made it keeps no record of it.
        let mut candidates = self.candidates.clone();
        candidates.iter_mut().filter(|at| at.is_ipv4()).for_each(|at| at.set_port(port));
        punch::behaviour(self.me, &candidates, &[])
            .handle_established_outbound_connection(id, peer, remote, role, port_use)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        if let FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
        | FromSwarm::DialFailure(DialFailure { connection_id, .. }) = event
        {
            self.fresh.remove(&connection_id);
        }
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, id: ConnectionId, event: THandlerOutEvent<Self>) {
        self.last_circuit = Some(id);
        self.inner.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<dcutr::Event, THandlerInEvent<Self>>> {
        let event = ready!(self.inner.poll(cx));
        if let ToSwarm::Dial { opts } = &event {
            let port = self.last_circuit.and_then(|circuit| self.fresh.get(&circuit).copied());
            self.requested = Some((opts.connection_id(), PunchDial { port }));
        }
        Poll::Ready(event)
    }
}
