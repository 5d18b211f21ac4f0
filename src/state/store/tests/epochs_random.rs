//! Property tests of history compaction: replicas converge and lose nothing, in any order of events.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::epochs::{assert_converged, converge, send_missing, set};
use super::*;

/// One step of a random scenario.
#[derive(Clone, Debug)]
enum Step {
    /// A node writes a new field of its own and the shared field.
    Edit { node: usize },
    /// A node removes the shared field.
    Drop { node: usize },
    /// A node sends another a shuffled subset of its records, with duplicates.
    Send { from: usize, to: usize, seed: u64 },
    /// A node syncs with a majority and records the length of the history.
    Note { node: usize, offset: usize },
    /// A node compacts the history up to the recorded length.
    Compact { node: usize },
    /// A node crashes.
    Crash { node: usize },
}

fn step(nodes: usize) -> impl Strategy<Value = Step> {
    let node = 0..nodes;
    prop_oneof![
        8 => node.clone().prop_map(|node| Step::Edit { node }),
        2 => node.clone().prop_map(|node| Step::Drop { node }),
        6 => (node.clone(), node.clone(), any::<u64>()).prop_map(|(from, to, seed)| Step::Send { from, to, seed }),
        3 => (node.clone(), 0..nodes).prop_map(|(node, offset)| Step::Note { node, offset }),
        3 => node.clone().prop_map(|node| Step::Compact { node }),
        1 => node.prop_map(|node| Step::Crash { node }),
    ]
}

struct World {
    nodes: Vec<Rig>,
    notes: BTreeMap<usize, CompactionCandidate>,
    /// The acknowledged writes that are never overwritten.
    written: Vec<(String, String)>,
    compactions: usize,
    /// Whether a node compacts only changes that a majority holds.
    needs_majority: bool,
}

impl World {
    fn new(count: usize, needs_majority: bool) -> Self {
        let mut first = Rig::new(1);
        first.create(config_map("x", json!({"k": "0"})));
        let others = (2..=count).map(|n| {
            let mut rig = Rig::bare(u8::try_from(n).unwrap());
            rig.merge_all_from(&first);
            rig
        });
        let others: Vec<Rig> = others.collect();
        let nodes = std::iter::once(first).chain(others).collect();
        Self { nodes, notes: BTreeMap::new(), written: Vec::new(), compactions: 0, needs_majority }
    }

    fn sync_pair(&mut self, a: usize, b: usize) {
        if let Ok([a, b]) = self.nodes.get_disjoint_mut([a, b]) {
            send_missing(a, b);
            send_missing(b, a);
        }
    }

    fn candidate(&self, node: usize) -> CompactionCandidate {
        let rig = &self.nodes[node];
        let uid = rig.entry(&map_key("x")).uid;
        let object = &rig.store.objects[&uid];
        let epoch = object.epoch.as_ref().map_or(1, |epoch| epoch.name.number);
        CompactionCandidate { uid, epoch, changes: object.changes.len() }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Edit { node } => {
                let (key, value) = (format!("own-{}", self.written.len()), self.written.len().to_string());
                set(&mut self.nodes[node], "x", &key, &value);
                set(&mut self.nodes[node], "x", "k", &value);
                self.written.push((key, value));
            }
            Step::Drop { node } => {
                let rig = &mut self.nodes[node];
                let mut object = rig.get(&map_key("x")).unwrap();
                object["data"].as_object_mut().unwrap().remove("k");
                rig.update(object);
            }
            Step::Send { from, to, seed } => self.send(from, to, seed),
            Step::Note { node, offset } => {
                let count = self.nodes.len();
                for n in 0..count / 2 {
                    self.sync_pair(node, (node + 1 + (offset + n) % (count - 1)) % count);
                }
                self.notes.insert(node, self.candidate(node));
            }
            Step::Compact { node } => {
                let free = (!self.needs_majority).then(|| self.candidate(node));
                if let Some(at) = self.notes.remove(&node).or(free) {
                    let rig = &mut self.nodes[node];
                    self.compactions += usize::from(rig.store.compact(rig.now, at));
                    rig.flush();
                }
            }
            Step::Crash { node } => {
                self.notes.remove(&node);
                assert_eq!(self.nodes[node].crash().refused, []);
                self.nodes[node].flush();
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, seed: u64) {
        use rand::seq::SliceRandom;
        use rand::{RngExt, SeedableRng};
        let Ok([from, to]) = self.nodes.get_disjoint_mut([from, to]) else { return };
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let ids = from.store.record_ids().into_iter().filter(|_| random.random_bool(0.7)).collect();
        let mut records = from.store.records_of(&ids);
        records.extend(records.iter().filter(|_| random.random_bool(0.2)).cloned().collect::<Vec<_>>());
        records.shuffle(&mut random);
        for record in records {
            to.merge(&record).unwrap();
        }
        to.flush();
    }

    fn finish(mut self) {
        converge(&mut self.nodes);
        assert_converged(&self.nodes);
        for node in &mut self.nodes {
            assert_eq!(node.crash().refused, []);
            node.flush();
            assert!(node.store.waiting() == 0 || !self.needs_majority);
        }
        if !self.needs_majority {
            // A WAL that has not been rewritten yet may hold changes that decisions on both sides of a partition
            // dropped.
            converge(&mut self.nodes);
        }
        assert_converged(&self.nodes);
        if self.needs_majority {
            let data = &self.nodes[0].get(&map_key("x")).unwrap()["data"];
            for (key, value) in &self.written {
                assert_eq!(data[key], **value, "{key} was acknowledged");
            }
        }
    }
}

fn run_scenario(nodes: usize, needs_majority: bool, steps: Vec<Step>) -> usize {
    let mut world = World::new(nodes, needs_majority);
    for step in steps {
        world.apply(step);
    }
    let compactions = world.compactions;
    world.finish();
    compactions
}

fn scenarios(max_steps: usize) -> impl Strategy<Value = (usize, Vec<Step>)> {
    (3..=5_usize).prop_flat_map(move |nodes| (Just(nodes), proptest::collection::vec(step(nodes), 1..max_steps)))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn replicas_converge_and_lose_nothing((nodes, steps) in scenarios(60)) {
        run_scenario(nodes, true, steps);
    }

    #[test]
    fn replicas_converge_with_uncoordinated_compaction((nodes, steps) in scenarios(40)) {
        run_scenario(nodes, false, steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sample::size(1_500), ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long: thousands of scenarios"]
    fn long_replicas_converge_and_lose_nothing((nodes, steps) in scenarios(200)) {
        run_scenario(nodes, true, steps);
    }

    #[test]
    #[ignore = "long: thousands of scenarios"]
    fn long_replicas_converge_with_uncoordinated_compaction((nodes, steps) in scenarios(120)) {
        run_scenario(nodes, false, steps);
    }
}

/// Regression test. Node 0's epoch loses, so its latest change has to wait, because it depends on a change that only
/// the losing epoch covers. The node's next change does not depend on the waiting one, so a clock that covers the next
/// change must not also cover the waiting one.
#[test]
fn waiting_change_is_not_covered_by_authors_next_one() {
    use Step::{Compact, Crash, Edit, Note};
    let steps = vec![
        Edit { node: 2 },
        Compact { node: 2 },
        Edit { node: 2 },
        Compact { node: 1 },
        Note { node: 2, offset: 0 },
        Edit { node: 0 },
        Note { node: 0, offset: 0 },
        Edit { node: 0 },
        Edit { node: 0 },
        Edit { node: 0 },
        Note { node: 0, offset: 1 },
        Crash { node: 0 },
        Compact { node: 0 },
        Edit { node: 0 },
        Edit { node: 2 },
        Note { node: 2, offset: 0 },
        Compact { node: 2 },
        Edit { node: 0 },
        Edit { node: 0 },
    ];
    let mut world = World::new(3, false);
    steps.into_iter().for_each(|step| world.apply(step));
    assert!(world.compactions > 1, "both sides compact, and one compacts again");
    let (written, mut nodes) = (world.written.clone(), Vec::new());
    std::mem::swap(&mut nodes, &mut world.nodes);
    converge(&mut nodes);
    assert_converged(&nodes);
    let data = &nodes[0].get(&map_key("x")).unwrap()["data"];
    written.iter().for_each(|(key, value)| assert_eq!(data[key], **value, "{key} was acknowledged"));
}
