//! What goes to peers and comes from them: frames, records, and what waits for the disk before it may be told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use skein_base::ids::{NodeId, PersistId};
use skein_base::time::{Mono, Now};
use skein_state::gossip::{Gossip, Holdings, Input, Numbers, Origin, Output};
use skein_state::store::{Index, PARTS, Range, RecordId, Store, Sum, Verified};

use crate::ledger::Ledger;
use crate::message::Message;

use super::Cluster;
use super::shadow::Shadow;

/// For how long after a change numbers go with every probe and answer, of which some may be lost, and how often after that.
const FRESH: Duration = Duration::from_secs(2);
const AGAIN: Duration = Duration::from_secs(10);

/// The gossip, and what the disk has of it.
pub(super) struct Telling {
    gossip: Gossip,
    me: Origin,
    seed: u64,
    /// News whose batch is not durable yet.
    held: VecDeque<(PersistId, Vec<Verified>)>,
    /// The numbers, and since when they are so.
    numbers: (Numbers, Mono),
    /// When each peer was last told them.
    told: BTreeMap<NodeId, Mono>,
}

/// What the store holds, for an exchange; or what was taken in its place.
struct Held<'a>(&'a Store, Option<&'a Shadow>);

impl Held<'_> {
    fn index(&self) -> &Index {
        self.1.map_or_else(|| self.0.held(), Shadow::index)
    }
}

impl Holdings for Held<'_> {
    fn sum(&self) -> Sum {
        self.index().sum()
    }

    fn sums(&self, range: Range) -> [Sum; PARTS] {
        self.index().sums(range)
    }

    fn ids(&self, range: Range) -> Vec<RecordId> {
        self.index().ids(range).copied().collect()
    }

    fn has(&self, id: &RecordId) -> bool {
        self.index().get(id).is_some()
    }

    fn removed(&self) -> &[u64; 256] {
        self.index().removed()
    }

    fn records(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>> {
        // Who is too old gives nothing.
        if self.1.is_some() { Vec::new() } else { self.0.records_of(ids) }
    }
}

impl Telling {
    pub fn new(me: Origin, seed: u64) -> Self {
        Self {
            gossip: Gossip::new(me, seed),
            me,
            seed,
            held: VecDeque::new(),
            numbers: Default::default(),
            told: BTreeMap::new(),
        }
    }

    /// Begins the gossip anew, as a later run: nothing of what it kept is given to anybody, and nothing goes out that
    /// waited.
    pub fn restart(&mut self, incarnation: u64) {
        self.me.incarnation = incarnation.max(self.me.incarnation);
        self.gossip = Gossip::new(self.me, self.seed);
        self.held.clear();
    }

    /// Forgets batches that are kept to be pulled, and exchanges under way.
    pub fn forget_batches(&mut self) {
        self.gossip.forget_batches();
    }

    /// Returns what this node has of everybody's batches, unless a peer has been told that often enough: they would be most of
    /// what an idle cluster says.
    pub fn numbers_for(&mut self, now: Mono, peer: NodeId) -> Numbers {
        if *self.gossip.numbers() != self.numbers.0 {
            self.numbers = (self.gossip.numbers().clone(), now);
        }
        if self.told.get(&peer).is_some_and(|at| *at > self.numbers.1 + FRESH && now.since(*at) < AGAIN) {
            return Numbers::new();
        }
        self.told.insert(peer, now);
        self.numbers.0.clone()
    }

    /// Forgets all but these peers.
    pub fn retain(&mut self, peers: &BTreeSet<NodeId>) {
        self.told.retain(|peer, _| peers.contains(peer));
    }
}

impl Cluster {
    /// Hands the gossip an input and does what it says.
    pub fn gossip(&mut self, now: Now, ledger: &mut Ledger, input: Input) {
        let outputs = self.telling.gossip.handle(now.mono, input, &Held(&ledger.store, self.horizons.shadow.as_ref()));
        for output in outputs {
            match output {
                Output::Send { to, message } => ledger.out.say(to, Message::Gossip(message)),
                Output::Deliver { from, records, source } => self.arrivals.arrived(from, records, source),
                Output::Exchanged { peer, began } => self.arrivals.all_arrived(peer, began),
            }
        }
    }

    /// Tells peers what is new here, or holds it until it is durable.
    pub fn tell_news(&mut self, now: Now, ledger: &mut Ledger) {
        let mut at_once = Vec::new();
        for news in ledger.store.take_news() {
            self.partings.note_own_records(&ledger.store, &news.records);
            match news.after {
                Some(batch) if batch > ledger.durable => self.telling.held.push_back((batch, news.records)),
                _ => at_once.extend(news.records),
            }
        }
        self.publish(now, ledger, at_once);
    }

    /// Tells what waited for a batch that is durable now.
    pub fn tell_what_waited(&mut self, now: Now, ledger: &mut Ledger, durable: PersistId) {
        let mut records = Vec::new();
        while self.telling.held.front().is_some_and(|(batch, _)| *batch <= durable) {
            records.extend(self.telling.held.pop_front().into_iter().flat_map(|(_, records)| records));
        }
        self.publish(now, ledger, records);
    }

    fn publish(&mut self, now: Now, ledger: &mut Ledger, records: Vec<Verified>) {
        if !records.is_empty() && self.horizons.shadow.is_none() {
            self.gossip(now, ledger, Input::Publish(records));
        }
    }
}
