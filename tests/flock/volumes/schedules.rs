//! The real controllers, chores and kubelet's check in random orders, without the nodes around them, so that the orders can be many.
//!
//! Harsher than a cluster: every node takes itself for the leader, each sees deeds and other objects late by amounts of their own, what
//! a keeper asks for arrives late, and users put pods anywhere and delete them by force. Milder: objects have one history.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use skein::controllers::{Controller, reconcile};
use skein::ids::{Revision, Uid};
use skein::kubelet::lasting;
use skein::object::{Key, kinds};
use skein::storage::{self, Deed, PROMOTE, class, disk};
use skein::store::{Change, Entry, Snapshot, UNREACHABLE};
use skein::time::{Mono, Now, Wall};

use super::shelves::{NODES, Shelves};
use crate::seeds::planted_bugs_are_caught;

const STEPS: usize = 150;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    DeedsMerge,
    NobodyWaitsForContainers,
}

#[derive(Default)]
struct Run {
    bug: Option<Bug>,
    truth: BTreeMap<Key, Arc<Entry>>,
    /// What has happened to other objects and to deeds, and how much of either each node has seen.
    logs: [Vec<(Key, Option<Arc<Entry>>)>; 2],
    seen: [[usize; 2]; 3],
    views: [Snapshot; 3],
    asked: [Option<Change>; 3],
    /// The pod that runs on each node, and on which tenure.
    running: [Option<(Uid, u32)>; 3],
    /// The last tenure that began with a promotion.
    promoted: u32,
    shelves: Shelves,
}

fn claim() -> Key {
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data")
}

fn pod() -> Key {
    Key::new(&kinds::POD, "default", "db")
}

impl Run {
    fn new(bug: Option<Bug>) -> Self {
        let mut run = Self { bug, ..Self::default() };
        for node in NODES {
            run.apply(storage::create(
                Key::cluster(&kinds::NODE, node),
                json!({"metadata": {"annotations": {disk::CAPACITY: "9Gi"}}}),
            ));
        }
        run.apply(storage::create(Key::cluster(&kinds::STORAGE_CLASS, "local"), class::built_in(&Snapshot::default())));
        run.apply(storage::create(
            claim(),
            json!({"metadata": {"annotations": {"skein.dev/copies": "2"}}, "spec": {}, "status": {}}),
        ));
        run
    }

    fn apply(&mut self, change: Change) {
        let (key, revision) = (change.key().clone(), Revision((self.logs[0].len() + self.logs[1].len()) as u64));
        let (old, is_deed) = (self.truth.get(&key), Deed::is_at(&key));
        let merges = is_deed && self.bug == Some(Bug::DeedsMerge);
        let object = match (change, old) {
            (Change::Create { mut object, .. }, _) if old.is_none() || merges => {
                object["metadata"]["uid"] = json!(Uid::derived(&[&revision.0.to_be_bytes()]));
                Some(object)
            }
            (Change::Update { object, when, .. }, Some(old)) if merges || when.revision == Some(old.revision) => {
                Some(object)
            }
            (Change::Status { status, when, .. }, Some(old)) if when.revision == Some(old.revision) => {
                let mut object = old.value();
                object["status"] = status;
                Some(object)
            }
            (Change::Delete { options, .. }, Some(old)) if options.when.uid == Some(old.uid) => None,
            _ => return,
        };
        let entry = object.map(|object| Arc::new(Entry::of(key.clone(), revision, &object)));
        if let Some(deed) = entry.as_ref().and_then(Deed::read).filter(|deed| deed.given_by.is_none()) {
            self.promoted = deed.tenure;
        }
        self.truth.remove(&key);
        self.truth.extend(entry.clone().map(|entry| (key.clone(), entry)));
        self.logs[usize::from(is_deed)].push((key, entry));
    }

    fn patch(&mut self, key: &Key, patch: &Value) {
        let mut object = self.truth[key].value();
        json_patch::merge(&mut object, patch);
        self.apply(storage::update(&self.truth[key], object));
    }

    fn hear(&mut self, host: usize, log: usize) {
        let view = &mut self.views[host];
        for (key, entry) in &self.logs[log][std::mem::replace(&mut self.seen[host][log], self.logs[log].len())..] {
            view.show(key, entry.clone(), view.revision().next());
        }
    }

    fn lead(&mut self, host: usize, volume: &str) {
        let now = Now { mono: Mono::default(), wall: Wall(0) };
        for (controller, key) in
            [(Controller::Claim, claim()), (Controller::Volume, Key::cluster(&kinds::PERSISTENT_VOLUME, volume))]
        {
            reconcile(controller, &self.views[host], &key, now)
                .changes
                .into_iter()
                .for_each(|change| self.apply(change));
        }
    }

    fn run_pod(&mut self, host: usize, volume: &str, is_quick: bool) {
        let view = &self.views[host];
        if let Some((uid, _)) = self.running[host] {
            self.shelves.write(host);
            self.running[host].take_if(|_| is_quick && view.by_uid(uid).is_none());
        } else if let Some(pod) = view.on_node(NODES[host]).next()
            && lasting::find(view, NODES[host], &pod.typed().expect("it is a pod")).is_ok()
        {
            let tenure = Deed::of(view, volume).expect("it has one").tenure;
            self.running[host] = self.shelves.held(host).tenures.contains(&tenure).then_some((pod.uid, tenure));
        }
    }

    fn user(&mut self, host: usize, gives_up: bool) {
        if gives_up {
            for node in NODES {
                let taints =
                    Vec::from_iter((node == NODES[host]).then(|| json!({"key": UNREACHABLE, "effect": "NoSchedule"})));
                self.patch(&Key::cluster(&kinds::NODE, node), &json!({"spec": {"taints": taints}}));
            }
            return self.patch(&claim(), &json!({"metadata": {"annotations": {PROMOTE: "true"}}}));
        }
        if let Some(old) = self.truth.get(&pod()) {
            self.apply(storage::delete(old));
        }
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        self.apply(storage::create(
            pod(),
            json!({"spec": {"nodeName": NODES[host], "volumes": volumes}, "status": {"phase": "Pending"}}),
        ));
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<Shelves, String> {
    let (mut run, mut random) = (Run::new(bug), StdRng::seed_from_u64(seed));
    let volume = format!("pvc-{}", run.truth[&claim()].uid);
    for step in 0..STEPS {
        let host = random.random_range(0..3);
        if step < 12 || random.random_bool(0.06) {
            run.user(host, step > 50 && seed % 2 == 1 && random.random_bool(0.5));
        }
        (0..2).filter(|_| random.random_bool(0.7)).for_each(|log| run.hear(host, log));
        if random.random_bool(0.4) {
            run.lead(host, &volume);
        }
        run.run_pod(host, &volume, random.random_bool(0.3));
        if run.asked[host].is_none() {
            let is_hasty = |tenure| {
                bug == Some(Bug::NobodyWaitsForContainers)
                    && Deed::of(&run.views[host], &volume).is_some_and(|d| d.tenure == tenure)
            };
            let runs = run.running[host].is_some_and(|(_, tenure)| !is_hasty(tenure));
            run.asked[host] =
                run.shelves.chore(&run.views, host, Some((host + random.random_range(1..3)) % 3), runs)?;
        }
        if let Some(change) = run.asked[host].take_if(|_| random.random_bool(0.7)) {
            run.apply(change);
        }
        // Who was given up writes to a folder that is the volume no more.
        if run.running.iter().flatten().filter(|(_, tenure)| *tenure >= run.promoted).count() > 1 {
            return Err(format!("two writers at step {step}"));
        }
    }
    Ok(run.shelves)
}

fn all_keep_the_volume(seeds: u64) {
    let runs = (0..seeds).map(|seed| run(seed, None).unwrap_or_else(|broken| panic!("seed {seed}: {broken}")));
    let (moves, promotions) =
        runs.fold((0, 0), |(moves, kept), shelves| (moves + shelves.moves(), kept + shelves.set_aside));
    println!("{seeds} schedules: {moves} moves, {promotions} folders set aside");
    assert!(moves as u64 > seeds && promotions as u64 > seeds / 10);
}

#[test]
fn a_volume_never_has_two_writers() {
    all_keep_the_volume(100);
    let planted = [(Bug::DeedsMerge, "two homes"), (Bug::NobodyWaitsForContainers, "writes of tenure")];
    planted_bugs_are_caught(&planted, |seed, bug| run(seed, Some(bug)).map(drop));
}

#[test]
#[ignore = "long: a hundred thousand schedules"]
fn long_a_volume_never_has_two_writers() {
    all_keep_the_volume(100_000);
}
