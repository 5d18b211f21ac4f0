//! This node among the others: who the members are and how they are, what is said to them and heard from them, who leads,
//! and what is decided by a majority of voters.
//!
//! ```text
//! probes -> peers ──somebody is silent, lost, back──> partings, returns, caretaking, the election
//! frames -> telling -> gossip -> arrivals -> store            records of members, a slice a turn
//! strangers -> joining ─┐
//! Leases -> leases ─────┼─proposals─> leading (the election) -> registers in effect -> members, levels, horizon
//! levels, horizon ──────┘
//! ```

mod arrivals;
pub(super) mod budget;
mod caretaking;
mod clock;
mod conduct;
mod former_names;
mod horizon;
mod joining;
mod leading;
pub mod leases;
mod levels;
mod pace;
mod partings;
pub mod partition;
mod peers;
mod recovering;
mod removals;
mod returns;
mod shadow;
mod telling;

use skein_auth::trust::JoinRequest;
use skein_base::features::{self, Feature};
use skein_base::ids::{NodeId, Term};
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, Output, ProposalId, Registers, Role, Undecided};
use skein_consensus::membership;
use skein_state::gossip::{self, Origin};
use skein_state::store::{Store, WatchEvent};

use super::ledger::{Ledger, Outbox};
use super::message::Message;
use super::{Config, Effect, Node};

use arrivals::Arrivals;
use caretaking::Caretaking;
use clock::Clock;
use horizon::Horizons;
use joining::Joining;
use leases::Leases;
use levels::Levels;
use partings::Partings;
use peers::Peers;
use removals::Review;
use returns::Returns;
use telling::Telling;

pub use caretaking::CARETAKER;
pub(super) use caretaking::{Office, signed};
pub(super) use conduct::check_types;
pub(super) use horizon::REGISTER as HORIZON;
pub use horizon::Said;
pub(super) use joining::Asker;
pub(super) use leading::Leading;
pub use leading::{LEADER, leads};
pub(super) use peers::MESH_ADDRESS;

/// What this node knows of the cluster. Others may ask who leads, who the members are, and how far they have come; the rest is
/// for the parts in this folder.
pub(super) struct Cluster {
    pub leading: Leading,
    pub peers: Peers,
    pub horizons: Horizons,
    pub returns: Returns,
    caretaking: Caretaking,
    partings: Partings,
    telling: Telling,
    joining: Joining,
    arrivals: Arrivals,
    review: Review,
    levels: Levels,
    leases: Leases,
    clock: Clock,
}

impl Cluster {
    /// `seed`: from which this run's timing comes.
    pub fn new(config: &Config, seed: u64, now: Mono) -> Self {
        let (me, run) = (config.store.node, config.store.incarnation);
        Self {
            leading: Leading::new(me, seed, config.ballot.clone(), config.registers.clone()),
            peers: Peers::new(me, seed, config.cluster, config.seeds.clone()),
            horizons: Horizons::new(),
            caretaking: Caretaking::new(now),
            partings: Partings::default(),
            returns: Returns::new(now),
            telling: Telling::new(Origin { node: me, incarnation: run }, seed),
            joining: Joining::new(config.store.key.clone(), config.settings.clone()),
            arrivals: Arrivals::default(),
            review: Review::default(),
            levels: Levels::new(config.level),
            leases: Leases::new(run),
            clock: Clock::default(),
        }
    }

    /// Tells whether records of members wait to be merged.
    pub fn is_busy(&self) -> bool {
        self.arrivals.are_waiting()
    }

    /// Notes what a visible change says of partitions, and of pods that wait for a node.
    pub fn notice(&mut self, now: Now, store: &Store, event: &WatchEvent) {
        self.caretaking.notice(event, now.mono);
        self.partings.notice(event);
        self.returns.notice(store, &self.peers, event);
    }

    /// Tells whether the cluster may use something, as far as this node can know: who has heard no leader yet does not know
    /// its level.
    pub fn might_use(&self, feature: Feature) -> bool {
        feature.is_in(self.levels.own) && !self.leading.has_heard() || self.leading.may_use(feature)
    }

    /// Tells whether a member may be listened to.
    fn understands(&mut self, from: NodeId, messages: &[Message]) -> bool {
        self.levels.understands(self.leading.level(), &self.peers, from, messages)
    }

    /// Shows what is new of partitions, and tells of one that is over.
    pub fn look_at_partings(&mut self, now: Now, ledger: &mut Ledger) {
        self.partings.look(now, ledger, &self.peers);
    }

    /// Tells whether this node, should it lead, has nobody to admit just now.
    pub fn nobody_joins(&self) -> bool {
        self.joining.is_idle()
    }

    /// Ends the wait for answers about who joins that have not come.
    pub fn give_up_on_joining(&mut self, now: Now, out: &mut Outbox) {
        self.joining.give_up(now.mono, out);
    }
}

/// Who leads and who is here concerns every part: what the election and the watch over members say is handed on from here.
impl Node {
    /// Returns the term in which this node leads and may decide, if it does.
    pub fn leads(&self) -> Option<Term> {
        self.cluster.leading.leads()
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        self.cluster.leading.level()
    }

    /// Tells whether all members, now and later, understand something.
    pub fn may_use(&self, feature: Feature) -> bool {
        self.cluster.leading.may_use(feature)
    }

    /// Returns the time that counts for this node, and shows it if its own clock does not.
    pub(super) fn agreed_time(&mut self, now: Now) -> Now {
        let now = self.cluster.clock.agreed(now);
        if let Some(trouble) = self.cluster.clock.news() {
            match &trouble {
                Some(trouble) => tracing::warn!("this node: {trouble}"),
                None => tracing::info!("this node's clock agrees with the other members' again"),
            }
            self.host.set_clock(now, &mut self.ledger, trouble);
        }
        now
    }

    /// Takes what a member says.
    pub(super) fn received(&mut self, now: Now, from: NodeId, messages: Vec<Message>) {
        let peers = &self.cluster.peers;
        if peers.members.get(&from).is_none()
            || peers.conduct.shuns(&from)
            || !self.cluster.understands(from, &messages)
        {
            return;
        }
        let is_trusted = self.cluster.peers.members.is_trusted(&from);
        for message in messages {
            let sifted =
                if is_trusted { Some(message) } else { self.cluster.sift(now, &mut self.ledger, from, message) };
            let Some(message) = sifted else { continue };
            match message {
                Message::Membership(message, numbers) => {
                    self.cluster.peers.has_said_something(&from);
                    self.watch_peers(now, membership::Input::Received { from, message });
                    if self.cluster.horizons.shadow.is_none() {
                        self.cluster.gossip(now, &mut self.ledger, gossip::Input::Heard { from, numbers });
                    }
                }
                Message::Election(message) => self.hear_of_leading(now, from, 0, message),
                Message::ElectionOf(generation, message) => self.hear_of_leading(now, from, generation, message),
                Message::Recovery(proof) => self.hear_of_recovery(now, from, &proof),
                Message::Gossip(message) => {
                    if self.cluster.horizons.listens(now, &mut self.ledger, from, &message) {
                        self.cluster.gossip(now, &mut self.ledger, gossip::Input::Received { from, message });
                    }
                }
                Message::Standing { said, ask } => {
                    self.cluster.horizons.standing_told(now, &mut self.ledger, from, said, ask);
                }
                Message::Ask { id, ask } => {
                    if self.cluster.asked_as_leader(now, &mut self.ledger, from, id, ask) {
                        self.have_next_join(now);
                    }
                }
                Message::Answer { id, answer } => self.cluster.joining.answered(&mut self.ledger.out, id, answer),
                Message::LeaseAsk { id, write } => self.lease_asked(now, from, id, write),
                Message::LeaseAnswer { id, answer } => self.lease_answered(now, from, id, answer),
                Message::Order { id, order } => self.ordered(now, from, id, *order),
                Message::Done { id, done } => self.order_answered(now, id, done),
                Message::Grant(message) => self.grant_message(now, from, message),
                // Heard above, before anything else.
                Message::Level(_) => {}
                Message::Beat(beat) => self.cluster.heard_of_a_leader(now, beat),
                Message::Clock(wall) => self.cluster.clock.heard(from, wall, now),
                Message::Members(records) => {
                    if self.cluster.hear_of_members(records) {
                        self.members_changed(now);
                    }
                }
                Message::Held { run, held } => self.asked_for_run_leases(now, from, run, held),
                Message::Leased { term, run, number, leased } => self.leased(now, term, run, number, &leased),
                Message::Vouch { term, at } => self.asked_to_vouch(from, term, at),
                Message::Vouched { term, at } => self.vouched(now, from, term, at),
            }
        }
    }

    /// A connection has ended.
    pub(super) fn gone(&mut self, now: Now, peer: NodeId, reset: bool) {
        self.cluster.disconnected(now, &mut self.ledger, peer);
        if reset {
            self.elect(now, election::Input::Gone(peer));
        }
    }

    /// Merges records of members, as many as go into one turn.
    pub(super) fn merge_arrivals(&mut self, now: Now) {
        let is_another = self.cluster.merge_arrivals(now, &mut self.ledger, &mut self.host.health);
        if is_another && self.cluster.leading.is_leader() {
            self.desk.look_at_everything();
        }
    }

    /// Counts exchanges of which all is shown.
    pub(super) fn finish_exchanges(&mut self, now: Now) {
        if self.cluster.finish_exchanges(now, &mut self.ledger) {
            self.note_exchanges(now);
        }
    }

    /// Hands the watch over who is alive an input.
    pub(super) fn watch_peers(&mut self, now: Now, input: membership::Input) {
        if self.cluster.watch(now, &mut self.ledger, input) {
            self.tell_election(now);
            self.cluster.refresh_reaches(now, &mut self.ledger);
        }
        if self.cluster.decides().is_some() {
            self.cluster.ask_for_exchanges(now, &mut self.ledger);
        }
    }

    /// Tells every room who the members are.
    pub(super) fn members_changed(&mut self, now: Now) {
        let others = self.cluster.count_members(now, &mut self.ledger);
        self.watch_peers(now, membership::Input::Members(others));
        self.refresh_directory();
        let workers = self.cluster.peers.members.workers().map(|worker| worker.id).collect();
        self.cluster.leading.election.set_workers(workers);
        self.tell_election(now);
        self.cluster.refresh_reaches(now, &mut self.ledger);
        self.roll_changed(now);
    }

    /// Tells the mesh where the others are, if that is new.
    pub(super) fn refresh_directory(&mut self) {
        if self.cluster.peers.refresh_directory(&mut self.ledger) {
            // Somebody new has no lease yet.
            self.desk.upkeep.soon();
        }
    }

    /// Tells the election who is a member and who answers.
    pub(super) fn tell_election(&mut self, now: Now) {
        let electorate = self.cluster.electorate(&self.ledger.store);
        self.elect(now, electorate);
    }

    /// Hands the election an input and does what it says.
    pub(super) fn elect(&mut self, now: Now, input: election::Input) {
        for output in self.cluster.leading.handle(now.mono, input) {
            match output {
                Output::Send { to, message } => self.cluster.leading.say(&mut self.ledger.out, to, message),
                Output::Save { id, ballot, registers } => {
                    self.ledger.out.push(Effect::Save { id, ballot, registers });
                }
                Output::Role(role) => self.role_changed(now, role),
                Output::Unseated => tracing::warn!(
                    "this node has told other members more than its disk knows: it was given an older copy of its files, \
                     and is no voter until a leader makes it one"
                ),
                Output::Committed(new) => self.in_effect_now(now, &new),
                Output::Decided { id, result } => {
                    self.cluster.levels.decided(id);
                    self.desk.horizon_decided(&mut self.ledger.store, id, result);
                    self.lease_decided(now, id, result);
                    self.holder_decided(now, id, result);
                    self.join_decided(now, id, result);
                    self.guard_decided(now, id, result);
                }
            }
        }
    }

    /// Lets the rooms see what is in effect now.
    fn in_effect_now(&mut self, now: Now, new: &Registers) {
        self.cluster.show_leases(now, &mut self.ledger, new);
        if new.keys().all(|key| key.starts_with(leases::record::REGISTERS) || key.starts_with(budget::SLOT_REGISTERS)) {
            // Tenants have these written all the time, and they say nothing about members and horizons.
            return;
        }
        if self.cluster.read_members() {
            self.members_changed(now);
        } else if new.contains_key(features::REGISTER) {
            self.tell_election(now);
        }
        self.roll_changed(now);
        self.cluster.horizons.unlearned = true;
    }

    fn role_changed(&mut self, now: Now, role: Role) {
        match role {
            Role::Leader(term) => {
                tracing::info!(term = term.0, "elected");
                self.cluster.leading.recovered(&mut self.ledger.out);
                self.ledger.term = self.ledger.term.max(term);
                self.cluster.leading.begin(now.mono);
                self.cluster.caretaking.give_up();
                self.ledger.round = 0;
                self.desk.take_office(now, &mut self.ledger, &self.cluster);
                // Nothing that a member holds is known for sure until an exchange with it under this leader.
                self.cluster.refresh_reaches(now, &mut self.ledger);
            }
            Role::Follower { term, leader } => {
                self.ledger.term = self.ledger.term.max(term);
                if self.cluster.leading.end() {
                    tracing::info!(term = term.0, "leads no more");
                    self.leave_office(now);
                }
                if let Some(leader) = leader {
                    let name = self.cluster.peers.name_of(&leader);
                    tracing::info!(term = term.0, leader = name, "follows");
                    self.follow(now);
                }
            }
        }
        self.cluster.show_leader(now, &mut self.ledger);
    }

    /// This node decides no more, or not in the same office.
    fn leave_office(&mut self, now: Now) {
        self.desk.leave_office(now, &mut self.ledger);
        self.cluster.refresh_reaches(now, &mut self.ledger);
        self.cluster.joining.end(&mut self.ledger.out);
        self.no_lease_can_be_decided(now);
    }

    /// Somebody asks to join.
    pub(super) fn asked_to_join(&mut self, now: Now, asker: Asker, request: JoinRequest) {
        if self.cluster.asked_to_join(now, &mut self.ledger, asker, request) {
            self.have_next_join(now);
        }
    }

    fn have_next_join(&mut self, now: Now) {
        while let Some(proposal) = self.cluster.next_to_join(now, &mut self.ledger) {
            if let election::Input::Propose { value, .. } = &proposal {
                self.give_keys_ahead(now, value);
            }
            self.elect(now, proposal);
        }
    }

    fn join_decided(&mut self, now: Now, id: ProposalId, result: Result<(), Undecided>) {
        if !self.cluster.joining.is_deciding(id) {
            return;
        }
        if let Some((asker, answer)) = self.cluster.join_decided(result) {
            if answer.is_ok() {
                self.members_changed(now);
            }
            joining::answer(&mut self.ledger.out, asker, answer);
        }
        self.have_next_join(now);
    }

    /// Raises the cluster's feature level, if this node leads and all members have a higher one.
    pub(super) fn raise_level(&mut self, now: Now) {
        let Cluster { leading, levels, peers, joining, .. } = &mut self.cluster;
        if let Some(rise) = levels.rise(self.ledger.store.node_id(), leading, &peers.members, joining.is_idle()) {
            self.elect(now, rise);
        }
    }
}
