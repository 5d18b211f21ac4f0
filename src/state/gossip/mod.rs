//! Gossip replication: best-effort broadcast, backed by anti-entropy.
//!
//! The store converges once every member has every record, in any order. Broadcasting new records gets them there
//! quickly, but messages are lost, nodes restart and networks partition. *Anti-entropy* repairs this without knowing
//! what went wrong: two members compare their full sets of records, and each sends the other what it lacks. Repeating
//! that between pairs of members spreads every record to all of them, as long as they are connected at least
//! indirectly. So anti-entropy provides correctness, and broadcast only lowers latency.
//!
//! # Broadcast
//!
//! A node numbers its batches of new records from 1 within each run (an [`Origin`]) and sends them to every connected
//! member. In a large cluster it sends them to a few random members, and each member forwards a new batch in the same
//! way once it has accepted all its records ([`Input::Accepted`]). Members retain the latest accepted batches of each
//! origin, and piggyback a version vector ([`VersionVector`]) on every probe. A member that sees a gap pulls the
//! missing batches from a peer that has them.
//!
//! In a cluster of several [`Sites`], that applies within each site, and a batch travels to each other site once.
//!
//! # Anti-entropy
//!
//! An anti-entropy session (an *exchange* in this module) runs when a peer connects or reconnects, when a gap cannot be
//! filled by a pull, and periodically. Listing every record id would cost as much as the data set, so it uses
//! range-based set reconciliation:
//!
//! 1. The members compare a fingerprint of all their record ids. If it matches, they are done.
//! 2. Otherwise they split the id space into ranges and compare a fingerprint per range. Equal ranges are skipped, and
//!    differing ones are split again until they are small.
//! 3. They compare the ids in the remaining ranges and send each other the missing records.
//!
//! The cost therefore depends on the size of the difference, not on the size of the store. [`Output::Exchanged`]
//! reports that everything the peer held at the start has been delivered.
//!
//! A member that lies about batches, with made-up numbers or other records under another's number, can only delay those
//! records until the next session. A batch that comes directly from its origin is always delivered, whatever was
//! claimed about its number.
//!
//! # Layout
//!
//! `message` defines the protocol and `wire` its encoding. `batch_log` tracks one origin's batches, and `batch_logs`
//! tracks all origins and decides what to pull. `anti_entropy` schedules sessions, and `session` runs one.
//! `fingerprint` summarizes records, `reconcile` finds the differing ranges, `transfer` sends data in parts, and
//! `refused` remembers rejected records. `sites` groups the members, and `forwarders` gets batches to other sites.
//!
//! # Invariants
//!
//! Each of these has tests.
//!
//! - Members that stay connected converge on the same records, whatever was lost.
//! - On both sides, `Exchanged` comes only after the last delivery.
//! - A session between equal stores costs three small messages.
//! - State kept for a peer is bounded by the limits next to each type, and frames from unknown peers start nothing.

mod anti_entropy;
mod batch_log;
mod batch_logs;
mod fingerprint;
mod forwarders;
mod message;
mod reconcile;
mod refused;
mod session;
mod sites;
mod transfer;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use crate::store::{PARTS, Range, RecordId, Sum, Verified};

use anti_entropy::AntiEntropy;
use batch_logs::{BatchLogs, ReceivedBatch};
use forwarders::Forwarders;
use refused::{KnownRecords, RefusedIds};
use session::Context;

pub use message::{Batch, Message, Part, Records, SessionId, SessionStep};
pub use sites::Sites;
pub use wire::{Malformed, decode_version_vector, encode_version_vector};

/// One run of a node: the source of a numbered sequence of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The node.
    pub node: NodeId,
    /// The run. A later run has a higher number.
    pub incarnation: u64,
}

/// A version vector of batches. Maps each origin node to its incarnation and the number up to which all batches were
/// received.
pub type VersionVector = BTreeMap<NodeId, (u64, u64)>;

/// An input to the gossip state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A member has connected.
    Connected(NodeId),
    /// A member has disconnected.
    Disconnected(NodeId),
    /// A message from a member.
    Received {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A member's version vector, piggybacked on a probe.
    PeerVersions {
        /// The sender.
        from: NodeId,
        /// The batches that the sender has.
        numbers: VersionVector,
    },
    /// Local records to broadcast. Those that must be durable first already are.
    Publish(Vec<Verified>),
    /// All records of a delivered batch passed the node's checks, so it may be kept for pulls and forwarded.
    Accepted(Relay),
    /// The node rejected a record. It is not requested again, and no longer counts as a difference.
    Refused(RecordId),
    /// Starts an anti-entropy session with a member now, or as soon as it connects.
    Exchange(NodeId),
    /// A timer tick, about every 100 ms.
    Tick,
}

/// An action requested by the gossip state machine.
#[derive(Clone, Debug)]
pub enum Output {
    /// Sends a message. Delivery is not guaranteed.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Merges records into the store.
    Deliver {
        /// The sender.
        from: NodeId,
        /// The records.
        records: Vec<Verified>,
        /// The path by which the records arrived.
        source: Source,
    },
    /// Everything that `peer` held at the start of an anti-entropy session has been delivered. Follows those
    /// deliveries.
    Exchanged {
        /// The peer.
        peer: NodeId,
        /// The start of the session, on this node's clock.
        began: Mono,
    },
}

/// The path by which records arrived from a peer.
#[derive(Clone, Debug)]
pub enum Source {
    /// In an anti-entropy exchange: the peer holds them in its own store.
    Exchange,
    /// In a batch, which an older build forwards unchecked. Has a [`Relay`] if the batch is new and complete.
    Batch(Option<Relay>),
}

/// A received batch that is neither kept nor forwarded until it comes back in [`Input::Accepted`].
#[derive(Clone, Debug)]
pub struct Relay {
    from: NodeId,
    origin: Origin,
    number: u64,
    records: batch_log::RawRecords,
    /// Whether the origin has asked this node to forward the batch within its site.
    is_for_site: bool,
}

/// The set of local records that anti-entropy compares. No method may scan the whole set.
pub trait RecordSet {
    /// Returns the sum of all ids.
    fn sum(&self) -> Sum;
    /// Returns the sum of each subrange of `range`.
    fn sums(&self, range: Range) -> [Sum; PARTS];
    /// Lists the ids in `range`.
    fn ids(&self, range: Range) -> Vec<RecordId>;
    /// Returns whether the set contains a record.
    fn has(&self, id: &RecordId) -> bool;
    /// Returns the number of records removed so far, by the first byte of their id.
    fn removed(&self) -> &[u64; 256];
    /// Returns the records in the set among `ids`, in an order in which they can be merged.
    fn records(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>>;
}

/// The time allowed for a delivered batch to become durable. A session vouches only for batch numbers at least this
/// old, because records that are not durable yet are not compared.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// Minimum interval between the samples of the version vector that are used to determine its age.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a batch, in bytes and in records. A larger record is sent in a batch of its own.
const MAX_BATCH_BYTES: usize = 32 << 10;
const MAX_BATCH_RECORDS: usize = 64;
/// With up to `MAX_DIRECT_PEERS` connected members, the origin sends a batch to each of them. With more, each member
/// forwards a new batch to `FANOUT` random peers, and members that were missed pull it. Other sites do not count.
const MAX_DIRECT_PEERS: usize = 16;
const FANOUT: usize = 8;

/// The sans-IO gossip state machine of one node.
#[derive(Debug)]
pub struct Gossip {
    connected: BTreeSet<NodeId>,
    random: StdRng,
    sites: Sites,
    forwarders: Forwarders,
    logs: BatchLogs,
    exchanges: AntiEntropy,
    refused: RefusedIds,
    /// The value of [`BatchLogs::numbers`] at least [`SETTLE_DELAY`] ago.
    settled: VersionVector,
    settling: VecDeque<(Mono, VersionVector)>,
}

impl Gossip {
    /// Creates the state machine for the run `me`. `seed` seeds its random choices.
    pub fn new(me: Origin, seed: u64) -> Self {
        Self {
            connected: BTreeSet::new(),
            random: StdRng::seed_from_u64(seed.rotate_left(1) ^ first_bytes(me.node)),
            sites: Sites::default(),
            forwarders: Forwarders::new(me),
            logs: BatchLogs::new(me),
            exchanges: AntiEntropy::new(me, seed),
            refused: RefusedIds::default(),
            settled: VersionVector::new(),
            settling: VecDeque::new(),
        }
    }

    /// Handles an input and returns the resulting actions, in order.
    pub fn handle(&mut self, now: Mono, input: Input, holdings: &dyn RecordSet) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Connected(peer) => {
                self.connected.insert(peer);
                self.exchange(now, holdings, &mut out, |exchanges, cx| exchanges.connected(peer, cx));
            }
            Input::Disconnected(peer) => {
                self.connected.remove(&peer);
                self.logs.disconnected(peer);
                self.exchanges.disconnected(peer);
            }
            Input::Received { from, message } => self.received(now, from, message, holdings, &mut out),
            Input::PeerVersions { from, numbers } if self.connected.contains(&from) => {
                self.logs.on_version_vector(now, from, &numbers, &self.connected);
            }
            Input::PeerVersions { .. } => {}
            Input::Publish(records) => self.publish(now, &records, &mut out),
            Input::Accepted(relay) => self.relay(&relay, &mut out),
            Input::Refused(id) => self.refused.add(id),
            Input::Exchange(peer) => {
                self.exchange(now, holdings, &mut out, |exchanges, cx| exchanges.request(peer, cx));
            }
            Input::Tick => self.tick(now, holdings, &mut out),
        }
        out
    }

    /// Drops the batches retained for pulls and aborts running sessions, because their records may have been collected
    /// by now. Peers fall back to a new anti-entropy session.
    pub fn forget_batches(&mut self) {
        self.logs.clear_retained();
        self.forwarders.clear();
        self.exchanges.interrupt();
    }

    /// Returns this node's version vector, to be sent with every probe.
    pub fn numbers(&self) -> &VersionVector {
        self.logs.numbers()
    }

    /// Sets the members' sites. With more than one, all members must understand [`Message::Forward`].
    pub fn set_sites(&mut self, sites: Sites) {
        self.sites = sites;
    }

    /// Returns whether there is a connection to `peer`.
    pub fn is_connected(&self, peer: &NodeId) -> bool {
        self.connected.contains(peer)
    }

    /// Returns the members' sites.
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Sets whether the cluster runs at the slow pace, at which periodic sessions with other sites are rarer.
    pub fn set_slow(&mut self, is_slow: bool) {
        self.exchanges.is_slow = is_slow;
    }

    /// Starts over as the run `me`, with the same sites and pace.
    pub fn restart(&mut self, me: Origin, seed: u64) {
        let former = std::mem::replace(self, Self::new(me, seed));
        self.set_slow(former.exchanges.is_slow);
        self.set_sites(former.sites);
    }

    fn publish(&mut self, now: Mono, records: &[Verified], out: &mut Vec<Output>) {
        let raws: Vec<Arc<[u8]>> = records.iter().map(|record| Arc::clone(&record.record().raw)).collect();
        for records in batches(&raws) {
            let (origin, number) = self.logs.publish(&records);
            let to = if self.has_many_local_peers() { self.random_peers(&[]) } else { self.local_peers().collect() };
            send_batch(origin, number, &records, &to, out);
            self.forwarders.send(now, number, &records, &self.sites, &self.connected, out);
        }
    }

    fn relay(&mut self, relay: &Relay, out: &mut Vec<Output>) {
        let Relay { from, origin, number, records, is_for_site } = relay;
        if !self.logs.accept(*origin, *number, records) {
            return;
        }
        let mut to = Vec::new();
        if *is_for_site {
            to.extend(self.sites.neighbours().intersection(&self.connected).filter(|peer| *peer != from));
            let reached = u32::try_from(to.len()).unwrap_or(u32::MAX);
            out.push(Output::Send { to: *from, message: Message::Forwarded { number: *number, reached } });
        }
        if self.has_many_local_peers() {
            to = self.random_peers(&[*from, origin.node]);
        }
        send_batch(*origin, *number, records, &to, out);
    }

    /// Lists the connected members that are not known to be at another site.
    fn local_peers(&self) -> impl Iterator<Item = NodeId> {
        self.connected.iter().filter(|peer| !self.sites.is_remote(peer)).copied()
    }

    fn has_many_local_peers(&self) -> bool {
        self.local_peers().nth(MAX_DIRECT_PEERS).is_some()
    }

    /// Picks random local peers to forward a batch to, other than those in `exclude`.
    fn random_peers(&mut self, exclude: &[NodeId]) -> Vec<NodeId> {
        let others = self.connected.iter().filter(|peer| !exclude.contains(peer) && !self.sites.is_remote(peer));
        others.copied().sample(&mut self.random, FANOUT)
    }

    /// Returns the delivery of a received batch, if it needs one.
    fn take_batch(
        &mut self,
        now: Mono,
        from: NodeId,
        origin: Origin,
        batch: Batch,
        is_for_site: bool,
    ) -> Option<Output> {
        let number = batch.number;
        let ReceivedBatch { records, is_duplicate, forwardable } =
            self.logs.take(now, from, origin, batch, &self.connected);
        // Batch numbers are not signed, so another member may have used this one for other records. The only copy that
        // this node is due is therefore always delivered.
        let is_from_forwarder =
            self.sites.is_remote(&origin.node) && self.sites.is_trusted(&from) && !self.has_many_local_peers();
        if records.is_empty() || is_duplicate && from != origin.node && !is_from_forwarder {
            return None;
        }
        let source = Source::Batch(forwardable.map(|records| Relay { from, origin, number, records, is_for_site }));
        Some(Output::Deliver { from, records, source })
    }

    fn received(&mut self, now: Mono, from: NodeId, message: Message, holdings: &dyn RecordSet, out: &mut Vec<Output>) {
        match message {
            Message::Batches { origin, batches } => {
                out.extend(batches.into_iter().filter_map(|batch| self.take_batch(now, from, origin, batch, false)));
            }
            Message::Forward { origin, batch } => {
                out.extend(self.take_batch(now, from, origin, batch, from == origin.node));
            }
            Message::Forwarded { number, reached } => self.forwarders.confirmed(from, number, reached as usize, out),
            // The message overtook the connection event. Start a session from this side once that arrives.
            Message::Exchange { step: SessionStep::Begin { .. }, .. } if !self.connected.contains(&from) => {
                self.exchange(now, holdings, out, |exchanges, cx| exchanges.request(from, cx));
            }
            // A reply to a disconnected peer could not be delivered.
            _ if !self.connected.contains(&from) => {}
            Message::Pull { origin, numbers } => {
                out.push(Output::Send { to: from, message: self.logs.answer(origin, &numbers) });
            }
            Message::Lacking { origin } => {
                if self.logs.lacks(now, from, origin) {
                    self.exchanges.gap(now, from);
                }
            }
            Message::Exchange { session, step } => {
                self.exchange(now, holdings, out, |exchanges, cx| exchanges.received(from, session, step, cx));
            }
        }
    }

    fn tick(&mut self, now: Mono, holdings: &dyn RecordSet, out: &mut Vec<Output>) {
        self.settle(now);
        self.forwarders.tick(now, &self.connected, out);
        self.exchange(now, holdings, out, AntiEntropy::tick);
        for repair in self.logs.repairs(now, &self.connected, &self.sites, |peer| self.exchanges.is_busy(peer)) {
            match repair {
                batch_logs::RepairRequest::Pull { from, origin, numbers } => {
                    out.push(Output::Send { to: from, message: Message::Pull { origin, numbers } });
                }
                batch_logs::RepairRequest::Exchange(peer) => self.exchanges.gap(now, peer),
            }
        }
    }

    /// Runs `action` on the sessions, then applies the version vectors of those that completed.
    fn exchange(
        &mut self,
        now: Mono,
        holdings: &dyn RecordSet,
        out: &mut Vec<Output>,
        action: impl FnOnce(&mut AntiEntropy, &mut Context<'_>),
    ) {
        let holdings = &KnownRecords { holdings, refused: &self.refused };
        let (learned, stale_refusals) = (Vec::new(), BTreeSet::new());
        let mut cx =
            Context { now, holdings, sites: &self.sites, numbers: &self.settled, out, learned, stale_refusals };
        action(&mut self.exchanges, &mut cx);
        let Context { learned, stale_refusals, .. } = cx;
        for numbers in learned {
            self.logs.cover(now, &numbers, &self.connected);
        }
        // If such a record arrives later, it is refused again.
        self.refused.forget(&stale_refusals);
    }

    /// Tracks which batch numbers are old enough for their records to be in the compared set.
    fn settle(&mut self, now: Mono) {
        while self.settling.front().is_some_and(|(at, _)| now.since(*at) >= SETTLE_DELAY) {
            self.settled = self.settling.pop_front().map(|(_, numbers)| numbers).unwrap_or_default();
        }
        let newest = self.settling.back();
        let noted = newest.map_or(&self.settled, |(_, numbers)| numbers);
        if newest.is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL) && noted != self.logs.numbers() {
            self.settling.push_back((now, self.logs.numbers().clone()));
        }
    }

    /// After a tick, returns the time until which further ticks do nothing unless another input comes.
    pub fn idle_until(&self) -> Option<Mono> {
        let is_settled = self.settling.is_empty() && self.settled == *self.logs.numbers();
        self.exchanges.idle_until().filter(|_| is_settled && self.forwarders.is_idle() && !self.logs.has_gap())
    }
}

/// Sends a batch to the given members.
fn send_batch(origin: Origin, number: u64, records: &Arc<[Arc<[u8]>]>, to: &[NodeId], out: &mut Vec<Output>) {
    for to in to {
        let batches = vec![Batch { number, records: Records::Raw(Arc::clone(records)) }];
        out.push(Output::Send { to: *to, message: Message::Batches { origin, batches } });
    }
}

/// Mixed into the seed, so that nodes with the same seed make different random choices.
fn first_bytes(node: NodeId) -> u64 {
    node.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Splits records into batches.
fn batches(records: &[Arc<[u8]>]) -> Vec<Arc<[Arc<[u8]>]>> {
    let mut batches = Vec::new();
    let (mut first, mut bytes) = (0, 0);
    for (at, record) in records.iter().enumerate() {
        if at > first && (bytes + record.len() > MAX_BATCH_BYTES || at - first == MAX_BATCH_RECORDS) {
            batches.push(records[first..at].into());
            (first, bytes) = (at, 0);
        }
        bytes += record.len();
    }
    if first < records.len() {
        batches.push(records[first..].into());
    }
    batches
}
