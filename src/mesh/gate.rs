//! Connection admission control. Admits members, and a few unknown peers for a short time. All decisions to accept or
//! close a connection are made here, once it has passed [`super::handshakes`].

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::ConnectionEstablished;
use libp2p::swarm::{
    CloseConnection, ConnectionClosed, ConnectionDenied, ConnectionError, ConnectionId, DialFailure, FromSwarm,
    ListenFailure, NetworkBehaviour, ToSwarm,
};
use libp2p::{Multiaddr, PeerId};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use skein_base::ids::NodeId;
use skein_io::task::Tasks;

use super::handler::Handler;
use super::health::Verdict;
use super::interfaces::Interfaces;
use super::link::{Kind, Link, Origin};
use super::member::Member;
use super::punch::Punches;
use super::{Event, dial_error, expiry, identity, limits, probe, relay, transport};

/// The other members.
pub(super) type Members = BTreeMap<NodeId, Arc<Member>>;

/// The channel that receives the outcome of a dial by address.
pub(super) type DialReply = oneshot::Sender<Result<Arc<Link>, String>>;

/// The libp2p behaviour that admits and closes connections.
pub(super) struct Gate {
    me: NodeId,
    members: Members,
    /// The members that may have more than one connection.
    with_spare_links: Members,
    events: mpsc::Sender<Event>,
    tasks: Tasks,
    shutdown: CancellationToken,
    /// Inbound circuits that are still in their handshake, each with its relay.
    pending: BTreeMap<ConnectionId, NodeId>,
    links: BTreeMap<ConnectionId, Arc<Link>>,
    direct_dials: BTreeMap<ConnectionId, DialReply>,
    closing: VecDeque<(PeerId, ConnectionId)>,
    waker: Option<Waker>,
    last_check: Instant,
    /// The dial that the swarm task is starting. Any other comes from a behaviour.
    pub(super) own_dial: Option<ConnectionId>,
    pub(super) punches: Punches,
    pub(super) interfaces: Interfaces,
}

impl Gate {
    pub(super) fn new(me: NodeId, events: mpsc::Sender<Event>, tasks: Tasks, shutdown: CancellationToken) -> Self {
        Self {
            me,
            members: Members::new(),
            with_spare_links: Members::new(),
            events,
            tasks,
            shutdown,
            pending: BTreeMap::new(),
            links: BTreeMap::new(),
            direct_dials: BTreeMap::new(),
            closing: VecDeque::new(),
            waker: None,
            last_check: Instant::now(),
            own_dial: None,
            punches: Punches::default(),
            interfaces: Interfaces::read(),
        }
    }

    /// Sets the members. Closes the connections of former members, and promotes those of peers that have become
    /// members.
    pub(super) fn set_members(&mut self, members: Members) {
        self.members = members;
        for link in self.links.values().cloned().collect::<Vec<_>>() {
            let former = link.member.load_full();
            match (former, self.members.get(&link.node).cloned()) {
                (Some(former), Some(member)) if Arc::ptr_eq(&former, &member) => {}
                (None, None) => {}
                (None, Some(member)) => self.attach(&link, &member),
                (Some(_), _) => self.close(&link, "no longer a member"),
            }
        }
    }

    /// Allows an outbound dial to a peer that may not be a member.
    pub(super) fn expect(&mut self, dial: ConnectionId, reply: DialReply) {
        self.own_dial = Some(dial);
        self.direct_dials.insert(dial, reply);
    }

    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        self.links.values().cloned().collect()
    }

    /// Returns whether a closed connection to `node` still occupies the ports that the next dial needs.
    pub(super) fn is_closing(&self, node: NodeId) -> bool {
        self.links.values().any(|l| l.node == node && l.dialled && l.kind.uses_listening_port && l.ended.is_cancelled())
    }

    /// Closes dead and needless connections. Returns the members whose only connection has just become overdue.
    pub(super) fn check_timeouts(&mut self, now: Instant, is_slow: bool, is_overloaded: bool) -> Vec<NodeId> {
        let stalled = now.duration_since(self.last_check) > limits::STALL_THRESHOLD;
        self.last_check = now;
        let (mut overdue, mut expired) = (Vec::new(), Vec::new());
        for link in self.links.values() {
            if stalled {
                link.record_activity();
                link.health().suspect();
            } else if let Some(member) = &*link.member.load() {
                match link.check(now, is_slow, is_overloaded).filter(|_| !link.ended.is_cancelled()) {
                    Some(Verdict::Ping) => link.probe.ping(),
                    Some(Verdict::Overdue) if !member.has_spare_links() => overdue.push(link.node),
                    Some(Verdict::Dead) => expired.push((link.clone(), "silent for too long")),
                    Some(Verdict::Overdue) | None => {}
                }
            } else if let Some(why) = expiry::of_unknown_peer(link, now) {
                expired.push((link.clone(), why));
            }
        }
        expired.iter().for_each(|(link, why)| self.close(link, why));
        self.with_spare_links.retain(|_, member| member.has_spare_links());
        for member in self.with_spare_links.clone().values() {
            expiry::spare(member, self.me < member.id, now).iter().for_each(|link| self.close(link, "not needed"));
        }
        if !overdue.is_empty() {
            self.suspect_all();
        }
        overdue
    }

    /// Returns whether [`Self::check_timeouts`] would find nothing to do at the next tick, which then counts as run.
    pub(super) fn try_skip_tick(&mut self) -> bool {
        let is_idle = self.with_spare_links.is_empty() && self.links.values().all(|link| link.health().may_skip_tick());
        if is_idle {
            self.last_check += limits::TICK_INTERVAL;
        }
        is_idle
    }

    /// Tests all connections. What breaks one, such as a new address, often breaks the idle ones too.
    pub(super) fn suspect_all(&self) {
        self.links.values().for_each(|link| link.health().suspect());
    }

    fn kind(&mut self, address: Option<SocketAddr>, is_punched: bool, uses_listening_port: bool) -> Kind {
        let Some(address) = address else { return Kind::default() };
        self.interfaces = Interfaces::read();
        Kind { is_on_lan: self.interfaces.is_on_lan(address.ip()), is_punched, uses_listening_port }
    }

    fn admit_inbound(&self, node: NodeId, Origin { address, relay, .. }: Origin) -> Result<(), &'static str> {
        let live = || self.links.values().filter(|l| !l.ended.is_cancelled());
        if self.members.contains_key(&node) {
            let same = live().filter(|l| l.node == node && l.relay.is_some() == relay.is_some()).count();
            return if same < limits::MAX_CONNECTIONS_PER_MEMBER {
                Ok(())
            } else {
                Err("the member has too many connections")
            };
        }
        if relay.is_some() {
            return Err("only members may connect through a relay");
        }
        let others = || live().filter(|l| is_unauthenticated(l) && l.node != node);
        if others().filter(|l| l.address.map(host) == address.map(host)).count()
            >= limits::MAX_UNKNOWN_PEERS_PER_ADDRESS
        {
            return Err("its address has too many unauthenticated connections");
        }
        if others().count() < limits::MAX_UNKNOWN_PEERS { Ok(()) } else { Err("too many unauthenticated connections") }
    }

    /// Returns the relay of a circuit's address, or `None` for any other address.
    fn relay_at(&self, address: &Multiaddr) -> Result<Option<NodeId>, ConnectionDenied> {
        // If the relay dialed this node, libp2p gives only the socket address of that connection.
        let by_socket = || self.links.values().find(|link| link.address == identity::socket_address(address));
        let find = || identity::first_node(address).or_else(|| Some(by_socket()?.node));
        relay::is_circuit(address).then(|| find().ok_or_else(|| denied("its relay is gone"))).transpose()
    }

    /// Closes a non-member's earlier connections, so that its retries do not use up its address's quota.
    fn close_earlier(&mut self, node: NodeId) {
        let earlier: Vec<_> =
            self.links.values().filter(|l| l.node == node && is_unauthenticated(l)).cloned().collect();
        for link in earlier {
            self.close(&link, "the peer reconnected");
        }
    }

    fn link(&mut self, id: ConnectionId, peer: PeerId, node: NodeId, origin: Origin) -> Handler {
        let (link, opens) = Link::new(id, peer, node, origin, self.shutdown.child_token());
        self.links.insert(id, link.clone());
        Handler::new(link, opens, self.events.clone(), self.tasks.clone())
    }

    fn established(&mut self, id: ConnectionId) {
        self.pending.remove(&id);
        let Some(link) = self.links.get(&id).cloned() else { return };
        if let Some(member) = self.members.get(&link.node).cloned() {
            self.attach(&link, &member);
        }
        if let Some(reply) = self.direct_dials.remove(&id) {
            let _ = reply.send(Ok(link));
        }
    }

    fn attach(&mut self, link: &Arc<Link>, member: &Arc<Member>) {
        info!(peer = ?member.id, connection = %link.id, dialled = link.dialled, relay = link.relay.map(tracing::field::debug), "connected to a member");
        link.record_activity();
        link.member.store(Some(member.clone()));
        member.attach(link, link.dialled == (self.me < member.id));
        self.with_spare_links.insert(member.id, member.clone());
        let link = link.clone();
        self.tasks.spawn(async move { probe::run(&link).await });
    }

    fn close(&mut self, link: &Arc<Link>, why: &str) {
        if link.ended.is_cancelled() {
            return;
        }
        debug!(peer = ?link.node, connection = %link.id, why, "closing a connection");
        self.end(link, false);
        self.closing.push_back((link.peer, link.id));
        self.wake();
    }

    fn end(&self, link: &Link, reset: bool) {
        link.ended.cancel();
        if let Some(member) = link.member.load_full() {
            member.detach(link.id, reset);
        }
    }

    fn closed(&mut self, id: ConnectionId, cause: Option<&ConnectionError>) {
        let Some(link) = self.links.remove(&id) else { return };
        // A circuit also ends when its relay does, which says nothing about the peer. Nor does a reset after a
        // silence, which may come from a router that has restarted.
        let reset = link.relay.is_none()
            && (link.kind.is_on_lan || !link.health().is_overdue())
            && matches!(cause, Some(ConnectionError::IO(error)) if transport::ended_by_peer(error));
        if link.member.load().is_some() {
            info!(peer = ?link.node, connection = %id, reset, "a connection to a member closed");
        }
        // A no-op if this side closed the connection, which has been reported already.
        self.end(&link, reset);
        if reset && !link.kind.is_on_lan && link.member.load().as_ref().is_some_and(|member| member.link().is_none()) {
            self.suspect_all();
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

fn is_unauthenticated(link: &Link) -> bool {
    !link.dialled && link.member.load().is_none()
}

fn denied(why: &'static str) -> ConnectionDenied {
    ConnectionDenied::new(why)
}

/// Returns the host that quotas apply to. An IPv6 host can use any address of its /64.
fn host(address: SocketAddr) -> IpAddr {
    skein_io::conn_limits::host(address.ip())
}

impl NetworkBehaviour for Gate {
    type ConnectionHandler = Handler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        local: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let Some(relay) = self.relay_at(local)? else { return Ok(()) };
        let same = self.pending.values().filter(|other| **other == relay).count();
        if self.pending.len() >= limits::MAX_HANDSHAKES || same >= limits::MAX_HANDSHAKES_PER_RELAY {
            return Err(denied("too many connections are in their handshake"));
        }
        self.pending.insert(id, relay);
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        let node = identity::node_of(&peer).ok_or_else(|| denied("its key is not an Ed25519 key"))?;
        let (address, relay) = (identity::socket_address(remote), self.relay_at(local)?);
        let origin = Origin { dialled: false, address, relay, kind: self.kind(address, false, true) };
        self.admit_inbound(node, origin).map_err(denied)?;
        if !self.members.contains_key(&node) {
            self.close_earlier(node);
        }
        Ok(self.link(id, peer, node, origin))
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        if self.own_dial != Some(id) {
            let node = peer.as_ref().and_then(identity::node_of).ok_or_else(|| denied("not a member"))?;
            if self.members.get(&node).and_then(|member| member.link()).is_none_or(|link| link.relay.is_none()) {
                return Err(denied("the member is not relayed"));
            }
            self.punches.admit(id, (self.me, node), addresses, role).map_err(denied)?;
        }
        Ok(Vec::new())
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        let node = identity::node_of(&peer).ok_or_else(|| denied("its key is not an Ed25519 key"))?;
        if !self.members.contains_key(&node) && !self.direct_dials.contains_key(&id) {
            return Err(denied("no longer a member"));
        }
        let (address, is_punched) = (identity::socket_address(remote), self.punches.ended(id).is_some());
        // The member that starts a punch may do so from a fresh port.
        let kind = self.kind(address, is_punched, port == PortUse::Reuse && !(is_punched && role.is_dialer()));
        let origin = Origin { dialled: role.is_dialer(), address, relay: self.relay_at(remote)?, kind };
        Ok(self.link(id, peer, node, origin))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(ConnectionEstablished { connection_id, .. }) => {
                self.established(connection_id);
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, cause, .. }) => {
                self.closed(connection_id, cause);
            }
            FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) => {
                self.pending.remove(&connection_id);
                self.links.remove(&connection_id);
            }
            FromSwarm::DialFailure(DialFailure { connection_id, error, .. }) => {
                self.links.remove(&connection_id);
                if let Some(member) = self.punches.ended(connection_id).and_then(|node| self.members.get(&node)) {
                    let hops = dial_error::with_hops(error, &|node| node.to_string());
                    member.failures().punch = format!("hole punching failed at {hops}");
                }
                if let Some(reply) = self.direct_dials.remove(&connection_id) {
                    let _ = reply.send(Err(dial_error::reason(error)));
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: Infallible) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Infallible, Infallible>> {
        if let Some((peer_id, id)) = self.closing.pop_front() {
            return Poll::Ready(ToSwarm::CloseConnection { peer_id, connection: CloseConnection::One(id) });
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
