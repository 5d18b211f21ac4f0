//! Storage growth under a realistic number of edits, nodes and days.

use std::time::Duration;

use super::epochs::{assert_converged, converge, ids, send_missing};
use super::*;

/// The number of compaction checks per simulated day. A real leader checks every minute.
const CHECKS_PER_DAY: usize = 10;

/// A cluster whose last node is offline from the first day to the last. Each day the leader and two other nodes are
/// online and write; the rest return days later.
struct LongRun {
    nodes: Vec<Rig>,
    online: [usize; 3],
    days: usize,
    objects: usize,
    compactions: usize,
    edits: usize,
    /// The total size of all records ever written, in bytes.
    written: usize,
}

impl LongRun {
    fn new(nodes: usize, objects: usize) -> Self {
        let mut first = Rig::new(1);
        for n in 0..objects {
            let data: serde_json::Map<_, _> = (0..8).map(|k| (format!("key-{k}"), "v".repeat(40).into())).collect();
            first.create(config_map(&format!("m{n}"), data.into()));
        }
        let others = (2..=nodes).map(|n| {
            let mut rig = Rig::bare(u8::try_from(n).unwrap());
            rig.merge_all_from(&first);
            rig
        });
        let others: Vec<Rig> = others.collect();
        let mut nodes: Vec<Rig> = std::iter::once(first).chain(others).collect();
        nodes.iter_mut().for_each(|node| node.disk.clear());
        Self { nodes, online: [0; 3], days: 0, objects, compactions: 0, edits: 0, written: 0 }
    }

    /// Replaces two online nodes with two others, which catch up on what they missed.
    fn rotate_online_nodes(&mut self) {
        let others = self.nodes.len() - 2;
        self.online = [0, 1 + self.days % others, 1 + (self.days + others / 2) % others];
        let (leader, others) = self.nodes.split_at_mut(1);
        for at in &self.online[1..] {
            send_missing(&leader[0], &mut others[at - 1]);
            others[at - 1].disk.clear();
        }
    }

    /// Sends a node's new records to the other online nodes.
    fn broadcast(&mut self, from: usize) {
        let records = std::mem::take(&mut self.nodes[from].disk);
        self.written += records.iter().map(Vec::len).sum::<usize>();
        for at in self.online.into_iter().filter(|at| *at != from) {
            let node = &mut self.nodes[at];
            for record in &records {
                let merged = node.merge(record).unwrap();
                assert!(!matches!(merged, Merged::Waiting { .. }), "node {at} lacks something");
            }
            persist(node);
            node.disk.clear();
        }
    }

    /// Simulates a day: `edits` edits per object on rotating nodes, and the leader's compaction.
    fn day(&mut self, edits: usize) {
        self.rotate_online_nodes();
        self.days += 1;
        for part in 0..CHECKS_PER_DAY {
            for object in 0..self.objects {
                (0..edits).skip(part).step_by(CHECKS_PER_DAY).for_each(|_| self.edit(object));
            }
            for node in &mut self.nodes {
                node.wait(Duration::from_secs(86_400) / CHECKS_PER_DAY as u32);
            }
            for at in self.nodes[0].store.compaction_candidates(usize::MAX) {
                let leader = &mut self.nodes[0];
                self.compactions += usize::from(leader.store.compact(leader.now, at));
            }
            persist(&mut self.nodes[0]);
            self.broadcast(0);
        }
    }

    fn edit(&mut self, object: usize) {
        self.edits += 1;
        let node = self.online[self.edits % 3];
        let rig = &mut self.nodes[node];
        let mut value = rig.get(&map_key(&format!("m{object}"))).unwrap();
        value["data"][format!("key-{}", self.edits % 8)] = format!("{:040}", self.edits).into();
        rig.submit_as(Author::Client, update(value)).unwrap();
        persist(rig);
        self.broadcast(node);
    }

    fn held(rig: &Rig) -> usize {
        rig.store.records().map(|record| record.len()).sum()
    }

    /// Returns the size of the same objects when freshly created.
    fn fresh(&self) -> usize {
        let mut rig = Rig::new(99);
        for n in 0..self.objects {
            let data = self.nodes[0].get(&map_key(&format!("m{n}"))).unwrap()["data"].clone();
            rig.create(config_map(&format!("m{n}"), data));
        }
        Self::held(&rig)
    }

    /// Brings the offline node back with an edit of its own, and measures the stored size. Returns the excess over
    /// freshly created objects and the size without compaction, in bytes.
    fn finish(mut self) -> (usize, usize) {
        let last = self.nodes.len() - 1;
        let mut value = self.nodes[last].get(&map_key("m0")).unwrap();
        value["data"]["away"] = "mine".into();
        self.nodes[last].update(value);
        converge(&mut self.nodes);
        assert_converged(&self.nodes);
        assert_eq!(self.nodes[0].get(&map_key("m0")).unwrap()["data"]["away"], "mine");
        let newest = format!("{:040}", self.edits);
        let published = self.nodes[last].visible();
        assert!(published.iter().any(|object| object.to_string().contains(&newest)), "the last edit is there");
        let fresh = self.fresh();
        let held = self.nodes.iter().map(Self::held).max().unwrap();
        println!(
            "{} edits on {} nodes, {} compactions: {held} bytes stored (the size of a rewritten WAL), {fresh} if \
             freshly created, {} more; total written: {}",
            self.edits,
            self.nodes.len(),
            self.compactions,
            held - fresh,
            self.written
        );
        // A rewritten WAL reopens to the same store.
        let disk: Vec<Vec<u8>> = self.nodes[0].store.records().collect();
        let all = ids(&self.nodes[0]);
        self.nodes[0].disk = disk;
        assert_eq!(self.nodes[0].crash().refused, []);
        assert_eq!(ids(&self.nodes[0]), all);
        (held - fresh, self.written)
    }
}

/// Makes everything durable, without rechecking the index each time.
fn persist(rig: &mut Rig) {
    while let Some(batch) = rig.store.take_batch() {
        rig.disk.extend(batch.records);
        rig.store.persisted(batch.id);
    }
}

/// Uses fewer objects than the long test below.
#[test]
fn thirty_days_of_edits_on_ten_nodes_take_little_more_than_their_objects() {
    let mut run = LongRun::new(10, 4);
    (0..30).for_each(|_| run.day(50));
    let (more, written) = run.finish();
    // 5 MB for 200 objects.
    assert!(more < 4 * 5_000_000 / 200, "{more} bytes more");
    assert!(written > 4 * more, "{written} bytes were written: compaction keeps the store small");
}

#[test]
#[ignore = "long: 300,000 edits on ten nodes"]
fn long_thirty_days_of_ten_nodes_take_little_more_than_their_objects() {
    let objects = sample::size(200);
    let mut run = LongRun::new(10, objects);
    (0..30).for_each(|_| run.day(50));
    let (more, _) = run.finish();
    assert!(more < objects * 5_000_000 / 200, "{more} bytes more");
}

#[test]
#[ignore = "long: 365,000 edits on ten nodes"]
fn long_a_year_of_ten_nodes_takes_little_more_than_their_objects() {
    let objects = sample::size(20);
    let mut run = LongRun::new(10, objects);
    (0..365).for_each(|_| run.day(50));
    let (more, _) = run.finish();
    assert!(more < objects * 5_000_000 / 20, "{more} bytes more");
}
