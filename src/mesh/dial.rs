//! The sans-IO dial scheduler: decides which members to dial, over which path, and when.
//!
//! A member without a connection is dialed directly every second, and after a short head start also through relays. A
//! member with a relayed connection is dialed directly with exponential backoff, and gets a spare circuit now and then,
//! over which hole punching starts again.
//!
//! An overloaded node waits longer before it repeats a handshake or turns to relays. Dials that fail earlier cost
//! little and keep their interval, so it notices a refusal as soon as any other node.

use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::swarm::{ConnectionId, DialError};

use skein_base::ids::NodeId;

use super::{Directory, Peer, dial_error, limits};

/// The kind of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Direct,
    Relayed,
}

/// A step towards a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Dial these addresses at once.
    Direct(Vec<SocketAddr>),
    /// Dial through these relays, one after the other.
    Relayed(Vec<NodeId>),
    /// Look up these advertised addresses, and report to [`Dialer::resolved`].
    Resolve(Vec<String>),
}

/// Dials the members that have no direct connection.
#[derive(Default)]
pub(super) struct Dialer {
    directory: Arc<Directory>,
    states: BTreeMap<NodeId, DialState>,
    relays: Vec<NodeId>,
    /// Whether the cluster runs at the slow pace.
    pub(super) is_slow: bool,
    /// Whether this node is short of CPU time.
    pub(super) is_overloaded: bool,
}

#[derive(Default)]
struct DialState {
    path: Option<Path>,
    /// The time at which `path` last changed.
    since: Option<Instant>,
    /// Whether its listed addresses look like this node's seeds.
    is_seeded: bool,
    was_direct: bool,
    was_relayed: bool,
    /// Whether its own addresses lead to it from here. Unknown before the first connection.
    is_at_own_address: Option<bool>,
    /// The dials in a row that failed in their handshake, as they do when both ends dial from their listening ports.
    collisions: u8,
    /// Whether the last direct dial failed in its handshake.
    has_failed_handshake: bool,
    punch: Retry,
    direct: Retry,
    relayed: Retry,
    /// The index of the relay to try first. It moves on with each dial.
    next_relay: usize,
    /// The relay of the last connection. It is tried last, since it may have caused that connection's end.
    last_relay: Option<NodeId>,
    /// Relays that have just connected, to be tried one at a time regardless of the backoff.
    new_relays: VecDeque<NodeId>,
    last_lookup: Option<Instant>,
    is_resolving: bool,
    resolved: Vec<SocketAddr>,
    discovered: VecDeque<SocketAddrV4>,
    /// The addresses at which another node answered. Two homes often use the same private range, and the nearer
    /// machine would win every race against the member's other addresses.
    wrong: Vec<SocketAddr>,
}

/// The dials over one path. There is at most one at a time.
#[derive(Default)]
struct Retry {
    last: Option<Instant>,
    attempts: u32,
    dialling: Option<ConnectionId>,
}

impl Dialer {
    /// Sets the members' addresses. Members whose addresses changed become due immediately.
    pub(super) fn set_directory(&mut self, directory: Arc<Directory>) {
        self.states.retain(|id, _| directory.contains_key(id));
        let mut listings = BTreeMap::<_, usize>::new();
        directory.values().for_each(|peer| *listings.entry(&peer.addresses).or_default() += 1);
        for (id, peer) in directory.iter() {
            let state = self.states.entry(*id).or_default();
            // A member publishes one address. It may share that with members behind other routers, or with a former holder.
            let is_shared = listings[&peer.addresses] > 2 && peer.observed.is_empty() && !state.was_direct;
            state.is_seeded = peer.addresses.len() > 1 || is_shared;
            if self.directory.get(id) != Some(peer) {
                if self.directory.get(id).is_some_and(|before| before.addresses != peer.addresses) {
                    (state.is_at_own_address, state.was_direct) = (None, false);
                }
                state.retry_now();
                state.wrong.clear();
                state.resolved.retain(|_| !peer.advertised.is_empty());
            }
        }
        self.directory = directory;
    }

    /// Makes all attempts due, because this node's own addresses have changed.
    pub(super) fn retry_now(&mut self) {
        self.states.values_mut().for_each(DialState::retry_now);
    }

    /// Makes a disconnected member due, because it has answered a dial for another.
    pub(super) fn has_answered(&mut self, node: NodeId) {
        if let Some(state) = self.states.get_mut(&node).filter(|state| state.path.is_none()) {
            state.direct.reset();
        }
    }

    /// Records an address discovered on the local network. Unknown peers are ignored.
    pub(super) fn add_discovered(&mut self, node: NodeId, address: SocketAddrV4) {
        let Some(entry) = self.states.get_mut(&node) else { return };
        if !entry.discovered.contains(&address) {
            entry.discovered.push_front(address);
            entry.discovered.truncate(limits::MAX_DISCOVERED_ADDRESSES);
        }
    }

    pub(super) fn is_discovered(&self, node: NodeId, address: SocketAddr) -> bool {
        let is_listed =
            self.directory.get(&node).is_some_and(|peer| peer.addresses.iter().any(|at| address == (*at).into()));
        !is_listed
            && self.states.get(&node).is_some_and(|state| state.discovered.iter().any(|at| address == (*at).into()))
    }

    /// Records the result of [`Attempt::Resolve`]. While DNS fails, the last addresses stay.
    pub(super) fn resolved(&mut self, node: NodeId, addresses: Vec<SocketAddr>) {
        let Some(state) = self.states.get_mut(&node) else { return };
        state.is_resolving = false;
        if addresses.iter().any(|address| !state.resolved.contains(address)) {
            state.resolved = addresses;
            state.direct.reset();
        }
    }

    /// Returns the attempts that are due, and records them. `relays` are the members with a direct connection:
    /// first those that can be dialed from outside, and last those on this LAN.
    pub(super) fn due(
        &mut self,
        now: Instant,
        relays: Vec<NodeId>,
        path_to: impl Fn(NodeId) -> Option<Path>,
    ) -> Vec<(NodeId, Attempt)> {
        let mut new_relays = if relays == self.relays { Vec::new() } else { relays.clone() };
        new_relays.retain(|relay| !self.relays.contains(relay));
        let mut circuits = self.states.values().filter(|state| state.relayed.dialling.is_some()).count();
        self.relays = relays;
        let mut due = Vec::new();
        for ((id, state), peer) in self.states.iter_mut().zip(self.directory.values()) {
            let lasted = state.observe(now, path_to(*id));
            if state.path.is_none() && state.relayed.attempts > 0 {
                state.new_relays.extend(new_relays.repeat(limits::NEW_RELAY_ATTEMPTS));
                state.new_relays.truncate(limits::MAX_RELAYS_PER_DIAL * limits::NEW_RELAY_ATTEMPTS);
            }
            if state.path != Some(Path::Direct) {
                let may_relay =
                    circuits < limits::MAX_RELAYED_DIALS && lasted >= state.head_start(peer, self.is_overloaded);
                let relayed = may_relay.then(|| state.relay(now, &self.relays)).flatten();
                circuits += usize::from(relayed.is_some());
                let attempts =
                    [state.lookup(now, peer), state.dial(now, peer, self.is_slow, self.is_overloaded), relayed];
                due.extend(attempts.into_iter().flatten().map(|attempt| (*id, attempt)));
            }
        }
        due
    }

    /// Returns a dial through the relays for a member that still has a connection, unless one is in progress.
    pub(super) fn spare_circuit(&self, node: NodeId) -> Option<Attempt> {
        let state = self.states.get(&node).filter(|state| state.relayed.dialling.is_none())?;
        let others = state.by_preference(&self.relays).into_iter().filter(|relay| *relay != node);
        let (last, mut relays): (Vec<_>, Vec<_>) = others.partition(|relay| Some(*relay) == state.last_relay);
        relays.truncate(limits::MAX_RELAYS_PER_DIAL - 1);
        relays.extend(last);
        let circuits = self.states.values().filter(|state| state.relayed.dialling.is_some()).count();
        (!relays.is_empty() && circuits < limits::MAX_RELAYED_DIALS).then_some(Attempt::Relayed(relays))
    }

    /// Returns the dial that starts hole punching towards a relayed member, if it is due.
    pub(super) fn punch(&mut self, now: Instant, node: NodeId) -> Option<Attempt> {
        let (any, state) = (self.spare_circuit(node)?, self.states.get_mut(&node)?);
        let interval = state.punch.upgrade_backoff(limits::PUNCH_RETRY_INTERVAL, self.is_slow);
        // The first circuit may be about to punch by itself.
        let has_waited = now.duration_since(state.since?) >= limits::SIMULTANEOUS_DIAL_WINDOW;
        if state.path != Some(Path::Relayed) || !has_waited || !state.punch.is_due(now, interval) {
            return None;
        }
        (state.punch.last, state.punch.attempts) = (Some(now), state.punch.attempts + 1);
        Some(state.last_relay.map_or(any, |relay| Attempt::Relayed(vec![relay])))
    }

    /// Returns the circuit that [`Self::punch`] has just asked for, unless it is to punch from the listening port. The
    /// first of every three does, since only that port's outside address is known rather than guessed.
    pub(super) fn circuit_for_fresh_port(&self, node: NodeId) -> Option<ConnectionId> {
        self.states.get(&node).filter(|state| state.punch.attempts % 3 != 1)?.relayed.dialling
    }

    /// Returns whether to dial a member from the listening port, so that it can report that port's outside address.
    ///
    /// Towards a member behind NAT the port is kept free for hole punching. A failed dial leaves an entry with its
    /// sequence number in this node's router, which then drops handshakes on that pair of ports for two minutes.
    pub(super) fn may_use_listening_port(&self, now: Instant, node: NodeId) -> bool {
        let (Some(peer), Some(state)) = (self.directory.get(&node), self.states.get(&node)) else { return false };
        let is_dialable = peer.observed.is_empty() || peer.is_forwarded() || peer.mapped.is_some();
        let has_waited = state.since.is_some_and(|since| now.duration_since(since) >= limits::DIAL_TIMEOUT);
        is_dialable && state.collisions < 2 && (!has_waited || self.guesses(node).is_empty())
    }

    /// Returns the addresses that may be those of a closed router, and must not be dialed from the listening port.
    ///
    /// A member whose address is unknown is listed at all of this node's seeds. Only the first of them has answered.
    pub(super) fn guesses(&self, node: NodeId) -> &[SocketAddrV4] {
        self.directory.get(&node).and_then(|peer| peer.addresses.get(1..)).unwrap_or_default()
    }

    /// Returns whether `node` is listed at `address` only because its own is unknown.
    pub(super) fn is_seed(&self, node: NodeId, address: SocketAddr) -> bool {
        let listed = self.directory.get(&node).map_or(&[][..], |peer| &peer.addresses);
        self.states.get(&node).is_some_and(|state| state.is_seeded) && listed.iter().any(|at| address == (*at).into())
    }

    /// Returns whether `node` has neither a connection nor a direct dial in progress.
    pub(super) fn is_waiting(&self, node: NodeId) -> bool {
        self.states.get(&node).is_some_and(|state| state.path.is_none() && state.direct.dialling.is_none())
    }

    /// Records whether a direct dial has failed in its handshake.
    pub(super) fn failed(&mut self, node: NodeId, is_in_handshake: bool) {
        if let Some(state) = self.states.get_mut(&node) {
            state.collisions = if is_in_handshake { (state.collisions + 1) % 3 } else { 0 };
            state.has_failed_handshake = is_in_handshake;
        }
    }

    /// Records whether the direct connection to `node` ends at one of its own addresses.
    pub(super) fn connected_at(&mut self, node: NodeId, is_own_address: bool) {
        if let Some(state) = self.states.get_mut(&node) {
            (state.is_at_own_address, state.collisions) = (Some(is_own_address), 0);
            (state.has_failed_handshake, state.is_seeded) = (false, false);
        }
    }

    /// Records the relay of the connection to `node`.
    pub(super) fn relayed_by(&mut self, node: NodeId, relay: NodeId) {
        if let Some(state) = self.states.get_mut(&node) {
            state.last_relay = Some(relay);
            state.is_at_own_address.get_or_insert(false);
        }
    }

    /// Records a dial in progress.
    pub(super) fn dialling(&mut self, node: NodeId, path: Path, dial: ConnectionId) {
        if let Some(state) = self.states.get_mut(&node) {
            state.retry(path).dialling = Some(dial);
        }
    }

    /// Returns whether `dial` repeats one that reached another node, without that node's address.
    pub(super) fn is_follow_up(&self, dial: ConnectionId) -> bool {
        self.states.values().any(|state| state.direct.dialling == Some(dial) && !state.wrong.is_empty())
    }

    /// Records that a dial has ended, with the address at which a wrong node answered. Returns its target and path, if
    /// it was for a member.
    pub(super) fn ended(&mut self, dial: ConnectionId, wrong: Option<SocketAddr>) -> Option<(NodeId, Path)> {
        self.states.iter_mut().find_map(|(id, state)| {
            let is_ended = |path: &Path| state.retry(*path).dialling.take_if(|own| *own == dial).is_some();
            let path = [Path::Direct, Path::Relayed].into_iter().find(is_ended)?;
            match (path, wrong) {
                (Path::Direct, Some(address)) => state.wrong.push(address),
                (Path::Direct, None) => state.wrong.clear(),
                (Path::Relayed, _) => {}
            }
            Some((*id, path))
        })
    }

    /// Returns whether a member's own host has refused a dial, at all of its listed addresses.
    ///
    /// Discovered addresses prove nothing, because a bridge address exists on many hosts. Nor do advertised ones, or
    /// those of a member behind another NAT: a router or an unrelated machine answers there.
    pub(super) fn is_refused(&self, node: NodeId, error: &DialError) -> bool {
        let (Some(peer), Some(state)) = (self.directory.get(&node), self.states.get(&node)) else { return false };
        let is_own_host =
            state.path != Some(Path::Relayed) && state.is_at_own_address.unwrap_or(peer.observed.is_empty());
        let is_refused = |address: &SocketAddrV4| dial_error::is_refused_at(error, (*address).into());
        is_own_host && !peer.addresses.is_empty() && peer.addresses.iter().all(is_refused)
    }
}

impl DialState {
    fn retry_now(&mut self) {
        self.last_lookup = None;
        [&mut self.direct, &mut self.relayed, &mut self.punch].into_iter().for_each(Retry::reset);
    }

    /// Records the path in use, and returns how long it has lasted.
    fn observe(&mut self, now: Instant, path: Option<Path>) -> Duration {
        if path != self.path {
            (self.path, self.since) = (path, None);
        }
        let lasted = now.duration_since(*self.since.get_or_insert(now));
        self.was_direct |= path == Some(Path::Direct);
        self.was_relayed |= path == Some(Path::Relayed);
        // A path that connects and then stalls keeps its backoff, or it would keep displacing the relayed one.
        if path == Some(Path::Direct) && lasted >= limits::MAX_BACKOFF {
            self.direct.reset();
            self.punch.reset();
        }
        if path.is_some() {
            self.relayed.reset();
            self.new_relays.clear();
            self.next_relay = 0;
        }
        lasted
    }

    fn lookup(&mut self, now: Instant, peer: &Peer) -> Option<Attempt> {
        let interval = if self.path.is_some() { limits::MAX_BACKOFF } else { limits::LOOKUP_INTERVAL };
        let is_recent = self.last_lookup.is_some_and(|last| now.duration_since(last) < interval);
        if peer.advertised.is_empty() || self.is_resolving || is_recent {
            return None;
        }
        (self.last_lookup, self.is_resolving) = (Some(now), true);
        Some(Attempt::Resolve(peer.advertised.clone()))
    }

    fn dial(&mut self, now: Instant, peer: &Peer, is_slow: bool, is_overloaded: bool) -> Option<Attempt> {
        let is_behind_nat = self.is_at_own_address == Some(false) && !peer.observed.is_empty();
        let is_closed = is_behind_nat && !peer.is_forwarded() && peer.mapped.is_none();
        let interval = match self.path {
            Some(_) if is_closed => self.direct.upgrade_backoff(limits::REDIAL_INTERVAL, is_slow),
            Some(_) => self.direct.backoff(limits::REDIAL_INTERVAL),
            None if is_closed && is_slow => limits::MAX_BACKOFF,
            None if is_overloaded && self.has_failed_handshake => limits::HANDSHAKE_TIMEOUT,
            None => limits::REDIAL_INTERVAL,
        };
        if !self.direct.is_due(now, if self.wrong.is_empty() { interval } else { Duration::ZERO }) {
            return None;
        }
        // The first lookup is usually quick, and a dial without its result would block the next for seconds.
        let is_awaited = |started| now.duration_since(started) < limits::DIRECT_HEAD_START / 2;
        if self.is_resolving && self.resolved.is_empty() && self.last_lookup.is_some_and(is_awaited) {
            return None;
        }
        let (mut addresses, v4) = (Vec::new(), |address: &SocketAddrV4| SocketAddr::from(*address));
        let outside = self.resolved.iter().chain(&peer.mapped).chain(&peer.observed).copied();
        for address in self.discovered.iter().map(v4).chain(peer.addresses.iter().map(v4)).chain(outside) {
            if addresses.len() < limits::MAX_ADDRESSES && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.retain(|address| !self.wrong.contains(address));
        if addresses.is_empty() {
            self.wrong.clear();
            return None;
        }
        self.direct.last = Some(now);
        self.direct.attempts += u32::from(self.path.is_some());
        Some(Attempt::Direct(addresses))
    }

    /// Returns the time for which the member is dialed only directly.
    fn head_start(&self, peer: &Peer, is_overloaded: bool) -> Duration {
        if self.was_relayed && !self.was_direct || self.is_at_own_address == Some(false) {
            Duration::ZERO
        } else if is_overloaded {
            limits::HANDSHAKE_TIMEOUT
        } else if !self.is_seeded && !peer.addresses.is_empty() || !peer.advertised.is_empty() || self.was_direct {
            limits::DIRECT_HEAD_START
        } else {
            limits::NEW_MEMBER_HEAD_START
        }
    }

    fn relay(&mut self, now: Instant, relays: &[NodeId]) -> Option<Attempt> {
        let is_due = self.relayed.is_due(now, self.relayed.backoff(limits::RELAY_RETRY_INTERVAL));
        if self.path.is_some() || relays.is_empty() || self.relayed.dialling.is_some() {
            return None;
        }
        if !is_due {
            return Some(Attempt::Relayed(vec![self.new_relays.pop_front().filter(|relay| relays.contains(relay))?]));
        }
        let count = relays.len().min(limits::MAX_RELAYS_PER_DIAL);
        let mut chosen: Vec<_> =
            self.by_preference(relays).iter().cycle().skip(self.next_relay).take(count).copied().collect();
        if let Some(index) = chosen.iter().position(|relay| Some(*relay) == self.last_relay) {
            chosen[index..].rotate_left(1);
        }
        self.next_relay = (self.next_relay + if count < relays.len() { count } else { 1 }) % relays.len();
        (self.relayed.last, self.relayed.attempts) = (Some(now), self.relayed.attempts + 1);
        Some(Attempt::Relayed(chosen))
    }

    /// Orders the relays. A broken link to a neighbour is best bridged on the LAN.
    fn by_preference(&self, relays: &[NodeId]) -> Vec<NodeId> {
        if self.is_at_own_address == Some(true) { relays.iter().rev().copied().collect() } else { relays.to_vec() }
    }

    fn retry(&mut self, path: Path) -> &mut Retry {
        match path {
            Path::Direct => &mut self.direct,
            Path::Relayed => &mut self.relayed,
        }
    }
}

impl Retry {
    fn is_due(&self, now: Instant, interval: Duration) -> bool {
        self.dialling.is_none() && self.last.is_none_or(|last| now.duration_since(last) >= interval)
    }

    fn backoff(&self, first: Duration) -> Duration {
        first.saturating_mul(2_u32.saturating_pow(self.attempts.saturating_sub(1))).min(limits::MAX_BACKOFF)
    }

    /// Returns the interval for a path that is unlikely to work.
    fn upgrade_backoff(&self, first: Duration, is_slow: bool) -> Duration {
        let (factor, longest) =
            if is_slow { (100_u32, limits::SLOW_UPGRADE_BACKOFF) } else { (3, limits::MAX_UPGRADE_BACKOFF) };
        first.saturating_mul(factor.saturating_pow(self.attempts.saturating_sub(1))).min(longest)
    }

    fn reset(&mut self) {
        (self.last, self.attempts) = (None, 0);
    }
}
