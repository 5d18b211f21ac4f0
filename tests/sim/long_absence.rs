//! Scenario: a node stays offline past the GC watermark while the others delete objects and collect the tombstones. On
//! its return it resurrects nothing, and the writes that only it had are saved in its displaced file. The watermark
//! advances every second here instead of daily.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::RequestId;
use skein_node::{Input, Request};
use skein_object::{Key, kinds, write};
use skein_state::store::{Change, DeleteOptions, Precondition, Watermark};

use crate::invariants;
use crate::world::{SimConfig, World};

/// The scenario.
struct Absence {
    world: World,
    last_request: u64,
}

fn key(name: &str) -> Key {
    Key::new(&kinds::CONFIG_MAP, "default", name)
}

impl Absence {
    fn new(seed: u64) -> Self {
        Self::of(seed, SimConfig { watermark: Some(Duration::from_secs(1)), ..SimConfig::default() })
    }

    fn of(seed: u64, plan: SimConfig) -> Self {
        let mut world = World::new(3 * seed, plan);
        // No users, and no faults except those below.
        world.faults_enabled = false;
        Self { world, last_request: 1 << 40 }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.world.now + Duration::from_secs(seconds);
        self.world.run_until(end).expect("invariants hold");
    }

    fn submit(&mut self, host: usize, change: Change) {
        self.last_request += 1;
        let request = Request::from(change);
        self.world
            .deliver(host, Input::Request { id: RequestId(self.last_request), request })
            .expect("invariants hold");
    }

    fn create(&mut self, host: usize, name: &str) {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "0"}});
        let written = write::create_value(&kinds::CONFIG_MAP, "default", object).expect("valid object");
        self.submit(host, Change::Create { key: key(name), object: written.object });
    }

    fn change(&mut self, host: usize, name: &str, to: &str) {
        let mut object = self.get(host, name).expect("object exists");
        object["data"]["k"] = to.into();
        self.submit(host, Change::Update { key: key(name), object, when: Precondition::default() });
    }

    fn delete(&mut self, host: usize, name: &str) {
        self.submit(host, Change::Delete { key: key(name), options: DeleteOptions::default() });
    }

    fn get(&self, host: usize, name: &str) -> Option<Value> {
        self.world.hosts[host].view.get(&key(name)).map(|entry| entry.value())
    }

    /// Partitions a host from the others and returns the partition's id.
    fn isolate(&mut self, host: usize) -> u64 {
        let others: Vec<usize> = (0..self.world.hosts.len()).filter(|other| *other != host).collect();
        self.world.network.partition(others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect())
    }

    fn watermark(&self, host: usize) -> Watermark {
        let register = self.world.hosts[host].disk.registers.get("horizon");
        register.and_then(|register| Watermark::of_bytes(&register.value)).unwrap_or_default()
    }
}

#[test]
fn tombstone_pressure_advances_watermark_only_with_all_nodes_present() {
    let mut scenario = Absence::of(0, SimConfig { tombstones: Some(20), ..SimConfig::default() });
    scenario.run(15);
    let create_and_delete = |scenario: &mut Absence, round: &str| {
        (0..25).for_each(|n| scenario.create(0, &format!("{round}-{n}")));
        scenario.run(1);
        (0..25).for_each(|n| scenario.delete(0, &format!("{round}-{n}")));
    };
    create_and_delete(&mut scenario, "a");
    scenario.run(60);
    let watermark = scenario.watermark(0);
    assert_eq!((watermark.number, watermark.floor), (1, 1), "the watermark advances within a minute instead of a day");

    let partition = scenario.isolate(2);
    scenario.run(10);
    create_and_delete(&mut scenario, "b");
    scenario.run(30);
    assert_eq!(scenario.watermark(0).number, 1, "an absent node must not fall behind the watermark within minutes");
    scenario.world.network.heal(partition);
    scenario.run(60);
    let watermark = scenario.watermark(2);
    assert_eq!((watermark.number, watermark.floor), (2, 2), "all nodes are back: {watermark:?}");
}

#[test]
fn node_offline_past_watermark_resurrects_nothing() {
    for seed in 0..3 {
        stay_offline_past_watermark(seed);
    }
}

fn stay_offline_past_watermark(seed: u64) {
    let mut scenario = Absence::new(seed);
    scenario.run(20);
    let count = scenario.world.hosts.len();
    assert!(scenario.world.hosts.iter().all(|host| host.node.is_some()), "all have joined");
    // The founding node leads in the first run.
    let offline = usize::try_from(seed).expect("few seeds") % count;
    let online: Vec<usize> = (0..count).filter(|host| *host != offline).collect();
    for n in 0..10 {
        scenario.create(0, &format!("old-{n}"));
    }
    scenario.run(10);
    assert!((0..count).all(|host| scenario.get(host, "old-9").is_some()));

    let partition = scenario.isolate(offline);
    scenario.run(1);
    scenario.create(offline, "alone");
    scenario.change(offline, "old-0", "changed alone");
    scenario.delete(offline, "old-1");
    scenario.run(10);
    assert!(scenario.get(offline, "alone").is_some() && scenario.get(offline, "old-1").is_none());
    scenario.world.kill(offline).expect("kill succeeds");
    scenario.world.network.heal(partition);
    for n in 2..10 {
        scenario.delete(online[0], &format!("old-{n}"));
    }
    for n in 0..60 {
        scenario.create(online[0], &format!("passing-{n}"));
        scenario.run(1);
        scenario.delete(online[1], &format!("passing-{n}"));
    }
    let watermark = scenario.watermark(online[0]);
    assert!(watermark.floor > 5, "the watermark advanced without the offline node: {watermark:?}");

    scenario.world.start_agent(offline).expect("start succeeds");
    assert!(scenario.get(offline, "old-5").is_some(), "the node has not learned of the deletions yet");
    // Kill the node as soon as it learns of the watermark. It must still know it after the restart.
    while scenario.watermark(offline).floor == 0 {
        let soon = scenario.world.now + Duration::from_millis(10);
        scenario.world.run_until(soon).expect("invariants hold");
    }
    assert!(scenario.world.hosts[offline].displaced.is_empty(), "it has not taken the cluster's state yet");
    scenario.world.kill(offline).expect("kill succeeds");
    scenario.world.start_agent(offline).expect("start succeeds");
    scenario.run(30);
    let check = |scenario: &Absence| {
        invariants::converged(&scenario.world.hosts).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        let view = &scenario.world.hosts[offline].view;
        let maps = view.list(&kinds::CONFIG_MAP, Some("default")).map(|entry| entry.key.name.clone());
        let names: BTreeSet<String> = maps.filter(|name| name != skein_state::store::class::ROOT_CA).collect();
        assert_eq!(names, ["old-0".to_owned(), "old-1".to_owned()].into());
        assert_eq!(scenario.get(offline, "old-0").expect("object exists")["data"]["k"], "0");
    };
    check(&scenario);
    let files = &scenario.world.hosts[offline].displaced;
    assert_eq!(files.len(), 1, "it rejoins once");
    let list: Value = serde_json::from_slice(&files[0]).expect("it is JSON");
    let saved: BTreeSet<&str> =
        list["items"].as_array().expect("a list").iter().filter_map(|item| item["metadata"]["name"].as_str()).collect();
    assert!(saved.contains("alone") && saved.contains("old-0"), "{saved:?}");
    assert_eq!(list["deletedHere"], json!([key("old-1").to_string()]));

    // The node is a normal member again, and its disk no longer holds the discarded records.
    scenario.create(offline, "fresh");
    scenario.run(5);
    assert!((0..count).all(|host| scenario.get(host, "fresh").is_some()));
    scenario.delete(online[0], "fresh");
    scenario.world.kill(offline).expect("kill succeeds");
    scenario.world.start_agent(offline).expect("start succeeds");
    scenario.run(60);
    check(&scenario);
    assert_eq!(scenario.world.hosts[offline].displaced.len(), 1);

    // A node that has lost its log displaces nothing either, since all records are new to it.
    scenario.world.kill(offline).expect("kill succeeds");
    scenario.world.hosts[offline].disk.durable.clear();
    scenario.world.hosts[offline].newest = skein_base::ids::Revision(0);
    scenario.world.start_agent(offline).expect("start succeeds");
    scenario.run(20);
    check(&scenario);
    assert_eq!(scenario.world.hosts[offline].displaced.len(), 1, "the node had no unshared writes");
}
