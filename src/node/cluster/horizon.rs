//! The horizon: how far every member has come, and whom to listen to (`store::tombstones` says why nothing comes
//! back). The leader's part is `collecting`.
//!
//! A node tells its [`HorizonProgress`] on the lane of the records, so that what it sent before is known to be from before. It
//! listens to a peer's records only while the peer has acked its own floor and forgotten what it has forgotten. A node
//! that is too old itself is *blank*: it presents, as its holdings, what it has taken since it knew, and nothing of its
//! own; once it has all that a peer holds, that takes the place of its state ([`Store::rejoin`](skein_state::store::Store)).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now};
use skein_state::gossip;
use skein_state::store::{Horizon, HorizonProgress, Store};

use crate::Effect;
use crate::ledger::Ledger;
use crate::message::Message;

use super::pace::Pace;
use super::shadow::Shadow;
use super::{Cluster, removals};

/// The quorum register's name.
pub(crate) const REGISTER: &str = "horizon";
/// How often a standing is told again: it may have been lost.
const AGAIN: Duration = Duration::from_secs(10);
/// How often a peer is told that it was not listened to.
const ASKING: Duration = Duration::from_secs(1);

/// How far everybody has come.
#[derive(Default)]
pub(crate) struct Horizons {
    pub(super) pace: Pace,
    connected: BTreeSet<NodeId>,
    told: BTreeMap<NodeId, Told>,
    /// What was last told to everybody, and when.
    said: (Said, Mono),
    asked: BTreeMap<NodeId, Mono>,
    /// What is taken in place of what is held, while this node is too old.
    pub(super) shadow: Option<Shadow>,
    /// Files with what only this node held, to be written before anything else.
    displaced: Vec<Effect>,
    /// Whether the register may say more than the store knows.
    pub(super) unlearned: bool,
}

/// What a member says of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// How far it has come.
    pub standing: HorizonProgress,
    /// Whether it is too old and presents nothing of its own.
    pub blank: bool,
}

/// What a member has said.
#[derive(Clone, Copy, Debug)]
struct Told {
    said: Said,
    /// Since when.
    since: Mono,
    /// What it had acked before.
    before: u64,
}

impl Horizons {
    pub fn new() -> Self {
        // What the disk's registers say is read first of all.
        Self { unlearned: true, ..Self::default() }
    }

    /// Tells whether the register may say more than the store knows.
    pub fn may_be_behind(&self) -> bool {
        self.unlearned
    }

    /// Has something kept in a file before this turn's records are written.
    pub fn keep(&mut self, displaced: Effect) {
        self.displaced.push(displaced);
    }

    /// Takes what is to be kept in files.
    pub fn take_displaced(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.displaced)
    }

    /// Returns how far a member says that it has come.
    pub fn standing(&self, peer: &NodeId) -> HorizonProgress {
        self.told.get(peer).map(|told| told.said.standing).unwrap_or_default()
    }

    /// Returns what a peer had acked when an exchange began; `None` if it presented nothing of its own then.
    fn acked_at(&self, peer: &NodeId, began: Mono) -> Option<u64> {
        let Some(told) = self.told.get(peer) else { return Some(0) };
        (!told.said.blank).then_some(if told.since <= began { told.said.standing.acked } else { told.before })
    }

    /// A member cannot be sent to any more. What comes next from it may be another run's.
    fn not_connected(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
        if let Some(told) = self.told.get_mut(&peer) {
            // What it acked stays acked, for the leader's count; to be listened to it has to say so again.
            told.said.blank = true;
        }
    }

    fn own_standing(&self, store: &Store) -> Said {
        Said { standing: store.horizon_progress(), blank: self.shadow.is_some() }
    }

    /// Tells everybody how far this node has come, if that is new or long ago.
    pub fn say_standing_to_all(&mut self, now: Now, ledger: &mut Ledger, anyway: bool) {
        let said = self.own_standing(&ledger.store);
        let (before, at) = self.said;
        let due = said.standing != HorizonProgress::default() && now.mono.since(at) >= self.pace.stretch(AGAIN);
        if !anyway && said == before && !due {
            return;
        }
        self.said = (said, now.mono);
        for peer in &self.connected {
            ledger.out.say(*peer, Message::Standing { said, ask: false });
        }
    }

    /// A member says how far it has come.
    pub(super) fn standing_told(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, said: Said, ask: bool) {
        let known = self.told.get(&from).copied();
        let told = match known {
            Some(known) if known.said == said => known,
            _ => Told { said, since: now.mono, before: known.map_or(0, |known| known.said.standing.acked) },
        };
        self.told.insert(from, told);
        if ask {
            ledger.out.say(from, Message::Standing { said: self.own_standing(&ledger.store), ask: false });
        }
    }

    /// Tells whether what a peer says of records is listened to. If not, the peer is told why, now and then.
    pub(super) fn listens(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, message: &gossip::Message) -> bool {
        let own = ledger.store.required_progress();
        if self.shadow.is_none() && !ledger.store.has_acked(self.standing(&from).floor) {
            // It has dropped tombstones that this node never had: an exchange would not bring them, and yet count as if it
            // had. The register that says so is on its way.
            return false;
        }
        if own == HorizonProgress::default() {
            return true;
        }
        let told = self.told.get(&from).map(|told| told.said).unwrap_or_default();
        let young = told.standing.acked >= own.floor && told.standing.cleared >= own.cleared;
        let exchange = matches!(message, gossip::Message::Exchange { .. });
        let listens = match (self.shadow.is_some(), told.blank) {
            (false, false) => young,
            // One that is blank gives nothing; it is given. What a peer has sent before it was gone for a while may be
            // from before this node forgot what it is about.
            (false, true) => exchange && !message.has_records(),
            (true, false) => exchange && may_be_taken(told.standing, own),
            (true, true) => false,
        };
        let quiet = self.asked.get(&from).is_none_or(|at| now.mono.since(*at) >= ASKING);
        if !listens && quiet {
            self.asked.insert(from, now.mono);
            ledger.out.say(from, Message::Standing { said: self.own_standing(&ledger.store), ask: true });
        }
        listens
    }
}

/// Tells whether a blank node, which knows the register as `own` says, may take the state of one that stands so. One that has
/// forgotten more than this node knows of cannot tell it which uids are dead.
fn may_be_taken(standing: HorizonProgress, own: HorizonProgress) -> bool {
    standing.acked >= own.floor && standing.cleared <= own.cleared
}

impl Cluster {
    /// Reads the horizon out of the registers, if it may have changed. Not before everything is merged that this node
    /// listened to: it was as good then as what the horizon was, and may not be any more.
    pub fn learn_horizon(&mut self, now: Now, ledger: &mut Ledger) {
        if !std::mem::take(&mut self.horizons.unlearned) {
            return;
        }
        let moved = self.registered_horizon().is_some_and(|horizon| ledger.store.set_horizon(now, horizon));
        if self.peers.is_too_old(&ledger.store) {
            // It may have known that in its last run.
            self.go_blank(now, ledger);
        } else if moved {
            tracing::info!(
                horizon = ledger.store.horizon(),
                tombstones = ledger.store.tombstones(),
                "tombstones collected"
            );
            // What is kept to be pulled may hold the births of what is collected.
            self.telling.forget_batches();
        }
    }

    fn go_blank(&mut self, now: Now, ledger: &mut Ledger) {
        if self.horizons.shadow.is_some() {
            return;
        }
        tracing::warn!(horizon = ledger.store.horizon(), "this node was away too long: it takes the cluster's state");
        self.horizons.shadow = Some(Shadow::default());
        self.restart_gossip(now, ledger);
    }

    pub(super) fn restart_gossip(&mut self, now: Now, ledger: &mut Ledger) {
        self.telling.restart(ledger.store.incarnation());
        self.horizons.say_standing_to_all(now, ledger, true);
        for peer in self.horizons.connected.clone() {
            self.gossip(now, ledger, gossip::Input::Connected(peer));
        }
    }

    /// A member can be sent to.
    pub fn connected(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        self.horizons.connected.insert(peer);
        self.set_connected(now, ledger, peer, Some(now.mono));
        self.leading.tell_members(&mut ledger.out, peer);
        ledger.out.say(peer, Message::Standing { said: self.horizons.own_standing(&ledger.store), ask: false });
        self.gossip(now, ledger, gossip::Input::Connected(peer));
    }

    /// A connection has ended.
    pub(super) fn disconnected(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        self.set_connected(now, ledger, peer, None);
        self.horizons.not_connected(peer);
        self.gossip(now, ledger, gossip::Input::Gone(peer));
    }

    /// All that a peer held is here. Returns whether that has taken the place of this node's state.
    pub(super) fn exchange_finished(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId, began: Mono) -> bool {
        let nobody_is_too_old = ledger.store.required_progress() == HorizonProgress::default();
        let acked = match self.horizons.acked_at(&peer, began) {
            Some(acked) => acked,
            // It was gone for a while, or so it looked from here, and does not say again what has not changed.
            None if nobody_is_too_old => 0,
            // What a blank one holds, nobody knows.
            None => {
                ledger.out.say(peer, Message::Standing { said: self.horizons.own_standing(&ledger.store), ask: true });
                return false;
            }
        };
        // A worker may have left out anything.
        let (is_blank, is_trusted) = (self.horizons.shadow.is_some(), self.peers.members.is_trusted(&peer));
        if is_blank {
            let told = self.horizons.standing(&peer);
            if !is_trusted || !may_be_taken(HorizonProgress { acked, ..told }, ledger.store.required_progress()) {
                return false;
            }
            self.rejoin(now, ledger, peer);
        }
        self.peers.exchanged(ledger.taken, peer, began);
        if is_trusted {
            ledger.store.ack(acked);
        }
        is_blank
    }

    /// Takes what a peer holds in place of what this node does.
    fn rejoin(&mut self, now: Now, ledger: &mut Ledger, peer: NodeId) {
        let Some(shadow) = self.horizons.shadow.take() else { return };
        // Some may have come before the removal or the manifest that voids them.
        let (mut records, counts) = (shadow.into_records(), removals::counts(&self.peers.members, &ledger.store));
        records.retain(move |record| counts(record.record()));
        let displaced = ledger.store.rejoin(now, records);
        tracing::warn!(from = self.peers.name_of(&peer), displaced = displaced.len(), "the cluster's state is taken");
        self.horizons.displace(
            now,
            ledger,
            &displaced,
            "This node was away for too long. It has taken the cluster's state",
        );
        self.restart_gossip(now, ledger);
    }

    /// Returns what the register says; `None` as long as there is none.
    pub fn registered_horizon(&self) -> Option<Horizon> {
        Horizon::of_bytes(&self.leading.registers().get(REGISTER)?.value)
    }
}
