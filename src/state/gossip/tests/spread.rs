//! Measures how long a write takes to reach all members of a large cluster, through forwarded batches and pulls.
//!
//! Links have 1 to 20 ms of latency and 1% loss. Each member has a 100 Mbit/s uplink and a disk with 5 ms of latency,
//! and sends its version vector to eight others every 0.4 s. Anti-entropy is stubbed out.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use skein_base::ids::Uid;

use crate::gossip::message::SessionStep;
use crate::gossip::*;
use crate::store::record::{Draft, RecordWriter};

use super::world::{TICK, TestRecords, ms};

const DISK_LATENCY: Duration = Duration::from_millis(5);
const NANOS_PER_BYTE: u64 = 80;

enum Event {
    Arrives { from: usize, to: usize, message: Message },
    PeerVersions { from: usize, to: usize, numbers: VersionVector },
}

struct Member {
    id: NodeId,
    gossip: Gossip,
    held: TestRecords,
    /// The time until which the member's uplink is busy.
    busy_until: Mono,
}

struct Cluster {
    now: Mono,
    members: Vec<Member>,
    indices: BTreeMap<NodeId, usize>,
    queue: BTreeMap<(Mono, u64), Event>,
    serial: u64,
    random: StdRng,
    writes: BTreeMap<RecordId, (Mono, Verified)>,
    /// For each record, the time from its publication until the last member had it on disk.
    slowest: BTreeMap<RecordId, Duration>,
    delivered: usize,
    sent: usize,
    next_tick: Mono,
    ticks: u64,
}

impl Cluster {
    fn new(count: usize, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let member = |_| {
            let id = NodeId(random.random());
            let gossip = Gossip::new(Origin { node: id, incarnation: 1 }, seed);
            Member { id, gossip, held: TestRecords::default(), busy_until: Mono::default() }
        };
        let members: Vec<Member> = (0..count).map(member).collect();
        let now = Mono(Duration::from_secs(50));
        let mut cluster = Self {
            now,
            indices: members.iter().map(|member| member.id).zip(0..).collect(),
            members,
            queue: BTreeMap::new(),
            serial: 0,
            random,
            writes: BTreeMap::new(),
            slowest: BTreeMap::new(),
            delivered: 0,
            sent: 0,
            next_tick: now,
            ticks: 0,
        };
        let ids: Vec<NodeId> = cluster.members.iter().map(|member| member.id).collect();
        for at in 0..count {
            for id in ids.iter().filter(|id| **id != ids[at]) {
                cluster.input(at, Input::Connected(*id));
            }
        }
        // Run until all initial sessions are done.
        cluster.run(TICK * u32::try_from(count / 4 + 5).unwrap());
        cluster
    }

    fn input(&mut self, at: usize, input: Input) {
        let member = &mut self.members[at];
        for output in member.gossip.handle(self.now, input, &member.held) {
            match output {
                Output::Send { to, message } => self.send(at, self.indices[&to], message),
                Output::Deliver { records, source, .. } => {
                    records.iter().for_each(|record| self.deliver(at, record));
                    if let Source::Batch(Some(relay)) = source {
                        self.input(at, Input::Accepted(relay));
                    }
                }
                Output::Exchanged { .. } => {}
            }
        }
    }

    fn deliver(&mut self, at: usize, record: &Verified) {
        if self.members[at].held.has(&record.id()) {
            return;
        }
        self.members[at].held.insert(self.now, &record.record().raw);
        let took = self.now.since(self.writes[&record.id()].0) + DISK_LATENCY;
        let slowest = self.slowest.entry(record.id()).or_default();
        *slowest = took.max(*slowest);
        self.delivered += 1;
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        match message {
            Message::Exchange { session, step: SessionStep::Begin { .. } } => {
                let step = SessionStep::Reply { buckets: None, numbers: VersionVector::new() };
                let from_peer = self.members[to].id;
                self.input(from, Input::Received { from: from_peer, message: Message::Exchange { session, step } });
            }
            Message::Exchange { .. } => {}
            message => {
                self.sent += 1;
                let bytes = message.to_bytes().len() as u64 + 60;
                let start = self.members[from].busy_until.max(self.now);
                self.members[from].busy_until = start + Duration::from_nanos(bytes * NANOS_PER_BYTE);
                if !self.random.random_ratio(1, 100) {
                    let at = self.members[from].busy_until + self.link(from, to);
                    let message = self.read(message);
                    self.post(at, Event::Arrives { from, to, message });
                }
            }
        }
    }

    /// Returns a link's latency, which is constant and the same in both directions.
    fn link(&self, one: usize, other: usize) -> Duration {
        let hash = (one.min(other) * 7_919 + one.max(other) * 104_729) as u64 % 19_000;
        Duration::from_micros(1_000 + hash)
    }

    /// Returns the message as the recipient decodes it, without verifying each signature a thousand times.
    fn read(&self, message: Message) -> Message {
        let Message::Batches { origin, mut batches } = message else { return message };
        for batch in &mut batches {
            if let Records::Raw(raws) = &batch.records {
                let records = raws.iter().map(|raw| self.writes[&RecordId::of(raw)].1.clone()).collect();
                batch.records = Records::Verified { records, left_out: 0 };
            }
        }
        Message::Batches { origin, batches }
    }

    fn post(&mut self, at: Mono, event: Event) {
        self.serial += 1;
        self.queue.insert((at, self.serial), event);
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            let next = self.queue.keys().next().map_or(until, |(at, _)| *at).min(self.next_tick).min(until);
            self.now = next;
            if next == self.next_tick {
                self.next_tick = next + TICK;
                self.tick();
            } else if let Some(event) = self.queue.first_entry().filter(|event| event.key().0 <= next) {
                match event.remove() {
                    Event::Arrives { from, to, message } => {
                        let from = self.members[from].id;
                        self.input(to, Input::Received { from, message });
                    }
                    Event::PeerVersions { from, to, numbers } => {
                        let from = self.members[from].id;
                        self.input(to, Input::PeerVersions { from, numbers });
                    }
                }
            }
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        for at in 0..self.members.len() {
            self.input(at, Input::Tick);
            // Every fourth tick, staggered by member.
            for _ in 0..if (self.ticks + at as u64).is_multiple_of(4) { 8 } else { 0 } {
                let to = self.random.random_range(0..self.members.len());
                if to != at && !self.random.random_ratio(1, 100) {
                    let numbers = self.members[at].gossip.numbers().clone();
                    let arrives = self.now + self.link(at, to);
                    self.post(arrives, Event::PeerVersions { from: at, to, numbers });
                }
            }
        }
    }

    fn write(&mut self, at: usize, count: usize) {
        let key = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
        let author = NodeId(key.verifying_key().to_bytes());
        let mut record_writer = RecordWriter::new(author, 1, key);
        let mut records = Vec::new();
        for _ in 0..count {
            let fields = [("field".to_owned(), Some(Arc::from(vec![7; 800])))];
            let raw = record_writer.write(Draft::ClientStatus(Uid(self.random.random()), 1, &fields));
            let record = Verified::read(raw).unwrap();
            self.members[at].held.insert(self.now, &record.record().raw);
            self.writes.insert(record.id(), (self.now, record.clone()));
            records.push(record);
        }
        self.input(at, Input::Publish(records));
    }

    /// Runs until every member has every record, and returns the sorted latencies.
    fn times(&mut self) -> Vec<Duration> {
        while self.delivered < self.writes.len() * (self.members.len() - 1) {
            self.run(ms(10));
        }
        let mut times: Vec<Duration> = std::mem::take(&mut self.slowest).into_values().collect();
        times.sort_unstable();
        times
    }
}

/// Writes single records on different members, then a burst on one. Returns the p99 latency of each phase.
fn spread(count: usize, writes: usize, burst: usize) -> (Duration, Duration) {
    let mut cluster = Cluster::new(count, 1);
    for n in 0..writes {
        cluster.write(n * 31 % count, 1);
        cluster.run(ms(40));
    }
    let (quiet, sent) = (cluster.times(), cluster.sent);
    cluster.write(0, burst);
    let busy = cluster.times();
    let at = |times: &[Duration], share: usize| times[(times.len() * share).div_ceil(100) - 1];
    println!(
        "{count} members: a write to all p50 {:?}, p99 {:?}, worst {:?}, {} messages a write a member; {burst} at once: \
         p50 {:?}, p99 {:?}",
        at(&quiet, 50),
        at(&quiet, 99),
        at(&quiet, 100),
        sent / (writes * count),
        at(&busy, 50),
        at(&busy, 99),
    );
    (at(&quiet, 99), at(&busy, 99))
}

#[test]
fn a_write_is_on_all_of_100_members_within_a_second() {
    let (quiet, busy) = spread(100, 100, 200);
    assert!(quiet <= ms(1_000), "{quiet:?}");
    assert!(busy <= ms(1_000), "{busy:?}");
}

#[test]
#[ignore = "long: a thousand members"]
fn long_a_write_is_on_all_of_1_000_members_within_two_and_a_half_seconds() {
    let (quiet, busy) = spread(1_000, 100, 200);
    assert!(quiet <= ms(2_500), "{quiet:?}");
    assert!(busy <= ms(2_500), "{busy:?}");
}
