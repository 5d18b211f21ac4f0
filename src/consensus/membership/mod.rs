//! Failure detection: SWIM with the Lifeguard extensions, and direct probing in small clusters and between sites.
//!
//! In SWIM (Das, Gupta, Motivala), each node periodically *probes* one member and expects an ack. If none comes, it
//! asks a few helpers to probe the member for it (an *indirect probe*), which tells a dead member from a bad link. If
//! that fails too, the node *suspects* the member and gossips the suspicion. A live member that hears of it *refutes*
//! it by incrementing its *incarnation number*, which only it may do; news about a higher incarnation overrides all
//! older news. An unrefuted suspicion times out and the member is declared failed. The load on each node is thus
//! independent of the cluster size. Lifeguard (Dadgar, Phillips, Currey) cuts the false positives caused by a slow
//! observer: a node that sees signs of its own bad health lengthens its timeouts, and a suspicion expires sooner the
//! more nodes confirm it.
//!
//! Skein has two stages of failure. An *unreachable* member is taken out of routing, but no pod moves. The pods of a
//! *lost* member are replaced.
//!
//! ```text
//!          silent for 2 s                5 s more
//! alive ------------------> unreachable ----------> lost
//!   ^------ an ack -------------'----------------------'
//! ```
//!
//! # Small clusters
//! With up to [`Config::direct`] peers, each node probes all of them. Only an ack to a node's own probe counts, so a
//! one-way link counts as cut for both ends. Silence is measured from the first unanswered probe, so a cut is detected
//! after 2.0 to 2.5 s regardless of when the last ack came. A silent member is probed indirectly: while any two helpers
//! reach it, it is unreachable from here but not lost, so one bad link moves no pod. If the link fails repeatedly, the
//! member stays unreachable until the link has been stable for a while.
//!
//! # Rings and sites
//! Once all members support it, a node probes only a few members at the full rate, and the others rarely or when it is
//! alerted (see `ring`). A cluster of any size works this way if it has several sites. The timers of a link that is no
//! LAN are extended by multiples of its retransmission timeout (RTO), because over TCP a lost packet shows as a stall.
//!
//! # Large clusters
//! A node probes ten members a second, in a new random order each round. After 0.3 s without an ack it asks three
//! helpers, and if they fail too it suspects the member; the code calls it the member's *accuser*. Each node that
//! learns of the suspicion forwards it to four others at once, and piggybacks it on probes and acks. Unless it is
//! refuted, the member becomes unreachable after a timeout that shrinks with the number of accusers. Each node thus
//! applies its own clock to the findings of all, and a member behind one bad link is not even suspected while helpers
//! reach it.
//!
//! # Joins
//! A member is admitted before it starts, and then needs a handshake with every other. So in a large cluster each of its
//! links is *new* until a probe on it is acked in time and without congestion, for 30 s at most. Neither end accuses the
//! other over a new link, and both allow 5 s more for the refutation of a rumor. A restart makes no link new.
//!
//! # Refused connections
//! A host that refuses connections is up while its agent is not: the kernel reports that nothing listens on the mesh
//! port. Its pods keep running. Such a member is unreachable as soon as it also misses a probe, but lost only after 30
//! s without an ack, so an agent that restarts by then moves no pod. This applies while refusals keep coming, once a
//! second; a host that falls silent is lost like any other. As with probes, each node acts on its own observations, and
//! a single node decides which pods are replaced.
//!
//! # Workers
//! Workers are not trusted. A worker's rumor only makes the receiver probe the member that it is about, unless it says
//! that the worker itself is alive. So workers send their suspicions to trusted members, and those send theirs to many
//! workers. A suspicion at the highest incarnation, which cannot be refuted, counts no more than a worker's. An ack to
//! a node's own probe clears all suspicions of that member on that node. A worker's alerts cause probes between sites
//! only at a limited rate (see `alert_budget`).
//!
//! # Local health
//! A node that was itself stalled (suspended or starved of CPU) does not count the missed time against any member. A
//! node whose helpers are silent too, or that had to refute a suspicion, gives others more time. A lone accuser is
//! believed late, and the suspect is the first to be notified. While most acks in a large cluster are late, a node
//! probes less often and waits longer (see `congestion`).
//!
//! # Modules
//! `peer` tracks a member of a small cluster and `suspicion` one of a large cluster. `swim` is the state machine for
//! large clusters, `relays` runs indirect probes for other nodes, `round_trip` measures links, and `message`
//! defines the wire format.

mod alert_budget;
mod congestion;
mod message;
mod peer;
mod relays;
mod ring;
mod round_trip;
mod suspicion;
mod swim;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use peer::Peer;
use relays::Relays;
use suspicion::MemberRecord;
use swim::Swim;

pub use message::{Malformed, Message, Rumour};

/// A member's state as seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The member responds.
    Alive,
    /// The member has not responded for 2 s, or its host refuses connections.
    Unreachable,
    /// The member has not responded for 7 s, or for 30 s if its host refuses connections.
    Lost,
}

/// An event for the failure detector to handle.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// A message from a member.
    Received {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// Another protocol has shown that the link to a member works in both directions, which saves a probe.
    Confirmed(NodeId),
    /// A member's host refused a connection: the host is up but its agent is not.
    Refused(NodeId),
    /// A connection to a member was opened.
    Connected(NodeId),
    /// The connection to a member was closed.
    Disconnected {
        /// The member.
        peer: NodeId,
        /// Whether its host closed it.
        reset: bool,
    },
    /// Sets the other members. A new one counts as having just responded.
    Members(BTreeSet<NodeId>),
    /// A timer tick, sent about every 100 ms.
    Tick,
}

/// A message to send, or a state change to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Sends a message. It may be lost.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// A member's state has changed.
    Changed {
        /// The member.
        peer: NodeId,
        /// The new state.
        state: State,
    },
}

/// The failure detector's timeouts and options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Interval between probes of each member in a small cluster.
    pub probe_interval: Duration,
    /// Time without an ack until a member is unreachable.
    pub unreachable_after: Duration,
    /// Additional time until it is lost.
    pub lost_after: Duration,
    /// Time without an ack until a member is lost, if its host refuses connections.
    pub refused_grace: Duration,
    /// Maximum number of peers that are all probed directly. Larger clusters use SWIM.
    pub direct: usize,
    /// Whether Lifeguard's local health awareness is on. Turned off only to measure its benefit.
    pub local_health: bool,
}

impl Default for Config {
    fn default() -> Self {
        let (probe_interval, unreachable_after, lost_after) =
            (Duration::from_millis(400), Duration::from_secs(2), Duration::from_secs(5));
        Self {
            probe_interval,
            unreachable_after,
            lost_after,
            refused_grace: Duration::from_secs(30),
            direct: 16,
            local_health: true,
        }
    }
}

/// A longer gap between inputs means that this node itself was stalled. Large clusters use [`SWIM_STALL_THRESHOLD`],
/// because their probes time out sooner.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
const SWIM_STALL_THRESHOLD: Duration = Duration::from_millis(300);
/// Time for which a refused connection counts. A member is dialed every second, and a dial may take two.
const REFUSAL_TTL: Duration = Duration::from_secs(3);
/// Number of helpers for an indirect probe.
const HELPERS: usize = 3;

/// The failure detector of one node.
#[derive(Debug)]
pub struct Membership {
    config: Config,
    random: StdRng,
    me: NodeId,
    /// The peers of a small cluster.
    peers: BTreeMap<NodeId, Peer>,
    /// The peers of a large cluster.
    swim: Swim,
    relays: Relays,
    /// Whether this is the first run of a node that has joined.
    has_just_joined: bool,
    uses_rings: bool,
    /// The known sites of the members, including this node's.
    sites: BTreeMap<NodeId, String>,
    has_several_sites: bool,
    /// The earliest time of the next alert.
    next_alert: Mono,
    /// The factor by which the caller's clock runs slower than real time.
    slowdown: u32,
    /// Sequence number of the last probe. Numbers are not reused, even across restarts, while the machine stays up.
    last_probe_number: u64,
    /// The time of the last input.
    last: Option<Mono>,
}

impl Membership {
    /// Creates the failure detector of node `me`, without any peers. `seed` seeds its randomness.
    pub fn new(me: NodeId, config: Config, seed: u64) -> Self {
        let seed = seed ^ me.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        Self {
            config,
            random: StdRng::seed_from_u64(seed),
            me,
            peers: BTreeMap::new(),
            swim: Swim::new(me, seed.rotate_left(1), config.local_health),
            relays: Relays::default(),
            has_just_joined: false,
            uses_rings: false,
            sites: BTreeMap::new(),
            has_several_sites: false,
            next_alert: Mono::default(),
            slowdown: 1,
            last_probe_number: 0,
            last: None,
        }
    }

    /// Handles one input and returns the outputs, in order.
    pub fn handle(&mut self, now: Mono, input: Input) -> Vec<Output> {
        self.discount_stall(now);
        match input {
            Input::Received { from, message } => self.received(now, from, message),
            Input::Confirmed(peer) => {
                self.peers.entry(peer).and_modify(|peer| peer.postpone_probe(now, self.config.probe_interval));
                Vec::new()
            }
            Input::Refused(peer) => self.refused(now, peer),
            Input::Connected(peer) => self.on_connected(now, peer),
            Input::Disconnected { peer, reset } => self.on_disconnected(now, peer, reset),
            Input::Members(members) => self.set_members(now, &members),
            Input::Tick => self.tick(now),
        }
    }

    /// Sets which members are workers, possibly including this node. Their rumors are verified by probing.
    pub fn set_workers(&mut self, workers: BTreeSet<NodeId>) {
        self.swim.set_workers(workers);
    }

    /// Declares that this node has just joined, so that its links to the first [`Input::Members`] are new too.
    pub fn mark_joined(&mut self) {
        self.has_just_joined = true;
    }

    /// Sets the factor by which the clock that is passed in runs slower than real time.
    pub fn set_slowdown(&mut self, slowdown: u32) {
        self.slowdown = slowdown;
    }

    /// Lists the members whose link is no LAN, with its retransmission timeout in real time, and whether they are at
    /// another site.
    pub fn slow_links(&self) -> impl Iterator<Item = (NodeId, Duration, bool)> {
        let slow = self.peers.iter().filter(|(_, peer)| !peer.rto.is_zero());
        slow.map(|(id, peer)| (*id, peer.rto * self.slowdown, peer.is_remote))
    }

    /// Returns whether the cluster is large enough for SWIM.
    pub fn uses_swim(&self) -> bool {
        self.swim.members().next().is_some()
    }

    /// Returns a member's state. An unknown node is lost.
    pub fn state(&self, peer: &NodeId) -> State {
        let direct = self.peers.get(peer).map(|peer| peer.state);
        direct.or_else(|| self.swim.state(peer)).unwrap_or(State::Lost)
    }

    /// Shifts all deadlines if this node was stalled, so that the stall makes no member lost.
    fn discount_stall(&mut self, now: Mono) {
        let gap = self.last.map_or(Duration::ZERO, |last| now.since(last));
        self.last = Some(now);
        if !self.config.local_health {
            return;
        }
        // Part of each gap still counts, or a node that is always this slow would never detect a failure.
        let missed = gap.saturating_sub(self.config.probe_interval);
        if gap > STALL_THRESHOLD {
            self.peers.values_mut().for_each(|peer| peer.shift(missed));
            self.relays.shift(missed);
        }
        if gap > SWIM_STALL_THRESHOLD {
            self.swim.on_stall(now, gap, missed);
        }
    }

    fn received(&mut self, now: Mono, from: NodeId, message: Message) -> Vec<Output> {
        match message {
            Message::Probe(number) => {
                let answer = Output::Send { to: from, message: Message::Ack(number) };
                std::iter::once(answer).chain(self.swim.piggyback_for(now, from)).collect()
            }
            Message::Ack(number) => self.on_ack(now, from, number),
            Message::IndirectProbe { number, about } if self.is_member(&from) && self.is_member(&about) => {
                let probe = next_number(&mut self.last_probe_number, now);
                let rto = self.peers.get(&about).map_or(Duration::ZERO, |peer| peer.rto);
                self.relays.start(now + rto * 3, from, number, about, probe).into_iter().collect()
            }
            Message::IndirectProbe { .. } => Vec::new(),
            Message::IndirectAck { number, answers } => self.on_indirect_ack(now, from, number, answers),
            Message::News(rumours) => self.swim.on_rumours(now, from, rumours, &self.config),
            Message::Alert { about } => {
                self.on_alert(now, from, about);
                Vec::new()
            }
            Message::Stopped { about } => {
                if let Some(peer) = self.peers.get_mut(&about).filter(|_| !self.swim.is_worker(&from)) {
                    peer.stopped(now);
                }
                Vec::new()
            }
        }
    }

    /// Measures a new connection, which may take another path than the last.
    fn on_connected(&mut self, now: Mono, to: NodeId) -> Vec<Output> {
        let Some(peer) = self.peers.get_mut(&to) else { return Vec::new() };
        let number = next_number(&mut self.last_probe_number, now);
        peer.request_probes(round_trip::SAMPLES);
        peer.probed(now, number);
        vec![Output::Send { to, message: Message::Probe(number) }]
    }

    /// Updates the links' retransmission timeouts. An unknown link is taken to be as slow as the slowest to a
    /// trusted member, since a worker could answer late on purpose.
    fn update_timers(&mut self) {
        let trusted = self.peers.iter().filter(|(id, _)| !self.swim.is_worker(id));
        let slowest = trusted.filter_map(|(_, peer)| peer.round_trip.rto(peer.is_remote)).max();
        // A longer timeout must not bring back a member that has timed out.
        for peer in self.peers.values_mut().filter(|peer| peer.state == State::Alive) {
            peer.rto = peer.round_trip.rto(peer.is_remote).or(slowest).unwrap_or_default() / self.slowdown;
        }
    }

    fn is_member(&self, id: &NodeId) -> bool {
        self.peers.contains_key(id) || self.swim.state(id).is_some()
    }

    fn on_ack(&mut self, now: Mono, from: NodeId, number: u64) -> Vec<Output> {
        if let Some(reply) = self.relays.on_ack(from, number) {
            return vec![reply];
        }
        let Some(peer) = self.peers.get_mut(&from) else {
            self.swim.on_ack(now, from, number);
            return Vec::new();
        };
        peer.on_ack(now, number, self.slowdown);
        update_state(from, peer, now, &self.config).into_iter().collect()
    }

    fn refused(&mut self, now: Mono, id: NodeId) -> Vec<Output> {
        let Some(peer) = self.peers.get_mut(&id) else {
            return self.swim.refused(now, id, &self.config).into_iter().collect();
        };
        peer.refused(now);
        update_state(id, peer, now, &self.config).into_iter().collect()
    }

    fn on_indirect_ack(&mut self, now: Mono, from: NodeId, number: u64, answers: bool) -> Vec<Output> {
        let mut out = Vec::new();
        match self.peers.iter_mut().find(|(_, peer)| peer.awaits_indirect_ack(number)) {
            Some((id, peer)) if answers => {
                peer.vouched(from, now);
                out.extend(update_state(*id, peer, now, &self.config));
            }
            Some(_) => {}
            None => self.swim.on_indirect_ack(now, from, number, answers, &mut out),
        }
        out
    }

    fn set_members(&mut self, now: Mono, members: &BTreeSet<NodeId>) -> Vec<Output> {
        // SWIM has the timers of a LAN, and its random probes would cross the uplinks all the time.
        if members.len() > self.config.direct && !self.has_several_sites() {
            self.use_swim(now, members);
        } else {
            self.use_direct_probing(now, members);
        }
        Vec::new()
    }

    fn use_direct_probing(&mut self, now: Mono, members: &BTreeSet<NodeId>) {
        self.peers.retain(|id, _| members.contains(id));
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        for (index, id) in (1..).zip(members) {
            // Spread the first probes, and thus all later ones, over one period.
            let wait = self.config.probe_interval * index / count;
            let state = self.swim.state(id).unwrap_or(State::Alive);
            self.peers.entry(*id).or_insert_with(|| Peer::new(now + wait).with_state(state, now, &self.config));
        }
        self.swim.set_members(BTreeMap::new());
    }

    /// Switches to SWIM, carrying over the state known from direct probing.
    fn use_swim(&mut self, now: Mono, members: &BTreeSet<NodeId>) {
        let is_restart = self.peers.is_empty() && !self.uses_swim() && !self.has_just_joined;
        let peers = std::mem::take(&mut self.peers);
        let record_of = |id: &NodeId| match peers.get(id).map(|peer| (peer, peer.silent_since())) {
            Some((peer, Some(since))) if peer.state != State::Alive => {
                MemberRecord::silent(self.me, peer.state, since, peer.refusal(), &self.config)
            }
            known if is_restart || known.is_some_and(|(peer, _)| peer.has_acked()) => MemberRecord::alive(),
            _ => MemberRecord::joined(now),
        };
        self.swim.set_members(members.iter().map(|id| (*id, record_of(id))).collect());
    }

    fn tick(&mut self, now: Mono) -> Vec<Output> {
        let mut outputs = self.relays.tick(now);
        if self.uses_rings && !self.peers.is_empty() {
            self.assign_watches();
            self.release_alerts(now);
            self.send_alerts(now, &mut outputs);
        }
        self.update_timers();
        for (id, peer) in &mut self.peers {
            if peer.is_due(now, self.config.probe_interval) {
                let number = next_number(&mut self.last_probe_number, now);
                peer.probed(now, number);
                outputs.push(Output::Send { to: *id, message: Message::Probe(number) });
            }
            outputs.extend(update_state(*id, peer, now, &self.config));
        }
        self.probe_indirectly(now, &mut outputs);
        if self.peers.is_empty() {
            outputs.extend(self.swim.tick(now, &self.config, || next_number(&mut self.last_probe_number, now)));
        }
        outputs
    }

    /// Probes silent members indirectly: they may be alive behind a broken link.
    fn probe_indirectly(&mut self, now: Mono, outputs: &mut Vec<Output>) {
        if self.peers.values().all(|peer| peer.silence(now).is_zero()) {
            return;
        }
        let has_several_sites = self.has_several_sites();
        let alive: Vec<NodeId> =
            self.peers.iter().filter(|(_, peer)| peer.state == State::Alive).map(|(id, _)| *id).collect();
        for (id, peer) in &mut self.peers {
            if !peer.needs_indirect_probe(now, has_several_sites) {
                continue;
            }
            let number = next_number(&mut self.last_probe_number, now);
            peer.probed_indirectly(now, number);
            let helpers = alive.iter().filter(|helper| *helper != id).sample(&mut self.random, HELPERS);
            let message = Message::IndirectProbe { number, about: *id };
            outputs.extend(helpers.into_iter().map(|to| Output::Send { to: *to, message: message.clone() }));
        }
    }
}

/// Returns increasing probe numbers. They also increase across restarts while the machine stays up. A number is
/// the time in microseconds, which gives SWIM the round trip even of a probe that has timed out.
fn next_number(last: &mut u64, now: Mono) -> u64 {
    *last = u64::try_from(now.0.as_micros()).unwrap_or(0).max(*last + 1);
    *last
}

/// Recomputes the state of a directly probed peer, and returns the change if there is one.
fn update_state(id: NodeId, peer: &mut Peer, now: Mono, config: &Config) -> Option<Output> {
    let silence = peer.silence(now).saturating_sub(peer.slack());
    let refuses = peer.refusal().is_some_and(|at| now.since(at) < REFUSAL_TTL + peer.slack());
    // A refused connection does not bring back a member that is already lost.
    let lost_timeout = if (refuses || peer.is_stopped()) && peer.state != State::Lost {
        config.refused_grace
    } else {
        config.unreachable_after + config.lost_after
    };
    let is_degraded = peer.is_degraded(now, silence >= config.unreachable_after);
    let state = if silence >= lost_timeout && !peer.is_vouched_for(now) {
        State::Lost
    } else if silence >= config.unreachable_after || is_degraded || refuses && silence >= config.probe_interval {
        State::Unreachable
    } else {
        State::Alive
    };
    let before = std::mem::replace(&mut peer.state, state);
    (before != state).then_some(Output::Changed { peer: id, state })
}
