//! Conditional writes while the leader or a voter is lost, replaced or unable to write.

use std::time::Duration;

use serde_json::json;

use skein_base::ids::RequestId;
use skein_node::{Conditional, Input, Request};
use skein_object::{Key, kinds};
use skein_state::locks::POSSIBLE_LOCK;
use skein_state::store::{Change, Committed, DeleteOptions, Precondition, Rejected};

use crate::world::{SCENARIO_REQUEST_BASE, SimConfig, World};

const STEP: Duration = Duration::from_millis(10);
/// Longer than every timeout of a write.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
/// Patroni gives up a request after a third of its `retry_timeout` of 10 s, and its lock after all of it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

struct Cluster {
    world: World,
    last_request: u64,
}

impl Cluster {
    fn settled(seed: u64, hosts: usize) -> Self {
        let mut world = World::of(seed, SimConfig::default(), hosts);
        world.faults_enabled = false;
        let mut cluster = Self { world, last_request: SCENARIO_REQUEST_BASE };
        cluster.pass(Duration::from_secs(30));
        cluster
    }

    fn pass(&mut self, time: Duration) {
        self.world.run_until(self.world.now + time).expect("invariants hold");
    }

    fn leader(&self) -> Option<usize> {
        self.world.hosts.iter().position(|host| host.node.as_ref().is_some_and(|node| node.leads().is_some()))
    }

    /// Returns the leader and another host.
    fn roles(&self) -> (usize, usize) {
        let leader = self.leader().expect("a leader exists");
        (leader, (leader + 1) % self.world.hosts.len())
    }

    /// Sends the create of a new, fixed name to `host`.
    fn submit(&mut self, host: usize) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        let key = Key::new(&kinds::CONFIG_MAP, "default", format!("map-{}", id.0));
        let change = Change::Create { object: json!({"metadata": {"name": key.name}}), key };
        let request = Request { conditional: Conditional { by_leader: true, pod_node: None }, ..change.into() };
        self.world.deliver(host, Input::Request { id, request }).expect("invariants hold");
        id
    }

    fn create(&mut self, host: usize) -> Result<Committed, Rejected> {
        let (id, deadline) = (self.submit(host), self.world.now + ANSWER_TIMEOUT);
        loop {
            if let Some(index) = self.world.responses.iter().position(|(_, answered, _)| *answered == id) {
                return self.world.responses.remove(index).2;
            }
            assert!(self.world.now < deadline, "the write got no answer");
            self.pass(STEP);
        }
    }
}

#[test]
fn periodic_updates_reuse_a_register_that_does_not_outlast_their_object() {
    // An odd seed checks that no node oversleeps.
    let mut cluster = Cluster::settled(1, 3);
    cluster.world.idle = true;
    let (leader, follower) = cluster.roles();
    let key = cluster.create(follower).expect("the leader decides").entry.key.clone();
    let is_filled_after = |cluster: &mut Cluster, seconds| {
        cluster.pass(Duration::from_secs(seconds));
        let registers = &cluster.world.hosts[leader].disk.registers;
        !registers.get("~write/0").unwrap_or(&registers["write/0"]).value.is_empty()
    };
    assert!(!is_filled_after(&mut cluster, 2));
    for n in 1..=3 {
        let entry = cluster.world.hosts[follower].view.get(&key).expect("was created");
        let (mut object, when) = (entry.value(), Precondition::unchanged(entry));
        object["data"] = json!({"renewed": n.to_string()});
        let conditional = Conditional { by_leader: true, pod_node: None };
        let request = Request { conditional, ..Change::Update { key: key.clone(), object, when }.into() };
        let id = RequestId(cluster.last_request + n);
        cluster.world.deliver(follower, Input::Request { id, request }).expect("invariants hold");
        assert!(is_filled_after(&mut cluster, 10), "update {n}");
        assert!(n != 2 || !is_filled_after(&mut cluster, 11));
    }
    let request = Change::Delete { key, options: DeleteOptions::default() }.into();
    let id = RequestId(cluster.last_request + 4);
    cluster.world.deliver(follower, Input::Request { id, request }).expect("invariants hold");
    assert!(!is_filled_after(&mut cluster, 1));
}

#[test]
fn majority_decides_a_write_that_was_sent_to_a_lost_leader() {
    for seed in 0..8 {
        let mut cluster = Cluster::settled(seed, 3);
        let (leader, follower) = cluster.roles();
        cluster.world.isolate(leader);
        let began = cluster.world.now;
        let answer = cluster.create(follower);
        let took = cluster.world.now - began;
        assert!(answer.is_ok() && took < FAILOVER_TIMEOUT, "seed {seed}: {answer:?} after {took:?}");
    }
}

#[test]
fn write_of_both_sides_is_reported_if_the_partition_heals_right_after_it() {
    for seed in [0, 5] {
        let mut cluster = Cluster::settled(seed, 3);
        let (leader, lone) = cluster.roles();
        let key = cluster.create(leader).expect("the leader decides").entry.key.clone();
        cluster.pass(Duration::from_secs(2));
        cluster.world.isolate(lone);
        cluster.pass(Duration::from_secs(15));
        // With this much to catch up on, the log of conditional writes is faster than gossip.
        for n in 0..100 {
            let key = Key::new(&kinds::CONFIG_MAP, "default", format!("large-{n}"));
            let object = json!({"metadata": {"name": key.name}, "data": {"text": "x".repeat(100_000)}});
            let request = Change::Create { key, object }.into();
            cluster.world.deliver(leader, Input::Request { id: RequestId(n), request }).expect("invariants hold");
        }
        cluster.pass(Duration::from_secs(2));
        for host in [lone, leader] {
            let mut object = cluster.world.hosts[host].view.get(&key).expect("it is everywhere").value();
            object["data"] = json!({"holder": host.to_string()});
            let change = Change::Update { key: key.clone(), object, when: Precondition::default() };
            let conditional = Conditional { by_leader: host == leader, pod_node: Some(String::new()) };
            let request =
                Request { conditional, user: Some("system:serviceaccount:default:app".into()), ..change.into() };
            let id = RequestId(cluster.last_request + 1 + host as u64);
            cluster.world.deliver(host, Input::Request { id, request }).expect("invariants hold");
        }
        cluster.pass(2 * STEP);
        cluster.world.heal();
        cluster.pass(Duration::from_secs(15));
        let mut events = cluster.world.hosts[leader].view.list(&kinds::EVENT, None);
        assert!(events.any(|event| event.mentions(POSSIBLE_LOCK)), "seed {seed}");
    }
}

#[test]
fn stopping_leader_hands_over_during_a_write() {
    let mut cluster = Cluster::settled(0, 3);
    let (leader, _) = cluster.roles();
    cluster.submit(leader);
    cluster.world.deliver(leader, Input::Leave).expect("invariants hold");
    for _ in 0..300 {
        // A register write is in flight at every tick.
        cluster.submit(leader);
        cluster.pass(Duration::from_millis(1));
        if cluster.leader().is_some_and(|next| next != leader) {
            return;
        }
    }
    panic!("{:?} leads", cluster.leader());
}

#[test]
fn lost_voter_is_replaced_during_steady_writes() {
    let mut cluster = Cluster::settled(0, 4);
    let (leader, _) = cluster.roles();
    let votes =
        |world: &World, host: usize| world.hosts[leader].disk.ballot.voters.members.contains(&world.hosts[host].id());
    let lost = (0..4).find(|host| *host != leader && votes(&cluster.world, *host)).expect("three vote");
    let spare = (0..4).find(|host| !votes(&cluster.world, *host)).expect("three vote");
    cluster.world.crash(lost).expect("invariants hold");
    cluster.world.keep_down(lost);
    cluster.pass(Duration::from_secs(118));
    assert!(votes(&cluster.world, lost));
    for _ in 0..250 {
        // The spare's disk is so slow that it never has the newest write.
        cluster.world.hosts[spare].disk.saving_until = cluster.world.now + 6 * STEP;
        cluster.submit(leader);
        cluster.pass(2 * STEP);
    }
    assert!(votes(&cluster.world, spare) && !votes(&cluster.world, lost));
    assert!(cluster.world.responses.iter().all(|(.., answer)| answer.is_ok()));
}

#[test]
fn only_voter_with_a_failed_disk_counts_as_no_leader() {
    let mut cluster = Cluster::settled(0, 2);
    let (leader, follower) = cluster.roles();
    cluster.world.fill_disk(leader, true).expect("invariants hold");
    let answer = cluster.create(follower);
    assert!(matches!(answer, Err(Rejected::NoLeader { .. })), "{answer:?}");
    cluster.world.fill_disk(leader, false).expect("invariants hold");
    cluster.pass(Duration::from_secs(20));
    cluster.create(follower).expect("the leader decides again");
}

#[test]
fn only_voter_with_a_hung_disk_counts_as_no_leader() {
    let mut cluster = Cluster::settled(0, 2);
    let (leader, follower) = cluster.roles();
    cluster.world.hosts[leader].disk.saving_until = cluster.world.now + 3 * ANSWER_TIMEOUT;
    let answer = cluster.create(follower);
    assert!(matches!(answer, Err(Rejected::Unknown { .. })), "{answer:?}");
    let answer = cluster.create(follower);
    assert!(matches!(answer, Err(Rejected::NoLeader { .. })), "{answer:?}");
}
