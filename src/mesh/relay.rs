//! Circuit Relay v2 among members. A circuit carries a whole mesh connection, so the relay sees only ciphertext.
//!
//! Any member relays. A node reserves a slot with every member that it reaches directly, which costs one round trip
//! each and nothing afterwards. Either end of a broken link therefore finds any third member that reaches both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId, relay};

use skein_base::ids::NodeId;

use super::{Shared, identity, limits};

/// The longest time that the protocol can state. Reservations and circuits end with their connection instead, and so
/// do not depend on the members' clocks.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// Creates the relay server, which serves only members.
pub(super) fn server(me: PeerId, shared: &Arc<Shared>) -> relay::Behaviour {
    let members_only = || -> Vec<Box<dyn relay::RateLimiter>> {
        let shared = Arc::clone(shared);
        vec![Box::new(move |peer: PeerId, _: &Multiaddr, _: Instant| {
            identity::node_of(&peer).is_some_and(|node| shared.roster.load().members.contains_key(&node))
        })]
    };
    let config = relay::Config {
        max_reservations: usize::MAX,
        max_reservations_per_peer: limits::MAX_CONNECTIONS_PER_MEMBER,
        reservation_duration: FOREVER,
        reservation_rate_limiters: members_only(),
        max_circuits: limits::MAX_CIRCUITS,
        max_circuits_per_peer: limits::MAX_CIRCUITS_PER_MEMBER,
        max_circuit_duration: FOREVER,
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: members_only(),
    };
    relay::Behaviour::new(me, config)
}

/// Returns the address that every relay goes by. libp2p insists on one, but only existing connections are used.
pub(super) fn placeholder() -> Multiaddr {
    Protocol::Memory(0).into()
}

/// Returns the address to listen on or dial through `relay`.
pub(super) fn circuit(relay: PeerId) -> Multiaddr {
    placeholder().with(Protocol::P2p(relay)).with(Protocol::P2pCircuit)
}

/// Returns whether `address` leads through a relay.
pub(super) fn is_circuit(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// This node's reservations, by relay.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<NodeId, Reservation>);

struct Reservation {
    /// `None` once it has been refused or has ended.
    listener: Option<ListenerId>,
    /// The connection that was in use when it was requested.
    connection: ConnectionId,
    requested: Instant,
    was_accepted: bool,
}

impl Reservations {
    /// Returns whether to request a reservation. A relay that refused, such as an older build, is asked only rarely.
    pub(super) fn is_due(&self, now: Instant, relay: NodeId, connection: ConnectionId) -> bool {
        self.0.get(&relay).is_none_or(|it| {
            let has_waited = now.duration_since(it.requested) >= limits::RESERVATION_RETRY_INTERVAL;
            it.listener.is_none() && (it.was_accepted || it.connection != connection || has_waited)
        })
    }

    pub(super) fn requested(&mut self, now: Instant, relay: NodeId, connection: ConnectionId, listener: ListenerId) {
        self.0.insert(relay, Reservation { listener: Some(listener), connection, requested: now, was_accepted: false });
    }

    pub(super) fn accepted(&mut self, listener: ListenerId) {
        self.0.values_mut().filter(|it| it.listener == Some(listener)).for_each(|it| it.was_accepted = true);
    }

    /// Records that a listener has closed. Returns whether it was that of a reservation.
    pub(super) fn ended(&mut self, listener: ListenerId) -> bool {
        self.0.values_mut().any(|it| it.listener.take_if(|own| *own == listener).is_some())
    }
}
