//! Record dissemination: drives the gossip protocol, and holds back local records until they are durable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use skein_auth::trust::Members;
use skein_base::ids::{NodeId, PersistId};
use skein_base::time::{Mono, Now};
use skein_state::gossip::{Gossip, Input, Origin, Output, RecordSet, Sites, VersionVector};
use skein_state::store::{Index, PARTS, Range, RecordId, Store, Sum, Verified};

use crate::ledger::Ledger;
use crate::message::Message;
use crate::sleep::Deadline;

use super::Cluster;
use super::shadow::Shadow;

/// Time after a change in which the batch numbers go with every probe and ack, since some may be lost. After that they
/// are sent once per [`RESEND_INTERVAL`].
const EAGER_PERIOD: Duration = Duration::from_secs(2);
const RESEND_INTERVAL: Duration = Duration::from_secs(60);

/// The gossip state, and the local records that wait for the disk.
pub(super) struct Dissemination {
    gossip: Gossip,
    me: Origin,
    seed: u64,
    /// Local records whose batch is not durable yet.
    held_back: VecDeque<(PersistId, Vec<Verified>)>,
    /// The version vector of batch numbers, and the time of its last change.
    versions: (VersionVector, Mono),
    /// The time at which the numbers were last sent to each peer.
    sent: BTreeMap<NodeId, Mono>,
    /// The time at which each origin's number last changed.
    changed: BTreeMap<NodeId, Mono>,
}

/// The record set used for anti-entropy: the store's, or the staged one during a full resync.
struct LocalRecords<'a>(&'a Store, Option<&'a Shadow>);

impl LocalRecords<'_> {
    fn index(&self) -> &Index {
        self.1.map_or_else(|| self.0.held(), Shadow::index)
    }
}

impl RecordSet for LocalRecords<'_> {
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
        // A node in a full resync serves no records.
        if self.1.is_some() { Vec::new() } else { self.0.records_of(ids) }
    }
}

impl Dissemination {
    pub fn new(me: Origin, seed: u64) -> Self {
        Self {
            gossip: Gossip::new(me, seed),
            me,
            seed,
            held_back: VecDeque::new(),
            versions: Default::default(),
            sent: BTreeMap::new(),
            changed: BTreeMap::new(),
        }
    }

    /// Restarts gossip as a later incarnation. Retained batches and held-back records are never sent.
    pub fn restart(&mut self, incarnation: u64) {
        self.me.incarnation = incarnation.max(self.me.incarnation);
        self.gossip.restart(self.me, self.seed);
        self.held_back.clear();
    }

    /// Sets the site of each member that has one.
    pub fn set_sites(&mut self, sites: &BTreeMap<NodeId, String>, members: &Members) {
        self.gossip.set_sites(Sites::new(self.me.node, sites, &|id| members.is_trusted(id)));
    }

    /// Returns whether there is a connection to `peer`.
    pub fn is_connected(&self, peer: &NodeId) -> bool {
        self.gossip.is_connected(peer)
    }

    /// Sets whether the cluster runs at the slow pace.
    pub fn set_slow(&mut self, is_slow: bool) {
        self.gossip.set_slow(is_slow);
    }

    /// Drops the batches retained for pulls, and the anti-entropy sessions in progress.
    pub fn forget_batches(&mut self) {
        self.gossip.forget_batches();
    }

    /// Returns this node's batch numbers for all origins, or none if `peer` has received them often enough. Otherwise
    /// they would make up most of an idle cluster's traffic. A peer at another site gets only those that have changed.
    pub fn numbers_for(&mut self, now: Mono, peer: NodeId) -> VersionVector {
        if *self.gossip.numbers() != self.versions.0 {
            let (former, _) = std::mem::replace(&mut self.versions, (self.gossip.numbers().clone(), now));
            self.changed.retain(|node, _| former.get(node) == self.versions.0.get(node));
            for node in self.versions.0.keys() {
                self.changed.entry(*node).or_insert(now);
            }
        }
        if self.gossip.sites().is_remote(&peer) {
            let (sent, mut numbers) = (self.sent.insert(peer, now), self.versions.0.clone());
            numbers.retain(|node, _| self.changed.get(node) >= sent.as_ref());
            return numbers;
        }
        if self
            .sent
            .get(&peer)
            .is_some_and(|at| *at > self.versions.1 + EAGER_PERIOD && now.since(*at) < RESEND_INTERVAL)
        {
            return VersionVector::new();
        }
        self.sent.insert(peer, now);
        self.versions.0.clone()
    }

    /// Drops the state of all peers not in `peers`.
    pub fn retain(&mut self, peers: &BTreeSet<NodeId>) {
        self.sent.retain(|peer, _| peers.contains(peer));
    }

    /// Returns the time at which gossip needs its next tick.
    pub fn deadline(&self) -> Deadline {
        self.gossip.idle_until().map_or(Deadline::NOW, Deadline)
    }
}

impl Cluster {
    /// Passes an input to the gossip protocol and executes its outputs.
    pub fn gossip(&mut self, now: Now, ledger: &mut Ledger, input: Input) {
        let outputs = self.dissemination.gossip.handle(
            now.mono,
            input,
            &LocalRecords(&ledger.store, self.watermarks.shadow.as_ref()),
        );
        for output in outputs {
            match output {
                Output::Send { to, message } => ledger.out.send(to, Message::Gossip(message)),
                Output::Deliver { from, records, source } => self.merge_queue.push_records(from, records, source),
                Output::Exchanged { peer, began } => self.merge_queue.push_session_end(peer, began),
            }
        }
    }

    /// Publishes new local records, or holds them back until they are durable.
    pub fn publish_new_records(&mut self, now: Now, ledger: &mut Ledger) {
        let mut ready = Vec::new();
        for news in ledger.store.take_news() {
            self.partitions.note_own_records(&ledger.store, &news.records);
            match news.after {
                Some(batch) if batch > ledger.durable => self.dissemination.held_back.push_back((batch, news.records)),
                _ => ready.extend(news.records),
            }
        }
        self.publish(now, ledger, ready);
    }

    /// Publishes the held-back records up to the batch `durable`.
    pub fn publish_durable(&mut self, now: Now, ledger: &mut Ledger, durable: PersistId) {
        let mut records = Vec::new();
        while self.dissemination.held_back.front().is_some_and(|(batch, _)| *batch <= durable) {
            records.extend(self.dissemination.held_back.pop_front().into_iter().flat_map(|(_, records)| records));
        }
        self.publish(now, ledger, records);
    }

    fn publish(&mut self, now: Now, ledger: &mut Ledger, records: Vec<Verified>) {
        if !records.is_empty() && self.watermarks.shadow.is_none() {
            self.gossip(now, ledger, Input::Publish(records));
        }
    }
}
