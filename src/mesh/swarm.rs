//! The task that owns the libp2p swarm. It dials, listens, and applies requests from the rest of the agent.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use libp2p::core::Endpoint;
use libp2p::core::upgrade::Version;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, NetworkBehaviour, SwarmEvent};
use libp2p::{PeerId, Swarm, mdns};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use skein_base::ids::NodeId;
use skein_base::time::Mono;
use skein_io::WakeFlag;
use skein_io::alarm::Alarm;
use skein_io::task::Tasks;

use super::claims::Claims;
use super::dial::{Attempt, Dialer, Path};
use super::gate::{DialReply, Gate, Members};
use super::handshakes::Handshakes;
use super::interfaces::{self, Interfaces};
use super::link::Link;
use super::member::Member;
use super::overload::Lag;
use super::puncher::Puncher;
use super::relay::{self, Reservations};
use super::surroundings::{self, Surroundings};
use super::tcp_dial::DialSettings;
use super::{Config, Directory, Event, MeshError, Roster, Shared, dial_error, identity, limits, resolve, transport};

/// A request to dial a peer by address, whether or not it is a member.
pub(super) struct DialRequest {
    pub(super) address: SocketAddr,
    pub(super) expected: Option<NodeId>,
    pub(super) reply: DialReply,
}

/// The combined libp2p behaviour.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    gate: Gate,
    relay: libp2p::relay::Behaviour,
    circuits: libp2p::relay::client::Behaviour,
    punch: Puncher,
    mdns: Toggle<mdns::tokio::Behaviour>,
}

/// The outcome of one iteration of the swarm task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The swarm may have been used.
    Work,
    /// A tick had nothing to dial.
    IdleTick,
    /// A tick had nothing to dial, and no deadline falls on the next.
    SkipTick,
}

impl Step {
    fn wake_at(self, next_tick: Mono) -> Mono {
        if self == Self::SkipTick { next_tick + limits::TICK_INTERVAL } else { next_tick }
    }
}

/// The state of the swarm task.
pub(super) struct SwarmTask {
    swarm: Swarm<Behaviour>,
    shared: Arc<Shared>,
    handshakes: Arc<Handshakes>,
    dialer: Dialer,
    claims: Claims,
    reservations: Reservations,
    lookups: FuturesUnordered<BoxFuture<'static, (NodeId, Vec<SocketAddr>)>>,
    members: Members,
    directory: Arc<Directory>,
    port: u16,
    /// The connections in use beyond the LAN.
    remote_links: Vec<ConnectionId>,
    /// libp2p dials from the listening port only once it has listed the interfaces. Dials wait for that until this time.
    starting_until: Option<Instant>,
    /// The addresses that are offered for hole punching, and the time at which they were set.
    candidates: (Vec<SocketAddr>, Instant),
    /// The time until which there is nothing to dial, unless the swarm reports an event.
    settled_until: Option<Instant>,
    alarm: Alarm,
    lag: Lag,
    events: mpsc::Sender<Event>,
    tasks: Tasks,
    shutdown: CancellationToken,
}

impl SwarmTask {
    /// Creates the swarm and starts listening.
    ///
    /// # Errors
    /// Fails if the port is in use or the key is unusable.
    pub(super) fn new(
        config: &Config,
        shared: Arc<Shared>,
        events: mpsc::Sender<Event>,
        shutdown: CancellationToken,
    ) -> Result<Self, MeshError> {
        let failed = |reason: String| MeshError::Listen { port: config.listen.port(), reason };
        // libp2p's listener sets `SO_REUSEPORT`, so another agent on this port would go unnoticed. Check with a plain
        // bind first.
        drop(std::net::TcpListener::bind(config.listen).map_err(|e| failed(e.to_string()))?);
        let (key, handshakes) = (identity::keypair(&config.key), Arc::<Handshakes>::default());
        let dials = DialSettings::new(config.listen.port());
        let (transport, circuits) = transport::build(&key, dials.clone(), handshakes.clone(), events.clone())
            .map_err(|e| failed(e.to_string()))?;
        let (tasks, me) = (Tasks::default(), PeerId::from(key.public()));
        let gate = Gate::new(shared.me, events.clone(), tasks.clone(), shutdown.clone());
        let behaviour = Behaviour {
            gate,
            relay: relay::server(me, &shared),
            circuits,
            punch: Puncher::new(me, dials),
            mdns: Toggle::from(discovery(config, me)),
        };
        let settings = libp2p::swarm::Config::with_tokio_executor()
            .with_substream_upgrade_protocol_override(Version::V1Lazy)
            .with_max_negotiating_inbound_streams(limits::MAX_NEGOTIATING_STREAMS)
            .with_idle_connection_timeout(limits::UNKNOWN_PEER_IDLE_TIMEOUT);
        let mut swarm = Swarm::new(transport, behaviour, me, settings);
        swarm.listen_on(identity::multiaddr(config.listen)).map_err(|e| failed(e.to_string()))?;
        if config.ipv6
            && let Err(error) = swarm.listen_on(identity::multiaddr((Ipv6Addr::UNSPECIFIED, config.listen.port())))
        {
            warn!(?error, "failed to listen on IPv6; members can reach this node only over IPv4");
        }
        swarm.add_external_address(relay::placeholder());
        let (dialer, reservations, lookups, members, directory, remote_links) = Default::default();
        let (port, candidates) = (config.listen.port(), (Vec::new(), Instant::now()));
        let is_usable = |ip: IpAddr| ip.is_ipv4() && interfaces::is_routable(ip);
        let has_ipv4 = swarm.behaviour().gate.interfaces.0.iter().any(|net| is_usable(net.addr()));
        let starting_until =
            (has_ipv4 && config.listen.ip().is_unspecified()).then(|| Instant::now() + limits::DIAL_TIMEOUT);
        Ok(Self {
            swarm,
            shared,
            handshakes,
            dialer,
            claims: Claims::default(),
            reservations,
            lookups,
            members,
            directory,
            port,
            remote_links,
            starting_until,
            candidates,
            settled_until: None,
            lag: Lag::default(),
            alarm: Alarm::new().map_err(|e| failed(e.to_string()))?,
            events,
            tasks,
            shutdown,
        })
    }

    /// Runs until shutdown.
    pub(super) async fn run(
        mut self,
        mut directory: watch::Receiver<Arc<Directory>>,
        mut dial_requests: mpsc::Receiver<DialRequest>,
    ) {
        let (mut next_tick, mut planned) = (Mono::default(), None);
        let mut shutdown = std::pin::pin!(self.shutdown.clone().cancelled_owned());
        let task = Arc::<AtomicWaker>::default();
        let (swarm_woken, mut last_step) = (WakeFlag::new(&task), Step::Work);
        loop {
            let step = std::mem::replace(&mut last_step, Step::Work);
            let wake_at = step.wake_at(next_tick);
            if step == Step::Work {
                // A dial wakes nothing, and one event may be followed by more.
                swarm_woken.reset().waker().wake_by_ref();
            }
            // Polling the swarm visits every behaviour and listener, which costs more than the tick itself.
            let swarm_event = poll_fn(|cx| {
                task.register(cx.waker());
                if swarm_woken.is_set() { self.swarm.poll_next_unpin(&mut swarm_woken.reset()) } else { Poll::Pending }
            });
            tokio::select! {
                () = &mut shutdown => break,
                Ok(()) = directory.changed() => {
                    let directory = directory.borrow_and_update().clone();
                    self.set_directory(&directory);
                }
                Some(request) = dial_requests.recv() => self.dial_address(request),
                Some((node, addresses)) = self.lookups.next() => {
                    self.dialer.resolved(node, addresses);
                    self.redial();
                }
                Some(event) = swarm_event => self.handle_event(event),
                now = poll_fn(|cx| self.alarm.poll_at(cx, wake_at)) => {
                    // A skipped tick that an event has brought back is not late.
                    self.lag.record(planned.map(|planned| now.since(planned)).unwrap_or_default());
                    (last_step, next_tick) = (self.tick(), now + limits::TICK_INTERVAL);
                    planned = Some(last_step.wake_at(next_tick));
                }
            }
        }
        // Do not wait for the tasks: any that are blocked on a full event channel stop when its receiver is dropped.
        self.tasks.close();
        self.shared.roster.store(Arc::default());
    }

    /// Applies a new member directory.
    pub(super) fn set_directory(&mut self, directory: &Directory) {
        let mut others = directory.clone();
        others.remove(&self.shared.me);
        let gone: Vec<_> = self.members.keys().filter(|id| !others.contains_key(id)).copied().collect();
        for member in gone.iter().filter_map(|id| self.members.remove(id)) {
            member.removed.cancel();
        }
        let new: Vec<_> = others.keys().filter(|id| !self.members.contains_key(id)).copied().collect();
        for id in others.keys() {
            self.members.entry(*id).or_insert_with(|| {
                let member = Member::new(*id, self.events.clone(), self.shutdown.child_token());
                self.tasks.spawn(member.clone().session());
                member
            });
        }
        let names = others.iter().map(|(id, peer)| (peer.name.clone(), *id)).collect();
        self.shared.roster.store(Arc::new(Roster { members: self.members.clone(), names }));
        self.swarm.behaviour_mut().gate.set_members(self.members.clone());
        self.handshakes.set_directory(&others);
        self.directory = Arc::new(others);
        self.dialer.set_directory(self.directory.clone());
        new.into_iter().for_each(|node| self.recall_discovered(node));
        self.redial();
    }

    /// Passes on the addresses that mDNS found before `node` was known as a member. It reports each only once.
    fn recall_discovered(&mut self, node: NodeId) {
        let (mdns, no_dial) = (&mut self.swarm.behaviour_mut().mdns, ConnectionId::new_unchecked(0));
        let found = mdns.handle_pending_outbound_connection(no_dial, identity::peer_of(node), &[], Endpoint::Dialer);
        for address in found.unwrap_or_default() {
            if let Some(SocketAddr::V4(at)) = identity::socket_address(&address) {
                self.dialer.add_discovered(node, at);
            }
        }
    }

    fn tick(&mut self) -> Step {
        let (now, is_slow) = (Instant::now(), self.shared.slow.load(std::sync::atomic::Ordering::Relaxed));
        let is_overloaded = self.lag.is_overloaded();
        if is_overloaded != self.dialer.is_overloaded {
            debug!(is_overloaded, "the load on this node has changed");
        }
        (self.dialer.is_slow, self.dialer.is_overloaded) = (is_slow, is_overloaded);
        let overdue = self.swarm.behaviour_mut().gate.check_timeouts(now, is_slow, is_overloaded);
        if overdue.is_empty() && self.settled_until.is_some_and(|until| now < until) {
            let may_skip = !is_overloaded && self.swarm.behaviour_mut().gate.try_skip_tick();
            return if may_skip { Step::SkipTick } else { Step::IdleTick };
        }
        self.redial();
        for node in overdue.into_iter().filter(|_| !is_overloaded) {
            self.dialer.spare_circuit(node).into_iter().for_each(|attempt| self.start(node, attempt));
        }
        Step::Work
    }

    /// Returns the connection in use to each connected member.
    fn links(&self) -> Vec<Arc<Link>> {
        self.members.values().filter(|member| member.is_up()).filter_map(|member| member.link()).collect()
    }

    fn update_surroundings(&mut self, now: Instant, links: &[Arc<Link>]) {
        let behaviour = self.swarm.behaviour_mut();
        let mut found = Surroundings::of(links, &self.directory, &behaviour.gate.interfaces, self.port);
        let candidates = surroundings::punch_candidates(links, self.port);
        let remote_links = links.iter().filter(|link| !link.kind.is_on_lan).map(|link| link.id).collect();
        let has_new_path = std::mem::replace(&mut self.remote_links, remote_links) != self.remote_links;
        self.shared.surroundings.send_if_modified(|known| {
            // With nobody outside to ask, the last address is the best guess.
            if candidates.is_empty() {
                found.observed.clone_from(&known.observed);
            }
            if found.observed != known.observed {
                behaviour.gate.suspect_all();
                self.dialer.retry_now();
            }
            std::mem::replace(known, found) != *known || has_new_path
        });
        if candidates != self.candidates.0 || now.duration_since(self.candidates.1) >= limits::PUNCH_RESET_INTERVAL {
            behaviour.punch.reset(&candidates, &behaviour.gate.links());
            self.candidates = (candidates, now);
        }
    }

    fn redial(&mut self) {
        let (now, links) = (Instant::now(), self.links());
        if self.starting_until.is_some_and(|until| now < until) {
            return;
        }
        let is_final =
            |link: &Arc<Link>| link.kind.is_on_lan && link.observed().is_some() && !link.health().is_overdue();
        let is_settled = links.len() == self.members.len() && links.iter().all(is_final);
        self.settled_until = is_settled.then(|| now + limits::SETTLED_REVIEW_INTERVAL);
        self.update_surroundings(now, &links);
        let mut relays: [Vec<NodeId>; 3] = Default::default();
        for link in &links {
            if let Some(relay) = link.relay {
                self.dialer.relayed_by(link.node, relay);
                continue;
            }
            let is_listed = self.directory.get(&link.node).is_some_and(|peer| link.is_at_own_address(peer));
            let is_neighbour = self.shared.surroundings.borrow().neighbours.contains(&link.node);
            self.dialer.connected_at(link.node, is_listed || is_neighbour);
            let is_behind_nat = !is_listed && (link.kind.is_punched || !link.dialled);
            let rank = if is_neighbour { 2 } else { usize::from(is_behind_nat) };
            relays[rank].extend((!link.health().is_overdue()).then_some(link.node));
            if self.members.len() > 1
                && self.reservations.is_due(now, link.node, link.id)
                && let Ok(listener) = self.swarm.listen_on(relay::circuit(link.peer))
            {
                self.reservations.requested(now, link.node, link.id, listener);
            }
        }
        let gate = &self.swarm.behaviour().gate;
        let path_to = |id| Some(if gate.is_closing(id) { Path::Direct } else { self.members.get(&id)?.link()?.path() });
        let due = self.dialer.due(now, relays.concat(), path_to);
        due.into_iter().for_each(|(node, attempt)| self.start(node, attempt));
        for node in links.iter().filter(|link| link.relay.is_some()).map(|link| link.node) {
            let may_punch = self.shared.me < node && !self.candidates.0.is_empty();
            if may_punch
                && !self.swarm.behaviour().gate.punches.is_running(node)
                && let Some(attempt) = self.dialer.punch(now, node)
            {
                self.start(node, attempt);
                if let Some(circuit) = self.dialer.circuit_for_fresh_port(node) {
                    self.swarm.behaviour_mut().punch.use_fresh_port(circuit);
                }
            }
        }
    }

    /// Removes the addresses that are known to lead elsewhere: to another member, or to this node's own router. Returns
    /// a message that names those members.
    fn remove_taken(&self, node: NodeId, addresses: &mut Vec<SocketAddr>) -> String {
        let mut reasons = Vec::new();
        for link in self.links().iter().filter(|link| link.node != node && link.relay.is_none()) {
            let (Some(at), Some(peer)) = (link.address, self.directory.get(&link.node)) else { continue };
            // Other ports at a router's address may belong to other members, whatever this one claims.
            let listener = peer.addresses.iter().map(|own| SocketAddr::from(*own)).find(|own| own.ip() == at.ip());
            let taken = if link.dialled { Some(at) } else { listener.filter(|_| link.kind.is_on_lan) };
            if let Some(taken) = taken.filter(|taken| addresses.contains(taken) && !link.kind.is_punched) {
                addresses.retain(|address| *address != taken);
                reasons.push(format!("{taken}: another node answers there, {}", peer.name));
            }
        }
        if let Some(peer) = self.directory.get(&node).filter(|peer| !peer.is_forwarded()) {
            let own = self.shared.surroundings.borrow();
            addresses.retain(|at| !(peer.observed.contains(at) && own.observed.contains(at)));
        }
        reasons.join("; ")
    }

    fn start(&mut self, node: NodeId, attempt: Attempt) {
        let (Some(peer), Some(member)) = (identity::peer_of(node), self.members.get(&node).cloned()) else { return };
        let options = DialOpts::peer_id(peer).condition(PeerCondition::Always);
        let (path, options) = match attempt {
            Attempt::Direct(mut all) => {
                member.failures().taken = self.remove_taken(node, &mut all);
                let interfaces = &self.swarm.behaviour().gate.interfaces;
                let is_outside = |at: &SocketAddr| !interfaces.is_on_lan(at.ip());
                let is_announced = |at: &&SocketAddr| !self.dialer.is_discovered(node, **at);
                let (now, guesses) = (Instant::now(), self.dialer.guesses(node));
                let is_guess = |at: &SocketAddr| guesses.iter().any(|guess| *at == (*guess).into());
                let reuses = self.dialer.may_use_listening_port(now, node)
                    && all.iter().filter(is_announced).any(|at| is_outside(at) && !is_guess(at));
                let had_addresses = !all.is_empty();
                all.retain(|at| {
                    if reuses && is_outside(at) {
                        !is_guess(at) && self.claims.take(now, *at, node)
                    } else {
                        !self.dialer.is_seed(node, *at) || self.claims.take(now, *at, node)
                    }
                });
                if had_addresses && all.is_empty() {
                    return;
                }
                let options = options.addresses(all.into_iter().map(identity::multiaddr).collect());
                (Path::Direct, if reuses { options } else { options.allocate_new_port() })
            }
            Attempt::Relayed(relays) => {
                let circuits = relays.into_iter().filter_map(identity::peer_of).map(relay::circuit).collect();
                (Path::Relayed, options.addresses(circuits).override_dial_concurrency_factor(NonZeroU8::MIN))
            }
            Attempt::Resolve(names) => {
                return self.lookups.push(Box::pin(async move {
                    let (addresses, failures) = resolve(&names).await;
                    member.failures().lookup = failures.join("; ");
                    (node, addresses)
                }));
            }
        };
        let options = options.build();
        let dial = options.connection_id();
        self.swarm.behaviour_mut().gate.own_dial = Some(dial);
        match self.swarm.dial(options) {
            Ok(()) => self.dialer.dialling(node, path, dial),
            // libp2p leaves out the addresses that this node listens on.
            Err(DialError::NoAddresses) => {
                member.failures().direct = "it has the same address as this host or another member".into();
            }
            Err(error) => debug!(?node, %error, "failed to dial a member"),
        }
    }

    fn dial_failed(&mut self, dial: ConnectionId, error: &DialError) {
        let roster = self.shared.roster.load();
        let reason = dial_error::with_hops(error, &|relay| roster.name_of(relay));
        debug!(reason, "a dial failed");
        if let DialError::WrongPeerId { obtained, .. } = error
            && let (Some(address), Some(owner)) = (dial_error::wrong_address(error), identity::node_of(obtained))
        {
            self.found_at(owner, address);
        }
        let is_follow_up = self.dialer.is_follow_up(dial);
        let Some((peer, path)) = self.dialer.ended(dial, dial_error::wrong_address(error)) else { return };
        let Some(member) = self.members.get(&peer) else { return };
        match path {
            Path::Direct => {
                let earlier = std::mem::take(&mut member.failures().direct);
                member.failures().direct = if is_follow_up { format!("{earlier}; {reason}") } else { reason };
                self.dialer.failed(peer, dial_error::is_in_handshake(error));
            }
            Path::Relayed => member.failures().relayed = reason,
        }
        if self.dialer.is_refused(peer, error) {
            // Best effort: if the channel is full, the next refusal is reported instead.
            let _ = self.events.try_send(Event::Refused { peer });
        }
    }

    /// Handles a node that has answered a dial for another.
    fn found_at(&mut self, node: NodeId, address: SocketAddr) {
        let was_held_back = self.claims.assign(Instant::now(), address, node);
        self.dialer.has_answered(node);
        // Beyond the LAN, the failed dial may still occupy the pair of ports until the next tick.
        if was_held_back
            && self.dialer.is_waiting(node)
            && self.swarm.behaviour().gate.interfaces.is_on_lan(address.ip())
        {
            self.start(node, Attempt::Direct(vec![address]));
        }
    }

    fn dial_address(&mut self, request: DialRequest) {
        let taken = request.expected.map(|node| self.remove_taken(node, &mut vec![request.address]));
        if taken.is_some_and(|reason| !reason.is_empty()) {
            let _ = request.reply.send(Err("another member is connected there".into()));
            return;
        }
        let address = identity::multiaddr(request.address);
        let options = match request.expected.map(identity::peer_of) {
            None => DialOpts::unknown_peer_id().address(address).allocate_new_port().build(),
            Some(Some(peer)) => DialOpts::peer_id(peer)
                .condition(PeerCondition::Always)
                .addresses(vec![address])
                .allocate_new_port()
                .build(),
            Some(None) => {
                let _ = request.reply.send(Err("the expected node's id is not a valid key".into()));
                return;
            }
        };
        // A dial that fails immediately is reported to the gate like any other.
        self.swarm.behaviour_mut().gate.expect(options.connection_id(), request.reply);
        if let Err(error) = self.swarm.dial(options) {
            debug!(address = %request.address, reason = dial_error::reason(&error), "failed to dial a peer by address");
        }
    }

    /// Reacts to an address that this host has gained or lost. Each pod's interface brings a link-local one.
    fn address_changed(&mut self, ip: IpAddr) {
        if !interfaces::is_routable(ip) {
            return;
        }
        let gate = &mut self.swarm.behaviour_mut().gate;
        gate.interfaces = Interfaces::read();
        gate.suspect_all();
        self.dialer.retry_now();
        if ip.is_ipv4() && self.starting_until.take().is_some() {
            self.redial();
        }
    }

    fn handle_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        self.settled_until = None;
        match event {
            SwarmEvent::ConnectionEstablished { connection_id, .. } => drop(self.dialer.ended(connection_id, None)),
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => self.dial_failed(connection_id, &error),
            SwarmEvent::NewListenAddr { address, .. } | SwarmEvent::ExpiredListenAddr { address, .. }
                if !relay::is_circuit(&address) =>
            {
                identity::socket_address(&address).into_iter().for_each(|at| self.address_changed(at.ip()));
            }
            SwarmEvent::NewListenAddr { listener_id, .. } => self.reservations.accepted(listener_id),
            // The relay server would hand out this node's own circuits, and drop its placeholder for them.
            SwarmEvent::ExternalAddrConfirmed { address } if relay::is_circuit(&address) => {
                self.swarm.remove_external_address(&address);
            }
            SwarmEvent::ListenerClosed { listener_id, reason, .. } if self.reservations.ended(listener_id) => {
                debug!(?reason, "a reservation with a relay ended");
            }
            SwarmEvent::IncomingConnectionError { error, .. } => debug!(%error, "refused an incoming connection"),
            SwarmEvent::ListenerClosed { reason, .. } => warn!(?reason, "the mesh listener closed"),
            SwarmEvent::ListenerError { error, .. } => debug!(%error, "failed to accept a connection"),
            SwarmEvent::Behaviour(BehaviourEvent::Mdns(mdns::Event::Discovered(found))) => {
                for (peer, address) in found {
                    if let (Some(node), Some(SocketAddr::V4(at))) =
                        (identity::node_of(&peer), identity::socket_address(&address))
                    {
                        self.dialer.add_discovered(node, at);
                    }
                }
            }
            _ => {}
        }
    }
}

fn discovery(config: &Config, me: PeerId) -> Option<mdns::tokio::Behaviour> {
    if !config.discover {
        return None;
    }
    let behaviour = mdns::tokio::Behaviour::new(mdns::Config::default(), me);
    behaviour
        .inspect_err(|error| warn!(%error, "failed to start mDNS; members are not discovered on the local network"))
        .ok()
}
