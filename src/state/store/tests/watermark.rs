//! Tombstone garbage collection: deleted objects never return, and a node that was away too long adopts the cluster's
//! state.
//!
//! The tests use a small simulation: stores that sync as nodes do, a register that they learn about late, delayed and
//! duplicated frames, and one node that is offline.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use skein_base::ids::Uid;

use super::super::record::RecordId;
use super::super::tombstones::DisplacedKind;
use super::epochs::{compact, set};
use super::*;

/// Records in transit, with their sender and its GC progress.
struct Frame {
    to: usize,
    from: usize,
    progress: WatermarkProgress,
    records: Vec<Vec<u8>>,
}

struct World {
    random: StdRng,
    rigs: Vec<Rig>,
    /// The value of the quorum register.
    register: Watermark,
    /// The uids in the batches that the register names.
    batched: BTreeMap<u64, Vec<Uid>>,
    /// The node that is offline.
    offline: Option<usize>,
    in_flight: Vec<Frame>,
    /// The deleted objects.
    deleted: BTreeSet<Uid>,
    /// The number of local-only changes that rejoining nodes reported.
    displaced: usize,
    number: u64,
}

fn owned(name: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": name, "namespace": "shop", "labels": {"pod-template-hash": name},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "controller": true,
                "uid": Uid([4; 16])}]},
        "spec": {"replicas": 1}})
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let count = random.random_range(3..=5);
        let mut rigs: Vec<Rig> = (1..=count).map(Rig::bare).collect();
        for name in ["default", "shop"] {
            rigs[0].create(namespace(name));
        }
        let first = rigs[0].disk.clone();
        for rig in &mut rigs[1..] {
            first.iter().for_each(|record| drop(rig.merge(record)));
            rig.flush();
        }
        let (register, deleted) = (Watermark::default(), BTreeSet::new());
        Self {
            random,
            rigs,
            register,
            batched: BTreeMap::new(),
            offline: None,
            in_flight: Vec::new(),
            deleted,
            displaced: 0,
            number: 0,
        }
    }

    fn random_online_node(&mut self) -> usize {
        loop {
            let index = self.random.random_range(0..self.rigs.len());
            if Some(index) != self.offline {
                return index;
            }
        }
    }

    /// Performs a random user write on a node, which may be the offline one.
    fn write(&mut self, index: usize) {
        let name = format!("x{}", self.random.random_range(0..6));
        let what = self.random.random_range(0..10);
        let rig = &mut self.rigs[index];
        rig.wait(Duration::from_millis(7));
        self.number += 1;
        let (key, object) = match what {
            0 => (Key::cluster(&kinds::NAMESPACE, name.clone()), namespace(&name)),
            1..=3 => (Key::new(&kinds::REPLICA_SET, "shop", name.clone()), owned(&name)),
            _ => (map_key(&name), config_map(&name, json!({"k": self.number.to_string()}))),
        };
        let published_uid = rig.store.snapshot().get(&key).map(|entry| entry.uid);
        let change = match published_uid {
            None => create(object),
            Some(uid) if self.random.random_bool(0.5) => {
                self.deleted.insert(uid);
                remove(&key)
            }
            Some(_) => update(object),
        };
        rig.commit(change).expect("a plain change");
    }

    /// Returns whether node `to` accepts records from a sender with this `progress`.
    fn accepts(&self, to: usize, progress: WatermarkProgress) -> bool {
        let own = self.rigs[to].store.required_progress();
        progress.acked >= own.floor && progress.cleared >= own.cleared
    }

    /// Broadcasts a node's new records. They arrive late, and possibly twice.
    fn broadcast(&mut self, from: usize) {
        let news: Vec<Vec<u8>> = self.rigs[from]
            .store
            .take_news()
            .into_iter()
            .flat_map(|news| news.records)
            .map(|record| record.record().raw.to_vec())
            .collect();
        self.rigs[from].flush();
        if news.is_empty() || Some(from) == self.offline {
            return;
        }
        let progress = self.rigs[from].store.watermark_progress();
        for to in (0..self.rigs.len()).filter(|to| *to != from && Some(*to) != self.offline) {
            let mut records = news.clone();
            if self.random.random_bool(0.3) {
                records.reverse();
            }
            self.in_flight.push(Frame { to, from, progress, records });
        }
    }

    fn arrive(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.in_flight.len());
        let twice = self.random.random_bool(0.5);
        let lost = self.random.random_bool(0.1);
        let Frame { to, from, progress, records } = &self.in_flight[at];
        let (to, progress) = (*to, *progress);
        let gone = self.offline == Some(to) || self.offline == Some(*from);
        if !lost && !gone && !self.rigs[to].store.is_too_old() && self.accepts(to, progress) {
            for record in records.clone() {
                let _ = self.rigs[to].merge(&record);
            }
            self.rigs[to].flush();
        }
        if !twice || lost || gone {
            self.in_flight.swap_remove(at);
        }
    }

    fn holdings(&self, index: usize) -> BTreeSet<RecordId> {
        self.rigs[index].store.record_ids().into_iter().collect()
    }

    /// Runs a full anti-entropy session, or a rejoin if one of the nodes is too old.
    fn exchange(&mut self, a: usize, b: usize) {
        let all = [self.rigs[a].store.watermark_progress(), self.rigs[b].store.watermark_progress()];
        let too_old = [a, b].map(|index| self.rigs[index].store.is_too_old());
        if too_old[0] || too_old[1] {
            return self.rejoin(a, b, too_old);
        }
        if !self.accepts(a, all[1]) || !self.accepts(b, all[0]) {
            return;
        }
        let ids = [self.holdings(a), self.holdings(b)];
        let given = |from: usize, ids: &BTreeSet<RecordId>| self.rigs[from].store.records_of(ids);
        let to_b = given(a, &ids[0].difference(&ids[1]).copied().collect());
        let to_a = given(b, &ids[1].difference(&ids[0]).copied().collect());
        for (to, records, other) in [(a, to_a, all[1]), (b, to_b, all[0])] {
            for record in records {
                let _ = self.rigs[to].merge(&record);
            }
            self.rigs[to].store.ack(other.acked);
            self.rigs[to].flush();
        }
    }

    fn rejoin(&mut self, a: usize, b: usize, too_old: [bool; 2]) {
        let (old, other) = if too_old[0] { (a, b) } else { (b, a) };
        let (progress, own) = (self.rigs[other].store.watermark_progress(), self.rigs[old].store.watermark_progress());
        let ahead = progress.cleared > self.rigs[old].store.required_progress().cleared;
        if too_old == [true, true] || progress.acked < self.register.floor || ahead {
            return;
        }
        assert!(own.acked < self.register.floor);
        let records = self.rigs[other].store.records_of(&self.holdings(other));
        let cluster = records.into_iter().map(|raw| Verified::read(raw).unwrap()).collect();
        let now = self.rigs[old].now;
        let gone: BTreeSet<Uid> = self.rigs[old].store.tombstones.iter().map(|(uid, _)| uid).collect();
        let displaced = self.rigs[old].store.rejoin(now, cluster);
        self.displaced += displaced.len();
        self.rigs[old].store.ack(progress.acked);
        self.rigs[old].flush();
        assert_eq!(self.rigs[old].visible(), self.rigs[other].visible());
        // A deletion that only nodes beyond the watermark knew about is discarded.
        let batched: BTreeSet<Uid> = self.batched.values().flatten().copied().collect();
        let store = &self.rigs[old].store;
        let forgotten = gone.iter().filter(|uid| !store.tombstones.has(**uid) && !batched.contains(*uid));
        for uid in forgotten {
            self.deleted.remove(uid);
        }
    }

    /// Has a random node perform the leader's next GC step.
    fn lead(&mut self) {
        let leader = self.random_online_node();
        self.learn(leader);
        let rig = &mut self.rigs[leader];
        if rig.store.is_too_old() {
            return;
        }
        if self.random.random_bool(0.5) {
            let now = rig.now;
            let Some(batch) = rig.store.close_gc_batch(now) else { return };
            rig.flush();
            assert!(rig.store.is_durable(batch));
            // Sometimes the batch is never committed.
            if self.random.random_bool(0.2) {
                return;
            }
            self.decide(leader, batch);
        } else {
            let all: Vec<WatermarkProgress> = self.rigs.iter().map(|rig| rig.store.watermark_progress()).collect();
            let floor = all.iter().map(|s| s.acked).min().unwrap();
            let young = all.iter().filter(|s| s.acked >= self.register.floor);
            let cleared = young.map(|s| s.floor).min().unwrap();
            self.register = self.register.collected(floor, cleared);
            self.learn(leader);
        }
    }

    /// Commits the next watermark.
    fn decide(&mut self, leader: usize, batch: RecordId) {
        let acked = self.rigs[leader].store.watermark_progress().acked;
        self.register = self.register.advanced(acked, batch);
        self.batched.retain(|number, _| *number <= acked);
        self.batched.insert(self.register.number, self.rigs[leader].store.batches.uids(batch));
        self.learn(leader);
        self.rigs[leader].store.ack(self.register.number);
        self.rigs[leader].flush();
    }

    fn learn(&mut self, index: usize) {
        let rig = &mut self.rigs[index];
        rig.store.set_watermark(rig.now, self.register.clone());
        rig.flush();
    }

    fn step(&mut self) {
        match self.random.random_range(0..12) {
            0..=4 => {
                let index = self.random.random_range(0..self.rigs.len());
                if !self.rigs[index].store.is_too_old() {
                    self.write(index);
                }
                self.broadcast(index);
            }
            5 | 6 => self.arrive(),
            7 => self.lead(),
            8 => {
                let index = self.random_online_node();
                self.learn(index);
            }
            9 if self.random.random_bool(0.2) => {
                let index = self.random_online_node();
                let rewritten = self.random.random_bool(0.3);
                let rig = &mut self.rigs[index];
                if rewritten {
                    rig.disk = rig.store.records().collect();
                }
                let report = rig.crash();
                assert!(report.refused.is_empty(), "{report:?}");
                rig.flush();
                // The node reads the register's file, which may be stale.
                if self.random.random_bool(0.5) {
                    self.learn(index);
                }
            }
            _ => {
                let (a, b) = (self.random_online_node(), self.random_online_node());
                if a != b {
                    self.exchange(a, b);
                }
            }
        }
        self.assert_no_resurrection();
    }

    /// Asserts that no node publishes a deleted object whose tombstone it holds or has collected.
    fn assert_no_resurrection(&self) {
        for (index, rig) in self.rigs.iter().enumerate() {
            let store = &rig.store;
            let back = store.snapshot().all().find(|e| {
                self.deleted.contains(&e.uid) && (store.batches.is_collected(e.uid) || store.tombstones.has(e.uid))
            });
            assert!(back.is_none(), "on {index}: {:?}", back.map(|entry| &entry.key));
        }
    }

    fn settle(&mut self) {
        self.offline = None;
        self.in_flight.clear();
        for _ in 0..4 {
            for index in 0..self.rigs.len() {
                self.broadcast(index);
                self.learn(index);
            }
            self.in_flight.clear();
            for a in 0..self.rigs.len() {
                for b in 0..a {
                    self.exchange(a, b);
                }
            }
        }
        for index in 1..self.rigs.len() {
            assert_eq!(self.holdings(0), self.holdings(index), "records of 0 and {index}");
            assert_eq!(self.rigs[0].visible(), self.rigs[index].visible());
        }
        let back = self.rigs[0].store.snapshot().all().find(|entry| self.deleted.contains(&entry.uid));
        assert!(back.is_none(), "{:?}", back.map(|entry| (&entry.key, entry.uid)));
    }

    /// Has a leader collect everything that can be collected.
    fn collect_all(&mut self) {
        for _ in 0..3 {
            self.learn(0);
            let now = self.rigs[0].now;
            let rig = &mut self.rigs[0];
            if let Some(batch) = rig.store.close_gc_batch(now) {
                rig.flush();
                self.decide(0, batch);
            }
            self.settle();
            let number = self.register.number;
            self.register = self.register.collected(number, 0);
            self.settle();
            self.register = self.register.collected(number, number);
            self.settle();
        }
    }
}

fn run_seed(seed: u64) -> usize {
    println!("seed {seed}");
    run_scenario(seed)
}

fn run_scenario(seed: u64) -> usize {
    let mut world = World::new(seed);
    for _ in 0..120 {
        world.step();
    }
    // One node goes offline and writes alone. The others continue, and for some seeds move the watermark past it.
    let offline_node = world.random.random_range(0..world.rigs.len());
    world.offline = Some(offline_node);
    for _ in 0..5 {
        world.write(offline_node);
        world.broadcast(offline_node);
    }
    for _ in 0..60 {
        world.step();
    }
    if seed.is_multiple_of(2) {
        let acked_before = world.rigs[offline_node].store.watermark_progress().acked;
        for _ in 0..400 {
            world.step();
            if world.register.floor > acked_before {
                break;
            }
            if world.random.random_bool(0.3) {
                let now = world.register.number;
                world.register = world.register.collected(now.saturating_sub(3), 0);
            }
        }
    }
    world.offline = None;
    for _ in 0..60 {
        world.step();
    }
    world.settle();
    world.collect_all();
    let left: Vec<_> =
        world.rigs[0].store.tombstones.iter().map(|(_, tombstone)| tombstone.birth.key.kind.kind).collect();
    assert!(left.iter().all(|kind| *kind == "Namespace") && left.len() <= 6, "kept for their incarnation: {left:?}");
    assert_eq!(world.rigs[0].store.batches.records().count(), 0, "no batch is left");
    for rig in &mut world.rigs {
        rig.crash();
        rig.store.set_watermark(rig.now, world.register.clone());
        rig.flush();
    }
    world.settle();
    world.displaced
}

/// Builds a cluster of two in which a deletion reached both nodes. One then went offline while the other collected the
/// tombstone. Returns the offline node, the online node and the register.
fn cluster_with_stale_node() -> (Rig, Rig, Watermark) {
    let (mut online_node, mut offline_node) = (Rig::new(1), Rig::bare(2));
    online_node.create(config_map("x", json!({"k": "0"})));
    offline_node.merge_all_from(&online_node);
    online_node.commit(remove(&map_key("x"))).unwrap();
    offline_node.merge_all_from(&online_node);
    let batch = online_node.store.close_gc_batch(online_node.now).expect("there is a tombstone");
    online_node.flush();
    let register = Watermark::default().advanced(0, batch).collected(1, 1).collected(1, 1);
    online_node.store.ack(1);
    online_node.store.set_watermark(online_node.now, register.clone());
    online_node.flush();
    assert_eq!((online_node.store.tombstones(), online_node.store.batches.records().count()), (0, 0));
    (offline_node, online_node, register)
}

#[test]
fn rejoined_node_does_not_resurrect_object_from_disk() {
    let (mut offline_node, online_node, register) = cluster_with_stale_node();
    offline_node.store.set_watermark(offline_node.now, register.clone());
    assert!(offline_node.store.is_too_old());
    let ids = online_node.store.record_ids().into_iter().collect();
    let cluster = online_node.store.records_of(&ids).into_iter().map(|raw| Verified::read(raw).unwrap()).collect();
    let displaced = offline_node.store.rejoin(offline_node.now, cluster);
    assert_eq!(displaced.iter().map(|d| d.kind).collect::<Vec<_>>(), [DisplacedKind::Deleted]);
    offline_node.store.ack(1);
    offline_node.flush();
    assert!(!offline_node.store.is_too_old());
    offline_node.crash();
    assert_eq!(offline_node.visible(), online_node.visible());
    assert_eq!(
        offline_node.store.watermark_progress(),
        WatermarkProgress { acked: 1, floor: 1, cleared: 1 },
        "the progress is restored without the register"
    );
}

#[test]
fn compacted_changes_are_not_reported_as_local_only() {
    let (mut offline_node, mut online_node, register) = cluster_with_stale_node();
    online_node.create(config_map("y", json!({"k": "0"})));
    online_node.create(config_map("z", json!({"k": "0"})));
    (1..5).for_each(|n| set(&mut online_node, "y", "k", &n.to_string()));
    offline_node.merge_all_from(&online_node);
    assert!(compact(&mut online_node, "y"));
    set(&mut offline_node, "z", "own", "1");
    offline_node.store.set_watermark(offline_node.now, register);
    let ids = online_node.store.record_ids().into_iter().collect();
    let cluster = online_node.store.records_of(&ids).into_iter().map(|raw| Verified::read(raw).unwrap()).collect();
    let displaced = offline_node.store.rejoin(offline_node.now, cluster);
    let names: Vec<_> =
        displaced.iter().filter(|d| d.kind != DisplacedKind::Deleted).map(|d| d.key.name.as_str()).collect();
    assert_eq!(names, ["z"], "the cluster has the changes that the decision covers");
}

#[test]
fn reported_gc_progress_is_durable() {
    let (mut offline_node, _, register) = cluster_with_stale_node();
    offline_node.store.set_watermark(offline_node.now, Watermark::default().advanced(0, RecordId([7; 16])));
    offline_node.store.ack(1);
    assert_eq!(offline_node.store.watermark_progress(), WatermarkProgress::default(), "not durable yet");
    offline_node.flush();
    assert_eq!(offline_node.store.watermark_progress().acked, 1);
    offline_node.store.set_watermark(offline_node.now, register);
    assert_eq!(offline_node.store.watermark_progress().floor, 0);
    offline_node.flush();
    assert_eq!(offline_node.store.watermark_progress(), WatermarkProgress { acked: 1, floor: 1, cleared: 1 });
}

#[test]
fn lost_records_retract_the_ack() {
    let (mut offline_node, _, _) = cluster_with_stale_node();
    offline_node.store.set_watermark(offline_node.now, Watermark::default().advanced(0, RecordId([7; 16])));
    offline_node.store.ack(1);
    offline_node.flush();
    offline_node.store.mark_records_lost();
    assert_eq!(offline_node.store.watermark_progress().acked, 0);
    assert!(!offline_node.store.is_too_old(), "the floor is still 0");
    offline_node.flush();
    offline_node.store.ack(1);
    offline_node.flush();
    assert_eq!(offline_node.store.watermark_progress().acked, 1, "after the next exchange");
}

#[test]
fn deleted_objects_never_return_under_gc() {
    let displaced: usize = (0..12).map(run_seed).sum();
    assert!(displaced > 0, "no node fell behind the watermark");
}

#[test]
#[ignore = "long: 3,000 seeds"]
fn long_deleted_objects_never_return() {
    let displaced: usize = sample::seeds(sample::size(3_000)).map(run_seed).sum();
    assert!(displaced > 0);
}
