//! What a side does that hears no leader: one of its nodes, the *caretaker*, keeps running what needs nobody's leave.
//!
//! *Hearing.* A leader counts beats while it may decide. Every node tells the newest that it knows of with its probes, so
//! that a leader is heard by any path. Who has not seen the count grow for [`SILENCE`] hears none. Time in which this node
//! itself stood still does not count: it could not have heard one.
//!
//! *Who.* The least of the members that such a node sees, itself counted. Two nodes that do not see the same may both
//! act: what they decide is merged like anything else, the higher round wins, and what is too much is trimmed.
//!
//! *What.* Controllers and scheduler within `controllers::look_after`. Decisions go to registers of their own, which
//! give way to a leader's. It binds only pods that a caretaker made or that turned up here since no leader was heard: any
//! other may have been bound where this side cannot see it.
//!
//! *When others are lost.* A side that sees at least half of the members takes the others for lost as a leader does;
//! a smaller one waits [`PATIENCE`] longer, and so does any for a member that was never heard in this run: after a power
//! cut the others may just be slow to start.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use skein_base::features::Feature;
use skein_base::ids::{NodeId, Uid};
use skein_base::time::{Mono, Now};
use skein_control::controllers::{MADE_BY_CARETAKER, is_made_by_caretaker};
use skein_object::time::KubeTime;
use skein_object::{NoteType, fit, hold, kinds};
use skein_state::store::{Author, Change, Entry, WatchEvent};

use crate::Node;
use crate::ledger::Ledger;
use crate::message::Beat;

use super::Cluster;
use super::leading::show_office;

/// For how long no beat has come until a node hears no leader.
const SILENCE: Duration = Duration::from_secs(8);
/// With no look for longer than this, this node itself stood still: it looks with every tick.
const STANDSTILL: Duration = Duration::from_secs(1);
/// How long others have not answered until a small side takes them for lost.
const PATIENCE: Duration = Duration::from_secs(60);
/// A pod that turned up so soon after the last beat may have reached the leader still.
const MARGIN: Duration = Duration::from_secs(2);

/// The Lease that shows who is caretaker of the side of a cut that this node is on, while no leader is heard.
pub const CARETAKER: &str = "skein-caretaker";

/// Who says what a caretaker has to say.
const COMPONENT: &str = "caretaker";

/// By what right this node decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Office {
    /// It was elected.
    Leader,
    /// Its side hears no leader.
    Caretaker,
}

impl Office {
    /// Returns in whose name it makes changes.
    pub fn author(self) -> Author {
        match self {
            Self::Leader => Author::Leader,
            Self::Caretaker => Author::Caretaker,
        }
    }
}

/// Whether a leader is heard, and what this node does if not.
#[derive(Debug)]
pub(super) struct Caretaking {
    pub(super) pace: super::pace::Pace,
    newest: Beat,
    /// When the newest came, later by what this node has missed since.
    heard: Mono,
    /// When it was last looked whether a leader is heard.
    looked: Mono,
    /// Since when this node is caretaker, if it is.
    office: Option<Mono>,
    /// Who is shown as caretaker.
    shown: Option<String>,
    /// Pods without a node, and when each turned up here.
    unbound: BTreeMap<Uid, Mono>,
}

impl Caretaking {
    pub fn new(now: Mono) -> Self {
        Self {
            pace: Default::default(),
            newest: Beat::default(),
            heard: now,
            looked: now,
            office: None,
            shown: None,
            unbound: BTreeMap::new(),
        }
    }

    /// Returns the newest beat.
    pub fn newest_beat(&self) -> Beat {
        self.newest
    }

    /// This node leads.
    pub fn give_up(&mut self) {
        self.office = None;
    }

    /// Notes pods that wait for a node.
    pub fn notice(&mut self, event: &WatchEvent, now: Mono) {
        if event.key().kind != &kinds::POD {
            return;
        }
        match &event.new {
            Some(pod) if pod.node.is_none() => drop(self.unbound.entry(pod.uid).or_insert(now)),
            Some(pod) => drop(self.unbound.remove(&pod.uid)),
            None => drop(event.old.as_ref().and_then(|pod| self.unbound.remove(&pod.uid))),
        }
    }

    /// Tells whether no leader can have bound a pod.
    fn may_bind(&self, pod: &Entry) -> bool {
        if hold::holds(&pod.value()) {
            // Nobody here could allow it to run.
            return false;
        }
        // What is tied to one node no leader has bound to another.
        let is_tied =
            || pod.typed::<Pod>().and_then(|pod| pod.spec).is_some_and(|spec| fit::only_node(&spec).is_some());
        is_made_by_caretaker(pod) || is_tied() || self.unbound.get(&pod.uid).is_some_and(|at| *at > self.heard + MARGIN)
    }

    /// Takes the time in which this node stood still out of the account.
    fn doubt_self(&mut self, now: Mono) {
        let gap = now.since(self.looked);
        self.looked = now;
        // A second counts each time, or a node that is always this slow would never notice anything.
        self.heard = self.heard + gap.saturating_sub(STANDSTILL);
    }

    fn hears_a_leader(&self, now: Mono) -> bool {
        now.since(self.heard) < self.pace.stretch(SILENCE)
    }

    fn count(&mut self, beat: Beat, now: Mono) {
        if beat > self.newest {
            self.newest = beat;
            self.heard = now;
        }
    }
}

/// Marks a pod as made by a caretaker.
pub(crate) fn signed(change: Change) -> Change {
    match change {
        Change::Create { key, mut object } if *key.kind == kinds::POD => {
            object["metadata"]["annotations"][MADE_BY_CARETAKER] = "true".into();
            Change::Create { key, object }
        }
        other => other,
    }
}

impl Cluster {
    /// Returns by what right this node decides, if it does.
    pub fn decides(&self) -> Option<Office> {
        if self.leading.is_leader() {
            return Some(Office::Leader);
        }
        self.caretaking.office.map(|_| Office::Caretaker)
    }

    /// Returns since when this node decides, if it does.
    pub(super) fn in_office_since(&self) -> Option<Mono> {
        self.leading.since().or(self.caretaking.office)
    }

    /// A member has told of a leader's beat.
    pub(super) fn heard_of_a_leader(&mut self, now: Now, beat: Beat) {
        self.caretaking.count(beat, now.mono);
    }

    /// Tells whether this node is a caretaker that has just heard of a leader: it decides nothing until it ceases to be one.
    pub fn gives_way(&self, now: Now, office: Office) -> bool {
        office == Office::Caretaker && self.caretaking.hears_a_leader(now.mono)
    }

    /// Shows who looks after this side, if that is new.
    fn show_caretaker(&mut self, now: Now, ledger: &mut Ledger, caretaker: Option<NodeId>) {
        let name = caretaker.map(|id| self.peers.name_of(&id));
        if name != self.caretaking.shown {
            let spec = name.as_ref().map(|name| json!({"holderIdentity": name, "acquireTime": now.wall.micro_time()}));
            show_office(now, &mut ledger.store, CARETAKER, spec);
            self.partings.cared_for(name.as_deref());
            self.caretaking.shown = name;
        }
    }

    /// Tells whether a pod that waits for a node can have been bound by nobody else. As leader: what another node made
    /// may have been bound on its side of a cut; then all that answer are heard out first.
    pub fn may_bind(&mut self, now: Now, ledger: &mut Ledger, office: Office, pod: &Entry) -> bool {
        if office == Office::Caretaker {
            return self.caretaking.may_bind(pod);
        }
        if ledger.store.is_made_here(pod.uid) {
            return true;
        }
        if !is_made_by_caretaker(pod) {
            return !self.is_anyone_returning();
        }
        let turned_up = self.caretaking.unbound.get(&pod.uid).copied().unwrap_or_default();
        let unheard = self.peers.unheard_since(turned_up);
        unheard.iter().for_each(|peer| self.exchange_soon(now, ledger, *peer));
        unheard.is_empty()
    }

    /// Whether a member that does not answer is not to be taken for lost yet. `many`: whether this node sees at least half.
    pub(super) fn must_be_patient_with(&self, now: Now, peer: &NodeId, many: bool) -> bool {
        if self.leading.is_leader() {
            return false;
        }
        let trusts_itself = many && self.peers.was_heard(peer);
        let silence = self.peers.silent_since(peer).map_or(Duration::ZERO, |since| now.mono.since(since));
        !trusts_itself && silence < PATIENCE
    }
}

impl Node {
    /// This node follows a leader from now on: it hears one, and decides nothing more for its side in this very turn. Else it
    /// would replace what the leader stops.
    pub(super) fn follow(&mut self, now: Now) {
        self.cluster.caretaking.heard = now.mono;
        self.take_care(now);
    }

    /// Counts a beat as leader; becomes the caretaker of a side that hears none, and ceases to be.
    pub(crate) fn take_care(&mut self, now: Now) {
        self.cluster.caretaking.doubt_self(now.mono);
        if let Some(term) = self.leads() {
            let Beat { term: last, count } = self.cluster.caretaking.newest;
            let count = if last == term { count + 1 } else { 1 };
            self.cluster.caretaking.count(Beat { term, count }, now.mono);
        }
        let hears = self.cluster.caretaking.hears_a_leader(now.mono);
        let caretaker = (!hears && self.may_use(Feature::Caretakers))
            .then(|| self.cluster.peers.least_seen(&self.ledger.store))
            .flatten();
        let acts = caretaker.is_some_and(|least| least == self.ledger.store.node_id());
        self.cluster.show_caretaker(now, &mut self.ledger, caretaker);
        match (acts, self.cluster.caretaking.office) {
            (true, None) => self.become_caretaker(now),
            (false, Some(since)) => self.cease_to_be_caretaker(now, since, hears),
            // Who is lost depends on the time alone.
            _ if !hears => self.cluster.refresh_reaches(now, &mut self.ledger),
            _ => {}
        }
    }

    fn become_caretaker(&mut self, now: Now) {
        let round = self.ledger.store.caretaker_round().saturating_add(1);
        let side = self.cluster.peers.side(&self.ledger.store);
        tracing::warn!(round, nodes = side, "no leader is heard: this node is caretaker");
        self.cluster.caretaking.office = Some(now.mono);
        self.ledger.round = round;
        self.desk.look_at_everything();
        self.cluster.refresh_reaches(now, &mut self.ledger);
        let message = format!("No leader is heard; node {} keeps pods running on: {side}", self.ledger.name);
        self.ledger.note_about_itself(now, NoteType::Warning, COMPONENT, "CaretakerStarted", message);
    }

    fn cease_to_be_caretaker(&mut self, now: Now, since: Mono, hears: bool) {
        self.cluster.caretaking.office = None;
        self.ledger.round = 0;
        self.leave_office(now);
        let why = if hears { "A leader is heard again" } else { "Another node is caretaker" };
        let pods = self.ledger.store.snapshot().list(&kinds::POD, None);
        let made = pods.filter(|pod| is_made_by_caretaker(pod)).count();
        let seconds = now.mono.since(since).as_secs();
        tracing::info!(seconds, made, "caretaker no more: {why}");
        let message =
            format!("{why}; node {} was caretaker for {seconds} s, {made} pods are of caretakers", self.ledger.name);
        self.ledger.note_about_itself(now, NoteType::Normal, COMPONENT, "CaretakerEnded", message);
    }

    /// Tells whether this node is the caretaker of a side that hears no leader.
    pub fn is_caretaker(&self) -> bool {
        self.cluster.decides() == Some(Office::Caretaker)
    }
}
