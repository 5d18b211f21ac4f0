//! A simulated network of a few nodes with one clock. Every message is encoded and decoded, and every `Exchanged` is
//! verified.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use skein_base::ids::Uid;

use crate::gossip::message::SessionStep;
use crate::gossip::*;
use crate::store::record::{Draft, RecordWriter};
use crate::store::{Index, PARTS, Range, Sum};

pub const TICK: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_millis(400);

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A node's records, and the time at which each arrived.
#[derive(Default)]
pub struct TestRecords {
    pub index: Index,
    since: BTreeMap<RecordId, Mono>,
    refused: BTreeSet<RecordId>,
}

impl TestRecords {
    pub fn insert(&mut self, now: Mono, raw: &Arc<[u8]>) {
        self.since.entry(RecordId::of(raw)).or_insert(now);
        self.index.insert(raw);
    }

    pub fn remove(&mut self, id: &RecordId) {
        let raw = self.index.get(id).unwrap().shared();
        self.index.remove(&raw);
        self.since.remove(id);
    }

    pub fn ids(&self) -> Vec<RecordId> {
        self.index.ids(Range::ALL).copied().collect()
    }
}

impl RecordSet for TestRecords {
    fn sum(&self) -> Sum {
        self.index.sum()
    }

    fn sums(&self, range: Range) -> [Sum; PARTS] {
        self.index.sums(range)
    }

    fn ids(&self, range: Range) -> Vec<RecordId> {
        self.index.ids(range).copied().collect()
    }

    fn has(&self, id: &RecordId) -> bool {
        self.index.get(id).is_some()
    }

    fn removed(&self) -> &[u64; 256] {
        self.index.removed()
    }

    fn records(&self, ids: &BTreeSet<RecordId>) -> Vec<Arc<[u8]>> {
        ids.iter().filter_map(|id| self.index.get(id)).map(crate::store::Packed::shared).collect()
    }
}

pub struct Node {
    pub id: NodeId,
    pub gossip: Gossip,
    pub held: TestRecords,
    pub record_writer: RecordWriter,
    pub incarnation: u64,
    /// The start time and peer of each completed session.
    pub exchanged: Vec<(Mono, usize)>,
    key: SigningKey,
}

/// The fault model of the links.
#[derive(Clone, Copy)]
pub struct LinkFaults {
    /// The number of messages per thousand that are lost, and that are duplicated.
    pub lost: u32,
    pub duplicated: u32,
    pub delay: Duration,
    /// Maximum random extra delay.
    pub jitter: Duration,
}

pub const NO_FAULTS: LinkFaults =
    LinkFaults { lost: 0, duplicated: 0, delay: Duration::from_millis(1), jitter: Duration::ZERO };

enum Event {
    Message(usize, usize, Vec<u8>),
    PeerVersions(usize, usize, Vec<u8>),
}

pub struct World {
    pub now: Mono,
    pub nodes: Vec<Node>,
    pub faults: LinkFaults,
    /// The speed of a line that all messages share, and the time until which it is in use.
    pub time_per_byte: Duration,
    busy_until: Mono,
    pub random: StdRng,
    /// The connected pairs, smaller index first, with their connection number.
    links: BTreeMap<(usize, usize), u64>,
    queue: BTreeMap<(Mono, u64), (u64, Event)>,
    serial: u64,
    next_tick: Mono,
    next_probe: Mono,
    /// The number of messages sent by kind, and their total size in bytes.
    pub sent: BTreeMap<&'static str, usize>,
    pub bytes: usize,
    /// Selects messages that are always dropped, regardless of the fault model.
    pub drop_if: fn(usize, usize, &Message) -> bool,
}

impl World {
    /// Creates unconnected nodes whose ids increase with their index.
    pub fn new(count: u8, seed: u64) -> Self {
        let mut keys: Vec<_> = (1..=count).map(|n| SigningKey::from_bytes(&[n; 32])).collect();
        keys.sort_by_key(|key| key.verifying_key().to_bytes());
        let now = Mono(Duration::from_secs(50));
        let node = |key: SigningKey| {
            let id = NodeId(key.verifying_key().to_bytes());
            Node {
                id,
                gossip: Gossip::new(Origin { node: id, incarnation: 1 }, seed),
                held: TestRecords::default(),
                record_writer: RecordWriter::new(id, 1, key.clone()),
                incarnation: 1,
                exchanged: Vec::new(),
                key,
            }
        };
        Self {
            now,
            nodes: keys.into_iter().map(node).collect(),
            faults: NO_FAULTS,
            time_per_byte: Duration::ZERO,
            busy_until: now,
            random: StdRng::seed_from_u64(seed),
            links: BTreeMap::new(),
            queue: BTreeMap::new(),
            serial: 0,
            next_tick: now,
            next_probe: now,
            sent: BTreeMap::new(),
            bytes: 0,
            drop_if: |_, _, _| false,
        }
    }

    /// Creates nodes that are fully connected, synced and idle.
    pub fn connected(count: u8, seed: u64) -> Self {
        let mut world = Self::new(count, seed);
        for (a, b) in world.pairs() {
            world.connect(a, b);
        }
        world.run(ms(500));
        world
    }

    pub fn pairs(&self) -> Vec<(usize, usize)> {
        (0..self.nodes.len()).flat_map(|a| (a + 1..self.nodes.len()).map(move |b| (a, b))).collect()
    }

    pub fn connect(&mut self, a: usize, b: usize) {
        self.serial += 1;
        if self.links.insert((a.min(b), a.max(b)), self.serial).is_none() {
            self.input(a, Input::Connected(self.nodes[b].id));
            self.input(b, Input::Connected(self.nodes[a].id));
        }
    }

    pub fn disconnect(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a.min(b), a.max(b))).is_some() {
            self.input(a, Input::Disconnected(self.nodes[b].id));
            self.input(b, Input::Disconnected(self.nodes[a].id));
        }
    }

    /// Kills a node and restarts it with its records.
    pub fn restart(&mut self, at: usize) {
        for other in 0..self.nodes.len() {
            if other != at {
                self.disconnect(at, other);
            }
        }
        let node = &mut self.nodes[at];
        node.incarnation += 1;
        let me = Origin { node: node.id, incarnation: node.incarnation };
        node.gossip = Gossip::new(me, node.incarnation);
        node.record_writer = RecordWriter::new(node.id, node.incarnation, node.key.clone());
    }

    /// Writes records on a node without broadcasting them.
    pub fn write(&mut self, at: usize, count: usize, bytes: usize) -> Vec<Verified> {
        let now = self.now;
        let node = &mut self.nodes[at];
        let write = |_| {
            let value: Arc<[u8]> = vec![7; bytes].into();
            let fields = [("field".to_owned(), Some(value))];
            let raw = node.record_writer.write(Draft::ClientStatus(Uid::derived(&[b"object"]), 1, &fields));
            node.held.insert(now, &raw);
            Verified::read(raw).unwrap()
        };
        (0..count).map(write).collect()
    }

    /// Writes records on a node and broadcasts them.
    pub fn publish(&mut self, at: usize, count: usize, bytes: usize) {
        let records = self.write(at, count, bytes);
        self.input(at, Input::Publish(records));
    }

    /// Makes a node reject a record.
    pub fn refuse(&mut self, at: usize, id: RecordId) {
        self.nodes[at].held.refused.insert(id);
        self.input(at, Input::Refused(id));
    }

    pub fn input(&mut self, at: usize, input: Input) {
        let node = &mut self.nodes[at];
        let outputs = node.gossip.handle(self.now, input, &node.held);
        for output in outputs {
            self.output(at, output);
        }
    }

    fn output(&mut self, at: usize, output: Output) {
        match output {
            Output::Send { to, message } => {
                let to = self.index(to);
                *self.sent.entry(kind(&message)).or_default() += 1;
                let bytes = message.to_bytes();
                self.bytes += bytes.len();
                self.busy_until = self.busy_until.max(self.now) + self.time_per_byte * bytes.len() as u32;
                if !(self.drop_if)(at, to, &message) {
                    self.post(at, to, || Event::Message(at, to, bytes.clone()));
                }
            }
            Output::Deliver { records, source, .. } => {
                for record in records {
                    self.nodes[at].held.insert(self.now, &record.record().raw);
                }
                if let Source::Batch(Some(relay)) = source {
                    self.input(at, Input::Accepted(relay));
                }
            }
            Output::Exchanged { peer, began } => {
                let peer = self.index(peer);
                let missing = self.missing(at, peer, began);
                assert_eq!(missing, 0, "{at} exchanged with {peer} since {began:?} and lacks {missing}");
                self.nodes[at].exchanged.push((began, peer));
            }
        }
    }

    /// Counts the records that node `of` held at time `then` and that node `at` does not have now.
    fn missing(&self, at: usize, of: usize, then: Mono) -> usize {
        let held = self.nodes[of].held.since.iter().filter(|(_, since)| **since <= then);
        let known = |id| self.nodes[at].held.has(id) || self.nodes[at].held.refused.contains(id);
        held.filter(|(id, _)| !known(id)).count()
    }

    fn post(&mut self, from: usize, to: usize, event: impl Fn() -> Event) {
        let Some(link) = self.links.get(&(from.min(to), from.max(to))).copied() else { return };
        let LinkFaults { lost, duplicated, delay, jitter } = self.faults;
        let copies = 1 + usize::from(self.random.random_ratio(duplicated, 1_000));
        for _ in 0..copies {
            if self.random.random_ratio(lost, 1_000) {
                continue;
            }
            self.serial += 1;
            let at = self.busy_until.max(self.now) + delay + jitter.mul_f64(self.random.random_range(0.0..1.0));
            self.queue.insert((at, self.serial), (link, event()));
        }
    }

    fn index(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.id == id).expect("the node is part of the simulation")
    }

    /// Advances the simulation by `time`.
    pub fn run(&mut self, time: Duration) {
        let until = self.now + time;
        loop {
            let next = self.queue.keys().next().map_or(until, |(at, _)| *at);
            let step = next.min(self.next_tick).min(until);
            self.now = step.max(self.now);
            if step == self.next_tick {
                self.next_tick = step + TICK;
                self.tick();
            } else if next <= until && !self.queue.is_empty() {
                self.deliver();
            }
            if self.now >= until && self.queue.keys().next().is_none_or(|(at, _)| *at > until) {
                return;
            }
        }
    }

    fn tick(&mut self) {
        for at in 0..self.nodes.len() {
            self.input(at, Input::Tick);
        }
        if self.now >= self.next_probe {
            self.next_probe = self.now + PROBE_INTERVAL;
            for (a, b) in self.links.keys().copied().collect::<Vec<_>>() {
                for (from, to) in [(a, b), (b, a)] {
                    let numbers = encode_version_vector(self.nodes[from].gossip.numbers());
                    self.bytes += numbers.len();
                    self.post(from, to, || Event::PeerVersions(from, to, numbers.clone()));
                }
            }
        }
    }

    fn deliver(&mut self) {
        let Some((_, (link, event))) = self.queue.pop_first() else { return };
        let (Event::Message(from, to, bytes) | Event::PeerVersions(from, to, bytes)) = &event;
        if self.links.get(&(*from.min(to), *from.max(to))) != Some(&link) {
            return;
        }
        let id = self.nodes[*from].id;
        let input = match event {
            Event::Message(..) => Input::Received { from: id, message: Message::of_bytes(bytes).unwrap() },
            Event::PeerVersions(..) => Input::PeerVersions { from: id, numbers: decode_version_vector(bytes).unwrap() },
        };
        self.input(*to, input);
    }

    /// Runs until all nodes have the same records, and returns the elapsed time. Panics after `timeout`.
    pub fn settle(&mut self, timeout: Duration) -> Duration {
        let start = self.now;
        while !self.is_converged() {
            assert!(self.now.since(start) < timeout, "not converged after {timeout:?}: {:?}", self.counts());
            self.run(ms(10));
        }
        self.now.since(start)
    }

    pub fn is_converged(&self) -> bool {
        let first = self.nodes[0].held.ids();
        self.nodes.iter().all(|node| node.held.ids() == first)
    }

    pub fn counts(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.held.since.len()).collect()
    }

    pub fn count(&self, kind: &str) -> usize {
        self.sent.get(kind).copied().unwrap_or(0)
    }
}

pub fn kind(message: &Message) -> &'static str {
    match message {
        Message::Batches { .. } => "batches",
        Message::Forward { .. } => "forward",
        Message::Forwarded { .. } => "forwarded",
        Message::Pull { .. } => "pull",
        Message::Lacking { .. } => "lacking",
        Message::Exchange { step, .. } => match step {
            SessionStep::Begin { .. } => "begin",
            SessionStep::Reply { .. } => "reply",
            SessionStep::Busy { .. } => "busy",
            SessionStep::Ids { .. } => "ids",
            SessionStep::Probes { .. } => "probes",
            SessionStep::Listed { .. } => "listed",
            SessionStep::Want { .. } => "want",
            SessionStep::Records { .. } => "records",
            SessionStep::Ack { .. } => "ack",
        },
    }
}
