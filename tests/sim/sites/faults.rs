//! Sites under random faults, on lossy lines, and without their uplink.

use std::collections::BTreeSet;

use serde_json::json;

use skein_base::ids::Uid;
use skein_object::{Key, hold, kinds, write};
use skein_state::store::Change;

use crate::quiet::{self, in_full_service, leader, pods, wait};
use crate::sample;
use crate::scenarios::{create_object, pass, submit_change};
use crate::wire::Uplink;
use crate::world::World;
use crate::{invariants, seeds};

use super::world;

fn thirty_nodes_with_faults(seed: u64, seconds: u64) {
    let mut world = world(seed, &[3; 10], if seed.is_multiple_of(2) { Uplink::HOME } else { Uplink::LOSSY }, 0);
    world.start_faults(seconds);
    world.run().unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    println!("seed {seed}: converged {:.0} s after {:?}", world.seconds_since_faults(), world.counts());
}

#[test]
fn invariants_hold_for_thirty_nodes_at_ten_sites() {
    thirty_nodes_with_faults(seeds::replayed().unwrap_or(0), 20);
}

#[test]
#[ignore = "long: twenty seeds"]
fn long_invariants_hold_for_thirty_nodes_at_ten_sites() {
    for seed in seeds::replayed().map_or_else(|| sample::seeds(sample::size(20)), |seed| seed..seed + 1) {
        thirty_nodes_with_faults(seed, 45);
    }
}

/// Runs an exactly-one pod on every host.
fn deploy_exactly_one(world: &mut World) {
    let (replicas, labels) = (world.hosts.len(), json!({"app": "db"}));
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": "app:1"}]}});
    let object = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "db", "annotations": {hold::PARTITION: hold::HOLD}},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    });
    let object = write::create_value(&kinds::DEPLOYMENT, "default", object).expect("valid object").object;
    submit_change(world, 0, Change::Create { key: Key::new(&kinds::DEPLOYMENT, "default", "db"), object });
    wait(world, 60_000, |world| (0..replicas).all(|host| world.runs_leased_pod(host)));
    pass(world, 10);
}

/// Returns the pods that run on `hosts`, and the number of containers ever started there.
fn containers(world: &World, hosts: &[usize]) -> (BTreeSet<Uid>, usize) {
    let dockers = || hosts.iter().map(|host| &world.hosts[*host].docker);
    (dockers().flat_map(|docker| docker.running()).collect(), dockers().map(|docker| docker.starts().len()).sum())
}

fn lossy_lines(seed: u64, sizes: &[usize], seconds: u64) {
    let mut world = world(seed, sizes, Uplink::LOSSY, 0);
    quiet::deploy(&mut world);
    deploy_exactly_one(&mut world);
    let hosts: Vec<usize> = (0..world.hosts.len()).collect();
    let state = |world: &World| (leader(world), world.ledger.leaders.len(), containers(world, &hosts), pods(world, 0));
    let before = state(&world);
    for second in 0..seconds {
        pass(&mut world, 1);
        assert_eq!(state(&world), before, "seed {seed}, after {second} s");
    }
    println!("sites of {sizes:?}, {seconds} s at 150 ms and 2 % loss: no pod moved, no leader change");
}

#[test]
fn lossy_lines_move_no_pod_and_change_no_leader() {
    lossy_lines(1, &[1, 3, 3], 180);
}

#[test]
#[ignore = "long: an hour, twice"]
fn long_lossy_lines_move_no_pod_and_change_no_leader_in_an_hour() {
    lossy_lines(1, &[1, 1, 1], 3_600);
    lossy_lines(2, &[1, 3, 3], 3_600);
}

#[test]
fn exactly_one_pods_survive_the_leaders_power_cut() {
    for (seed, uplink) in [(1, Uplink::HOME), (2, Uplink::HOME), (3, Uplink::LOSSY)] {
        let mut world = world(seed, &[1, 2, 2], uplink, 0);
        deploy_exactly_one(&mut world);
        let dead = leader(&world).expect("a leader exists");
        let others: Vec<usize> = (0..5).filter(|host| *host != dead).collect();
        let (before, _) = containers(&world, &others);
        quiet::cut_power(&mut world, dead);
        for tenth in 0..450 {
            quiet::pass(&mut world, 100);
            assert!(before.is_subset(&containers(&world, &others).0), "seed {seed}: a pod stops after {tenth}00 ms");
        }
        assert_eq!(containers(&world, &others).0.len(), 5, "the leader's pod is replaced");
    }
}

/// Returns the pods to which `host` routes the app's Service.
fn routed_pods(world: &World, host: usize) -> BTreeSet<Uid> {
    let host = &world.hosts[host];
    let listeners = host.routes.listeners.values().filter(|to| to.service.starts_with("default/web:"));
    let addresses: Vec<String> = listeners.flat_map(|to| &to.endpoints).map(|to| to.address.ip().to_string()).collect();
    let mut routed = BTreeSet::new();
    for pod in host.view.list(&kinds::POD, None) {
        let object = pod.value();
        routed.extend(addresses.iter().any(|address| object["status"]["podIP"] == **address).then_some(pod.uid));
    }
    routed
}

/// Cuts the uplink of `site` for `seconds`, and restores it.
fn outage(mut world: World, site: usize, seconds: u64) {
    quiet::deploy(&mut world);
    let count = world.hosts.len();
    let (inside, outside): (Vec<usize>, Vec<usize>) =
        (0..count).partition(|host| world.network.wire.sites[*host] == site);
    let (own, _) = containers(&world, &inside);
    assert!(!own.is_empty());
    world.network.cut_uplink(site);
    let note = Key::new(&kinds::CONFIG_MAP, "default", "written-meanwhile");
    create_object(&mut world, outside[0], &note, json!({}));
    for second in (5..=seconds).step_by(5) {
        pass(&mut world, 5);
        let (running, _) = containers(&world, &inside);
        assert!(own.is_subset(&running), "the site has stopped a pod after {second} s");
        for host in &inside {
            let routed = routed_pods(&world, *host);
            assert!(own.is_subset(&routed), "n{} has lost a local endpoint after {second} s", host + 1);
            assert!(second < 20 || routed.is_subset(&running), "n{} routes to other sites after {second} s", host + 1);
        }
    }
    if seconds >= 60 {
        assert_eq!(containers(&world, &outside).0.len(), 2 * count, "the other sites run all replicas");
    }
    world.heal();
    let took = wait(&mut world, 60_000, |world| {
        inside.iter().all(|host| world.hosts[*host].view.get(&note).is_some()) && in_full_service(world, 2 * count)
    });
    println!("full service {took:?} after an outage of {seconds} s");
    pass(&mut world, 45);
    assert!(in_full_service(&world, 2 * count) && leader(&world).is_some());
    invariants::at_rest(world.now, &world.hosts, &world.ledger).expect("the cluster has healed");
}

#[test]
fn site_without_uplink_keeps_its_pods_and_heals() {
    outage(world(1, &[1, 3, 3], Uplink::HOME, 0), 2, 90);
    outage(world(2, &[1, 3, 3], Uplink::HOME, 0), 2, 5);
}

#[test]
fn leaders_site_without_uplink_keeps_its_pods_and_heals() {
    let world = world(3, &[2, 2, 2], Uplink::HOME, 0);
    let site = world.network.wire.sites[leader(&world).expect("a leader exists")];
    outage(world, site, 90);
}

#[test]
fn site_of_workers_without_uplink_keeps_its_pods_and_heals() {
    outage(world(4, &[1, 2, 3], Uplink::HOME, 3), 2, 420);
}

#[test]
#[ignore = "long: outages of an hour"]
fn long_site_without_uplink_for_an_hour_keeps_its_pods_and_heals() {
    for workers in [0, 3] {
        outage(world(5, &[1, 3, 3], Uplink::LOSSY, workers), 2, 3_600);
    }
}

#[test]
fn dead_host_at_a_site_takes_only_its_own_pods_along() {
    // One of the three speaks for the site.
    for dead in 3..6 {
        let mut world = world(6, &[1, 2, 3], Uplink::HOME, 0);
        quiet::deploy(&mut world);
        let others: Vec<usize> = (0..6).filter(|host| *host != dead).collect();
        let (before, _) = containers(&world, &others);
        quiet::cut_power(&mut world, dead);
        let took = wait(&mut world, 20_000, |world| in_full_service(world, 12));
        println!("the pods of n{} run elsewhere after {took:?}", dead + 1);
        pass(&mut world, 20);
        assert!(in_full_service(&world, 12) && before.is_subset(&containers(&world, &others).0));
    }
}
