//! The other members: who they are, where they are, how they are, and what that means for Nodes and pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use skein_auth::trust::member::MAX_MEMBER_BYTES;
use skein_auth::trust::{Member, Members, SignedMember};
use skein_base::ids::{ClusterId, NodeId, PersistId};
use skein_base::time::{Mono, Now, Slowed};
use skein_consensus::membership::{self, Membership, Output, State};
use skein_object::kinds;
use skein_state::gossip;
use skein_state::store::{Reach, Store};

use crate::Effect;
use crate::ledger::Ledger;
use crate::message::Message;

use super::Cluster;
use super::conduct::Conduct;
use super::pace::Pace;

/// The annotation that says where a node's mesh can be dialled.
pub(crate) const MESH_ADDRESS: &str = "skein.dev/mesh-address";

/// How many membership records are taken from others before a leader has told them.
const MOST_HEARD: usize = 256;

/// How often an exchange that has not come about is asked for again.
const EXCHANGE_AGAIN: std::time::Duration = std::time::Duration::from_secs(3);

/// What is known of the other members.
pub(crate) struct Peers {
    pub cluster: ClusterId,
    seeds: Vec<SocketAddrV4>,
    pub members: Members,
    /// Records that another member has told and the registers here do not hold yet.
    heard: BTreeSet<SignedMember>,
    membership: Membership,
    pub(super) pace: Pace,
    clock: Slowed,
    pub(super) conduct: Conduct,
    contacts: BTreeMap<NodeId, Contact>,
    /// As last told to the mesh.
    directory: BTreeMap<NodeId, (String, Vec<SocketAddrV4>)>,
}

/// What is known of one member: since when it answers, and how far it has been heard out.
#[derive(Default)]
struct Contact {
    /// When it last began to answer.
    answers_since: Mono,
    /// When it last ceased to answer.
    silent_since: Mono,
    /// When a connection was made after it ceased to answer, for a while: records may come before it is known to be alive.
    connected: Option<Mono>,
    /// Whether it has said anything in this run of this node.
    heard: bool,
    /// When the last exchange began of which all is shown.
    exchanged: Option<Mono>,
    /// An exchange that is shown when this batch is durable.
    arriving: Option<(PersistId, Mono)>,
    /// When an exchange was last asked for.
    asked: Option<Mono>,
}

impl Peers {
    pub fn new(me: NodeId, seed: u64, cluster: ClusterId, seeds: Vec<SocketAddrV4>) -> Self {
        Self {
            cluster,
            seeds,
            members: Members::default(),
            heard: BTreeSet::new(),
            membership: Membership::new(me, membership::Config::default(), seed),
            pace: Pace::default(),
            clock: Slowed::default(),
            conduct: Conduct::default(),
            contacts: BTreeMap::new(),
            directory: BTreeMap::new(),
        }
    }

    /// Tells whether a member answers.
    pub fn answers(&self, peer: &NodeId) -> bool {
        self.membership.state(peer) == State::Alive
    }

    /// Lists the members that are here: those that answer, and this node.
    pub fn here(&self, me: NodeId) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.id == me || self.answers(&member.id))
    }

    /// Tells whether all that a member held at one time in this run is shown here.
    pub fn has_exchanged(&self, peer: &NodeId) -> bool {
        self.contacts.get(peer).is_some_and(|contact| contact.exchanged.is_some())
    }

    /// Tells whether all is shown that a member held when it last began to answer.
    pub fn was_heard_out(&self, peer: &NodeId) -> bool {
        self.contacts.get(peer).is_some_and(|contact| contact.exchanged >= Some(contact.answers_since))
    }

    /// Returns a member's name.
    pub fn name_of(&self, id: &NodeId) -> String {
        self.members.ever(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// Notes that a member has said that it is alive.
    pub fn has_said_something(&mut self, peer: &NodeId) {
        if let Some(contact) = self.contacts.get_mut(peer) {
            contact.heard = true;
        }
    }

    /// Tells whether a member has answered in this run of this node.
    pub fn was_heard(&self, peer: &NodeId) -> bool {
        self.contacts.get(peer).is_some_and(|contact| contact.heard)
    }

    /// Tells whether a member answers, and has since before `then`.
    pub fn answers_since_before(&self, peer: &NodeId, then: Mono) -> bool {
        self.answers(peer) && self.contacts.get(peer).is_some_and(|contact| contact.answers_since < then)
    }

    /// Tells whether any member does not answer.
    pub fn is_anyone_silent(&self) -> bool {
        self.contacts.keys().any(|peer| !self.answers(peer))
    }

    /// Tells since when a member does not answer, if it does not.
    pub fn silent_since(&self, peer: &NodeId) -> Option<Mono> {
        self.contacts.get(peer).filter(|_| !self.answers(peer)).map(|contact| contact.silent_since)
    }

    /// Lists the members that answer and with which no exchange was finished that began after `since`.
    pub fn unheard_since(&self, since: Mono) -> Vec<NodeId> {
        let contacts = self.contacts.iter().filter(|(id, _)| self.answers(id));
        contacts.filter(|(_, contact)| contact.exchanged < Some(since)).map(|(id, _)| *id).collect()
    }

    /// All that `peer` held when the exchange began is merged; it is shown when it is durable. `taken`: the last batch that
    /// the disk was given.
    pub(super) fn exchanged(&mut self, taken: PersistId, peer: NodeId, began: Mono) {
        // What was merged goes with the batch that is taken at the end of this turn, if there is anything.
        let batch = PersistId(taken.0 + 1);
        if let Some(contact) = self.contacts.get_mut(&peer) {
            contact.arriving = Some((batch, began));
        }
    }

    /// Says how a member is for one who decides since `office`, or for a node that does not. With `patience` it is not lost yet.
    fn reach(&self, peer: &NodeId, office: Option<Mono>, patience: bool) -> Reach {
        match self.membership.state(peer) {
            State::Unreachable | State::Lost if self.contacts.get(peer).is_some_and(|s| s.connected.is_some()) => {
                Reach::Returning
            }
            State::Lost if patience => Reach::Unreachable,
            State::Lost => Reach::Lost,
            State::Unreachable => Reach::Unreachable,
            State::Alive => {
                let Some(office) = office else { return Reach::Reachable };
                let settled = self.contacts.get(peer).is_some_and(|s| s.exchanged >= Some(s.answers_since.max(office)));
                if settled { Reach::Reachable } else { Reach::Returning }
            }
        }
    }

    /// Returns the least of the trusted members that this node sees, itself counted.
    pub(super) fn least_seen(&self, store: &Store) -> Option<NodeId> {
        self.here(store.node_id()).map(|member| member.id).find(|id| self.members.is_trusted(id))
    }

    /// Names the members that this node sees, itself counted.
    pub(super) fn side(&self, store: &Store) -> String {
        self.here(store.node_id()).map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Whether this node sees at least half of the members, itself counted.
    pub(super) fn sees_half(&self, store: &Store) -> bool {
        2 * self.here(store.node_id()).count() >= self.members.iter().count()
    }

    /// Tells whether this node must not be asked and must not decide, since its state is from too long ago.
    pub fn is_too_old(&self, store: &Store) -> bool {
        store.is_too_old() && self.members.iter().any(|member| member.id != store.node_id())
    }

    /// Tells the mesh where the others are, if that is new. Returns whether it is.
    pub fn refresh_directory(&mut self, ledger: &mut Ledger) -> bool {
        let mut places: BTreeMap<String, SocketAddrV4> = BTreeMap::new();
        for node in ledger.store.snapshot().list(&kinds::NODE, None) {
            let value = node.value();
            let address = value["metadata"]["annotations"][MESH_ADDRESS].as_str().and_then(|a| a.parse().ok());
            places.extend(address.map(|address| (node.key.name.clone(), address)));
        }
        let me = ledger.store.node_id();
        let peer = |member: &Member| {
            let known = places.get(&member.name).map(|address| vec![*address]);
            (member.id, (member.name.clone(), known.unwrap_or_else(|| self.seeds.clone())))
        };
        let directory: BTreeMap<_, _> =
            self.members.iter().filter(|m| m.id != me && !self.conduct.shuns(&m.id)).map(peer).collect();
        let is_new = directory != self.directory;
        if is_new {
            self.directory = directory.clone();
            ledger.out.push(Effect::Peers(directory));
        }
        is_new
    }
}

impl Cluster {
    /// Reads the table of members out of the registers. Returns whether it has changed.
    pub fn read_members(&mut self) -> bool {
        let decided: BTreeSet<&SignedMember> = self.leading.member_records().collect();
        self.peers.heard.retain(|raw| !decided.contains(raw));
        let mut members = Members::of(self.peers.cluster, decided.iter().map(|raw| raw.as_slice()));
        // Whom a member admitted before it was removed is in the registers that say so. Anything else of it was signed later.
        let is_void =
            |raw: &SignedMember| Member::signer_of(raw).is_none_or(|signer| members.removal(&signer).is_some());
        self.peers.heard.retain(|raw| !is_void(raw));
        if !self.peers.heard.is_empty() {
            members = Members::of(self.peers.cluster, decided.into_iter().chain(&self.peers.heard).map(Vec::as_slice));
        }
        let changed = members != self.peers.members;
        self.peers.members = members;
        changed
    }

    /// Takes membership records that another member knows to be in effect. Each proves itself by its chain of signatures.
    /// Returns whether there are other members now.
    pub(super) fn hear_of_members(&mut self, records: Vec<SignedMember>) -> bool {
        let known: BTreeSet<&SignedMember> = self.leading.member_records().collect();
        let new: Vec<SignedMember> = records.into_iter().filter(|raw| !known.contains(raw)).collect();
        let room = MOST_HEARD.saturating_sub(self.peers.heard.len());
        self.peers.heard.extend(new.into_iter().filter(|raw| raw.len() <= MAX_MEMBER_BYTES).take(room));
        !self.peers.heard.is_empty() && self.read_members()
    }

    /// Keeps account of the members as they are now, and tells them of each other. Returns the others.
    pub(super) fn count_members(&mut self, now: Now, ledger: &mut Ledger) -> BTreeSet<NodeId> {
        let me = ledger.store.node_id();
        let others: BTreeSet<NodeId> = self.peers.members.iter().map(|m| m.id).filter(|id| *id != me).collect();
        self.peers.contacts.retain(|id, _| others.contains(id));
        self.peers.membership.set_workers(self.peers.members.workers().map(|worker| worker.id).collect());
        self.partings.retain(&others);
        for id in &others {
            self.peers.contacts.entry(*id).or_insert_with(|| Contact { answers_since: now.mono, ..Contact::default() });
        }
        for id in others.iter().filter(|id| self.peers.answers(id)).copied().collect::<Vec<_>>() {
            self.leading.tell_members(&mut ledger.out, id);
        }
        self.clock.retain(&others);
        self.telling.retain(&others);
        others
    }

    /// Hands the watch over who is alive an input and does what it says. Returns whether a member is another way now.
    pub(super) fn watch(&mut self, now: Now, ledger: &mut Ledger, input: membership::Input) -> bool {
        let mut changed = false;
        let slowed = self.peers.clock.at(now.mono, self.peers.pace.membership);
        for output in self.peers.membership.handle(slowed, input) {
            match output {
                Output::Send { to, message } => {
                    let numbers = self.telling.numbers_for(slowed, to);
                    ledger.out.say(to, Message::Membership(message, numbers));
                    ledger.out.say(to, Message::Level(self.levels.own));
                    self.clock.tell(now, &mut ledger.out, to);
                    ledger.out.say(to, Message::Beat(self.caretaking.newest_beat()));
                }
                Output::Changed { peer, state } => {
                    changed = true;
                    self.peer_changed(now, ledger, peer, state);
                }
            }
        }
        changed
    }

    fn peer_changed(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId, state: State) {
        tracing::info!(node = self.peers.name_of(&peer), ?state, "a member");
        if let (State::Alive, Some(contact)) = (state, self.peers.contacts.get_mut(&peer)) {
            contact.answers_since = now.mono;
            contact.asked = None;
            self.returns.sign(now.mono);
            self.exchange(now, ledger, peer);
        }
        if let (State::Unreachable, Some(contact)) = (state, self.peers.contacts.get_mut(&peer)) {
            contact.silent_since = now.mono;
            contact.connected = None;
        }
        match state {
            State::Alive => self.partings.back(now, &peer),
            State::Unreachable => self.partings.silent(now, peer, self.peers.name_of(&peer)),
            State::Lost => self.partings.note_lost(now, ledger.store.node_id(), &self.peers, peer),
        }
    }

    /// Notes that there is a connection, or none any more.
    pub(super) fn set_connected(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId, connected: Option<Mono>) {
        if let Some(contact) = self.peers.contacts.get_mut(&peer) {
            contact.connected = connected;
            if connected.is_some() && !self.peers.answers(&peer) {
                self.returns.sign(now.mono);
            }
            self.refresh_reaches(now, ledger);
        }
    }

    /// Who is connected and does not answer is as it was.
    pub fn doubt_connections(&mut self, now: Now, ledger: &mut Ledger) {
        let is_old = |at: &mut Mono| now.mono.since(*at) >= EXCHANGE_AGAIN;
        let old = self.peers.contacts.values_mut().filter_map(|s| s.connected.take_if(is_old)).count();
        if old > 0 {
            self.refresh_reaches(now, ledger);
        }
    }

    /// Counts exchanges of which all is shown. One that brought nothing has no batch to wait for. Returns whether there were any.
    pub fn finish_exchanges(&mut self, now: Now, ledger: &mut Ledger) -> bool {
        let (taken, durable) = (ledger.taken, ledger.durable);
        let mut finished = false;
        for contact in self.peers.contacts.values_mut() {
            if let Some((batch, began)) = contact.arriving
                && (durable >= batch || taken < batch && durable == taken)
            {
                contact.arriving = None;
                contact.exchanged = contact.exchanged.max(Some(began));
                finished = true;
            }
        }
        if finished {
            self.refresh_reaches(now, ledger);
        }
        finished
    }

    /// A leader must know what every member holds before it takes anything away.
    pub(super) fn ask_for_exchanges(&mut self, now: Now, ledger: &mut Ledger) {
        let office = self.in_office_since();
        let due = |contact: &Contact| contact.asked.is_none_or(|asked| now.mono.since(asked) >= EXCHANGE_AGAIN);
        let returning = |id: &NodeId| self.peers.reach(id, office, false) == Reach::Returning;
        let wanted: Vec<NodeId> =
            self.peers.contacts.iter().filter(|(id, s)| due(s) && returning(id)).map(|(id, _)| *id).collect();
        for peer in wanted {
            self.exchange(now, ledger, peer);
        }
    }

    /// Tells whether a member answers again with which no exchange is done yet.
    pub fn is_anyone_returning(&self) -> bool {
        let office = self.in_office_since();
        self.peers.contacts.keys().any(|peer| self.peers.reach(peer, office, false) == Reach::Returning)
    }

    /// Begins an exchange with a member, unless one was asked for just now.
    pub fn exchange_soon(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        let asked = self.peers.contacts.get(&peer).and_then(|contact| contact.asked);
        if asked.is_none_or(|asked| now.mono.since(asked) >= EXCHANGE_AGAIN) {
            self.exchange(now, ledger, peer);
        }
    }

    /// Begins an exchange with a member.
    pub fn exchange(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        if let Some(contact) = self.peers.contacts.get_mut(&peer) {
            contact.asked = Some(now.mono);
        }
        self.gossip(now, ledger, gossip::Input::Exchange(peer));
    }

    /// Tells whether this node knows, since it leads, what a majority of the members holds.
    pub fn knows_most(&self) -> bool {
        let office = self.leading.since();
        let known = self.peers.contacts.values().filter(|s| s.exchanged.is_some() && s.exchanged >= office).count();
        (known + 1) * 2 > self.peers.contacts.len() + 1
    }

    /// Projects how members are onto their Nodes and pods.
    pub(super) fn refresh_reaches(&mut self, now: Now, ledger: &mut Ledger) {
        let (office, many) = (self.in_office_since(), self.peers.sees_half(&ledger.store));
        let reaches: Vec<(String, Reach)> = self
            .peers
            .contacts
            .keys()
            .map(|id| (self.peers.name_of(id), self.peers.reach(id, office, self.must_be_patient_with(now, id, many))))
            .collect();
        for (name, reach) in reaches {
            ledger.store.set_reach(now, &name, reach);
        }
    }
}
