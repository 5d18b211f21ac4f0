//! SWIM with Lifeguard's local health awareness, for large clusters.
//!
//! Each node probes a few members per second, falls back to indirect probes, and gossips its suspicions to all members.
//! The parent module describes the protocol and what is taken from each paper.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::congestion::Congestion;
use super::message::{MAX_RUMOURS, Message, Rumour};
use super::suspicion::MemberRecord;
use super::{Config, Output, State};

/// Interval between probes (SWIM's protocol period).
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Limits that interval under congestion.
const MAX_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of probes sent at once after a pause of the event loop.
const MAX_PROBE_BURST: u32 = 4;
/// Timeout of a direct probe. The indirect probes then have [`INDIRECT_TIMEOUT`]. Both are scaled by the local health
/// multiplier.
pub(super) const ACK_TIMEOUT: Duration = Duration::from_millis(300);
const INDIRECT_TIMEOUT: Duration = Duration::from_millis(600);
/// Number of helpers for an indirect probe.
const HELPERS: usize = 3;
/// Number of members to which a new rumor is forwarded at once. Others get it piggybacked on probes and acks.
const FANOUT: usize = 4;
/// Average number of trusted members from which a worker should receive each rumor. It does not trust other workers.
const SOURCES_PER_WORKER: usize = 3;
/// Time for which a change is piggybacked on probes and acks.
const PIGGYBACK_TTL: Duration = Duration::from_secs(10);
/// Maximum local health score.
const MAX_HEALTH_SCORE: u32 = 4;

/// The SWIM state machine of one node.
#[derive(Debug)]
pub(super) struct Swim {
    me: NodeId,
    random: StdRng,
    /// This node's incarnation number, and the time of its last refutation.
    incarnation: u64,
    refuted: Option<Mono>,
    /// Lifeguard's local health score. 0 is healthy, and a higher score lengthens this node's probe timeouts.
    health_score: u32,
    local_health: bool,
    congestion: Congestion,
    records: BTreeMap<NodeId, MemberRecord>,
    /// Whether no record has a timeout or a rumor, so that ticks and probes need not visit them.
    is_quiet: bool,
    workers: BTreeSet<NodeId>,
    /// Members to probe out of turn, oldest first, because an untrusted rumor contradicts their record.
    priority_probes: VecDeque<NodeId>,
    /// The members still to probe in this round, the next one last.
    order: Vec<NodeId>,
    next: Mono,
    probes: Vec<PendingProbe>,
}

/// A probe in flight.
#[derive(Debug)]
struct PendingProbe {
    peer: NodeId,
    number: u64,
    sent: Mono,
    /// The helpers that have not replied, and the time at which they were asked.
    helpers: BTreeSet<NodeId>,
    indirect_sent: Option<Mono>,
}

impl Swim {
    /// Creates the state machine without any peers.
    pub fn new(me: NodeId, seed: u64, local_health: bool) -> Self {
        Self {
            me,
            random: StdRng::seed_from_u64(seed),
            incarnation: 0,
            refuted: None,
            health_score: 0,
            local_health,
            congestion: Congestion::default(),
            records: BTreeMap::new(),
            is_quiet: false,
            workers: BTreeSet::new(),
            priority_probes: VecDeque::new(),
            order: Vec::new(),
            next: Mono::default(),
            probes: Vec::new(),
        }
    }

    /// Sets the other members. The given records are used only for new ones.
    pub fn set_members(&mut self, members: BTreeMap<NodeId, MemberRecord>) {
        self.records.retain(|id, _| members.contains_key(id));
        for (id, record) in members {
            self.records.entry(id).or_insert(record);
        }
        self.probes.retain(|probe| self.records.contains_key(&probe.peer));
        self.priority_probes.retain(|peer| self.records.contains_key(peer));
        self.congestion.retain(|peer| self.records.contains_key(peer));
        self.order.clear();
        self.is_quiet = false;
    }

    /// Sets which members are workers.
    pub fn set_workers(&mut self, workers: BTreeSet<NodeId>) {
        self.workers = workers;
    }

    /// Returns whether `member` is a worker.
    pub fn is_worker(&self, member: &NodeId) -> bool {
        self.workers.contains(member)
    }

    /// Lists the other members.
    pub fn members(&self) -> impl Iterator<Item = &NodeId> {
        self.records.keys()
    }

    /// Returns the state of `peer`, if it is a member.
    pub fn state(&self, peer: &NodeId) -> Option<State> {
        self.records.get(peer).map(|record| record.state)
    }

    /// Sends the due direct and indirect probes, and applies the suspicion timeouts. `number` allocates probe numbers.
    pub fn tick(&mut self, now: Mono, config: &Config, mut number: impl FnMut() -> u64) -> Vec<Output> {
        let mut out = Vec::new();
        let slack = self.congestion.slack(now);
        self.expire_probes(now, slack, &mut out);
        self.next = self.next.max(now - PROBE_INTERVAL * (MAX_PROBE_BURST - 1));
        while self.next <= now {
            self.next = self.next + (PROBE_INTERVAL + slack / 4).min(MAX_PROBE_INTERVAL);
            let Some(peer) = self.next_peer() else { break };
            self.probe(now, peer, number(), &mut out);
        }
        for _ in 0..MAX_PROBE_BURST {
            let Some(peer) = self.priority_probes.pop_front() else { break };
            // An older probe may have been lost, and takes seconds to time out while the local health is poor.
            if !self
                .probes
                .iter()
                .any(|probe| probe.peer == peer && now.since(probe.sent) < ACK_TIMEOUT + INDIRECT_TIMEOUT)
            {
                self.probe(now, peer, number(), &mut out);
            }
        }
        if self.is_quiet {
            debug_assert!(self.has_no_news(now));
            return out;
        }
        for (id, record) in &mut self.records {
            out.extend(record.update_state(now, slack, config).map(|state| Output::Changed { peer: *id, state }));
        }
        self.is_quiet = self.has_no_news(now);
        out
    }

    fn has_no_news(&self, now: Mono) -> bool {
        self.records
            .values()
            .all(|record| record.state == State::Alive && record.gossip_time(now, PIGGYBACK_TTL).is_none())
    }

    fn probe(&mut self, now: Mono, peer: NodeId, number: u64, out: &mut Vec<Output>) {
        self.probes.push(PendingProbe { peer, number, sent: now, helpers: BTreeSet::new(), indirect_sent: None });
        out.push(Output::Send { to: peer, message: Message::Probe(number) });
        out.extend(self.piggyback_for(now, peer));
    }

    /// Returns the next member to probe: round-robin in a new random order each round, skipping those with a probe in
    /// flight.
    fn next_peer(&mut self) -> Option<NodeId> {
        for _ in 0..=self.records.len() {
            if self.order.is_empty() {
                self.order = self.records.keys().copied().collect();
                self.order.shuffle(&mut self.random);
            }
            let peer = self.order.pop()?;
            if !self.probes.iter().any(|probe| probe.peer == peer) {
                return Some(peer);
            }
        }
        None
    }

    fn expire_probes(&mut self, now: Mono, slack: Duration, out: &mut Vec<Output>) {
        let multiplier = 1 + self.health_score;
        let (mut failed, mut helpers_were_silent) = (Vec::new(), false);
        for mut probe in std::mem::take(&mut self.probes) {
            match probe.indirect_sent {
                None if now.since(probe.sent) >= ACK_TIMEOUT * multiplier + slack => {
                    probe.helpers = self.helpers_for(now, probe.peer);
                    probe.indirect_sent = Some(now);
                    let message = Message::IndirectProbe { number: probe.number, about: probe.peer };
                    out.extend(probe.helpers.iter().map(|to| Output::Send { to: *to, message: message.clone() }));
                }
                Some(sent_at) if now.since(sent_at) >= INDIRECT_TIMEOUT * multiplier => {
                    // If the helpers are silent too, this node may be the one at fault.
                    helpers_were_silent |= !probe.helpers.is_empty();
                    let is_new = self.records.get(&probe.peer).is_some_and(|record| record.is_new(sent_at));
                    failed.extend((!is_new).then_some(probe.peer));
                    continue;
                }
                _ => {}
            }
            self.probes.push(probe);
        }
        if helpers_were_silent {
            self.degrade_health();
        }
        for peer in failed {
            self.accuse(now, peer, out);
        }
    }

    /// Samples the helpers for an indirect probe of `peer`. A new link neither needs one nor can be relied on for one.
    fn helpers_for(&mut self, now: Mono, peer: NodeId) -> BTreeSet<NodeId> {
        let mut except: Vec<_> = self.records.iter().filter(|(_, it)| it.is_new(now)).map(|(id, _)| *id).collect();
        if except.contains(&peer) {
            return BTreeSet::new();
        }
        except.push(peer);
        self.sample_unsuspected(&except, HELPERS).into_iter().collect()
    }

    /// Samples `count` unsuspected members.
    fn sample_unsuspected(&mut self, except: &[NodeId], count: usize) -> Vec<NodeId> {
        let unsuspected = self.records.iter().filter(|(id, s)| s.is_unsuspected() && !except.contains(id));
        unsuspected.map(|(id, _)| *id).sample(&mut self.random, count)
    }

    /// Samples the members to which a rumor is sent at once.
    fn gossip_targets(&mut self, except: &[NodeId]) -> Vec<NodeId> {
        if self.workers.is_empty() {
            return self.sample_unsuspected(except, FANOUT);
        }
        let unsuspected =
            self.records.iter().filter(|(id, s)| s.is_unsuspected() && !except.contains(id)).map(|(id, _)| *id);
        let (workers, trusted): (Vec<_>, Vec<_>) = unsuspected.partition(|id| self.workers.contains(id));
        let share = (SOURCES_PER_WORKER * workers.len()).div_ceil(trusted.len() + 1);
        let count = if self.workers.contains(&self.me) { FANOUT } else { share.max(FANOUT) };
        let mut to = trusted.into_iter().sample(&mut self.random, FANOUT);
        to.extend(workers.into_iter().sample(&mut self.random, count));
        to
    }

    fn accuse(&mut self, now: Mono, peer: NodeId, out: &mut Vec<Output>) {
        let me = self.me;
        self.is_quiet = false;
        if self.records.get_mut(&peer).is_some_and(|record| record.accuse(now, me)) {
            self.gossip(peer, &[], out);
        }
    }

    /// Handles an ack. Returns whether it matches a probe from this node.
    pub fn on_ack(&mut self, now: Mono, from: NodeId, number: u64) -> bool {
        let round_trip = now.0.saturating_sub(Duration::from_micros(number));
        // A worker could answer late on purpose.
        if self.local_health && self.records.contains_key(&from) && !self.is_worker(&from) {
            self.congestion.record(now, from, round_trip);
        }
        let answered = self.probes.iter().any(|probe| probe.number == number && probe.peer == from);
        if answered {
            // Earlier probes to this member that were lost no longer matter.
            self.probes.retain(|probe| probe.peer != from || probe.number > number);
            self.health_score = self.health_score.saturating_sub(1);
            let was_away = self.state(&from).is_some_and(|state| state != State::Alive);
            self.records.entry(from).and_modify(MemberRecord::clear_suspicion);
            if round_trip < ACK_TIMEOUT && self.congestion.slack(now).is_zero() {
                self.records.entry(from).and_modify(MemberRecord::establish);
            }
            if was_away && !self.workers.is_empty() && self.priority_probes.is_empty() {
                // A partition may have healed, and no refutation will clear suspicions that only workers raised.
                self.priority_probes
                    .extend(self.records.iter().filter(|(_, s)| !s.is_unsuspected()).map(|(id, _)| *id));
            }
        }
        answered
    }

    /// Records that a member's host refused a connection. That alone does not make an unsuspected member unreachable:
    /// it may have moved to another address. Returns the state change, if any.
    pub fn refused(&mut self, now: Mono, peer: NodeId, config: &Config) -> Option<Output> {
        let record = self.records.get_mut(&peer)?;
        record.refused(now);
        record.update_state(now, self.congestion.slack(now), config).map(|state| Output::Changed { peer, state })
    }

    /// Handles a helper's result of an indirect probe.
    pub fn on_indirect_ack(&mut self, now: Mono, from: NodeId, number: u64, answers: bool, out: &mut Vec<Output>) {
        let Some(at) = self.probes.iter().position(|probe| probe.number == number) else { return };
        if !self.probes[at].helpers.remove(&from) {
            return;
        }
        let all_replied = self.probes[at].helpers.is_empty();
        if answers {
            self.probes.swap_remove(at);
        } else if all_replied {
            let probe = self.probes.swap_remove(at);
            self.accuse(now, probe.peer, out);
        }
    }

    /// Handles a member's rumors about others and about this node. Replies to stale suspicions with the newer record.
    pub fn on_rumours(&mut self, now: Mono, from: NodeId, rumours: Vec<Rumour>, config: &Config) -> Vec<Output> {
        let (mut out, mut stale) = (Vec::new(), Vec::new());
        self.is_quiet = false;
        let slack = self.congestion.slack(now);
        for rumour in rumours {
            let about = rumour.about;
            let (is_accusation, is_from_worker) = (!rumour.accusers.is_empty(), self.workers.contains(&from));
            let is_believed = if is_accusation {
                !is_from_worker && rumour.incarnation < u64::MAX
            } else {
                !is_from_worker || about == from
            };
            if about == self.me {
                if is_believed {
                    self.refute(now, from, &rumour, &mut out);
                } else if is_accusation {
                    // This makes the sender probe, and the ack clears the suspicion.
                    stale.push(self.own_rumour());
                }
                continue;
            }
            let Some(record) = self.records.get_mut(&about) else { continue };
            if record.is_stale(&rumour) {
                stale.push(record.rumour(about));
                continue;
            }
            let was_unsuspected = record.is_unsuspected();
            if is_believed && record.merge(now, &rumour) {
                out.extend(record.update_state(now, slack, config).map(|state| Output::Changed { peer: about, state }));
                // A worker can raise its own incarnation at will, and must not flood the cluster that way.
                let is_redundant = is_from_worker && was_unsuspected;
                if !is_redundant && !self.workers.contains(&self.me) {
                    self.gossip(about, &[from], &mut out);
                }
            } else if (!is_believed || about == from)
                && record.is_questioned_by(&rumour, self.me)
                && !self.priority_probes.contains(&about)
            {
                self.priority_probes.push_back(about);
            }
        }
        if !stale.is_empty() {
            out.push(Output::Send { to: from, message: Message::News(stale) });
        }
        out
    }

    /// Refutes a suspicion of this node by announcing a higher incarnation.
    fn refute(&mut self, now: Mono, from: NodeId, rumour: &Rumour, out: &mut Vec<Output>) {
        let accused = !rumour.accusers.is_empty();
        if rumour.incarnation >= self.incarnation && accused {
            self.incarnation = rumour.incarnation.saturating_add(1);
            self.refuted = Some(now);
            self.degrade_health();
            let to = self.gossip_targets(&[from]);
            out.extend(to.into_iter().map(|to| self.send_rumours(to, vec![self.own_rumour()])));
        } else if rumour.incarnation > self.incarnation {
            // An incarnation from an earlier run of this node.
            self.incarnation = rumour.incarnation;
        }
        if accused {
            out.push(self.send_rumours(from, vec![self.own_rumour()]));
        }
    }

    fn degrade_health(&mut self) {
        if self.local_health {
            self.health_score = (self.health_score + 1).min(MAX_HEALTH_SCORE);
        }
    }

    fn own_rumour(&self) -> Rumour {
        Rumour { about: self.me, incarnation: self.incarnation, accusers: Vec::new() }
    }

    fn gossip(&mut self, about: NodeId, except: &[NodeId], out: &mut Vec<Output>) {
        let Some(rumour) = self.records.get(&about).map(|record| record.rumour(about)) else { return };
        let mut to = self.gossip_targets(except);
        // Notify the suspect too, which is best placed to refute (Lifeguard's buddy system).
        if self.local_health && !rumour.accusers.is_empty() {
            to.push(about);
        }
        out.extend(to.into_iter().map(|to| self.send_rumours(to, vec![rumour.clone()])));
    }

    fn send_rumours(&self, to: NodeId, rumours: Vec<Rumour>) -> Output {
        Output::Send { to, message: Message::News(rumours) }
    }

    /// Returns the rumors to piggyback on a probe or an ack, if there are any: those about the recipient first, then
    /// the newest.
    pub fn piggyback_for(&self, now: Mono, to: NodeId) -> Option<Output> {
        let records = (!self.is_quiet).then_some(&self.records).into_iter().flatten();
        let mut updates: Vec<_> =
            records.filter_map(|(id, s)| s.gossip_time(now, PIGGYBACK_TTL).map(|at| (at, *id, s))).collect();
        updates.sort_by_key(|(at, id, _)| (self.local_health && *id != to, std::cmp::Reverse(*at), *id));
        let own = self.refuted.filter(|at| now.since(*at) < PIGGYBACK_TTL).map(|_| self.own_rumour());
        let rest = updates.iter().map(|(_, id, record)| record.rumour(*id));
        let rumours: Vec<Rumour> = own.into_iter().chain(rest).take(MAX_RUMOURS).collect();
        (!rumours.is_empty()).then(|| self.send_rumours(to, rumours))
    }

    /// Handles a `gap` in which this node did not run: moves all timers forward by `missed`, and worsens its health.
    pub fn on_stall(&mut self, now: Mono, gap: Duration, missed: Duration) {
        self.congestion.record_stall(now, gap);
        self.degrade_health();
        for probe in &mut self.probes {
            probe.sent = probe.sent + missed;
            probe.indirect_sent = probe.indirect_sent.map(|sent_at| sent_at + missed);
        }
        self.records.values_mut().for_each(|record| record.shift(missed));
    }
}
