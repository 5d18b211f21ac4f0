//! Key grants to workers: their number, their lifetime, and what a removal reports about them.

use std::time::Duration;

use serde_json::Value;

use skein_auth::trust::grant;
use skein_auth::trust::ring::{Grant, KeyEnvelope};
use skein_base::features::LEVEL;
use skein_node::keys_in;
use skein_state::store::{Change, Precondition};

use crate::guard::removal::remove;
use crate::guard::*;
use crate::scenarios::submit_change;

const NEW_SECRET_VALUE: &str = "bmV3";

/// Creates three voters and a worker at a feature level, without pods.
fn empty_world(seed: u64, level: u32) -> World {
    let mut world = World::of(seed, SimConfig::default(), 4);
    world.faults_enabled = false;
    world.hosts[WORKER].role = Role::Worker;
    world.hosts.iter_mut().for_each(|host| host.level = level);
    pass(&mut world, 30);
    world
}

/// Creates the Secrets `NAME-0`, `NAME-1` and so on, and a pod `NAME` on the worker that names all of them.
fn run_on_worker(world: &mut World, name: &str, secrets: usize) {
    let names: Vec<String> = (0..secrets).map(|n| format!("{name}-{n}")).collect();
    for name in &names {
        create_object(world, 0, &secret(name), json!({"data": {"word": SECRET_VALUE}}));
    }
    let sources: Vec<Value> = names.iter().map(|name| json!({"secretRef": {"name": name}})).collect();
    let container = json!({"name": "main", "image": "app:1", "envFrom": sources});
    let spec = json!({"nodeSelector": {"kubernetes.io/hostname": "n4"}, "containers": [container]});
    create_object(world, 0, &pod(name), json!({"spec": spec}));
    pass(world, 20);
}

fn runs(world: &World, name: &str) -> bool {
    let worker = &world.hosts[WORKER];
    let uid = worker.view.get(&pod(name)).expect("the worker knows the pod").uid;
    worker.docker.running().any(|running| running == uid)
}

fn delete_pod(world: &mut World, name: &str) {
    submit_change(world, 0, Change::Delete { key: pod(name), options: Default::default() });
    pass(world, 45);
    assert!(world.hosts[0].view.get(&pod(name)).is_none());
}

fn set_secret_value(world: &mut World, host: usize, name: &str) {
    let mut object = world.hosts[host].view.get(&secret(name)).expect("it exists").value();
    object["data"]["word"] = NEW_SECRET_VALUE.into();
    submit_change(world, host, Change::Update { key: secret(name), object, when: Precondition::default() });
    pass(world, 2);
}

/// Rotates the key and waits until the old one is dropped. Returns every grant that was on the worker's disk in the
/// meantime.
fn rotate(world: &mut World) -> Vec<Grant> {
    let key_ids = |world: &World| node(world, leader(world)).trust_state().summary.key_ids.clone();
    let (before, mut grants) = (key_ids(world), Vec::new());
    world
        .deliver(leader(world), Input::Order { id: RequestId(1), order: Box::new(Order::RotateKey) })
        .expect("no violation");
    for _ in 0..1_200 {
        world.run_until(world.now + Duration::from_millis(50)).expect("no violation");
        grants.extend(grants_on_disk(world));
        if key_ids(world).len() == 1 && key_ids(world) != before {
            pass(world, 3);
            grants.extend(grants_on_disk(world));
            return grants;
        }
    }
    panic!("the rotation does not finish: {:?}", key_ids(world));
}

fn grants_on_disk(world: &World) -> Vec<Grant> {
    let worker = &world.hosts[WORKER];
    let stored =
        worker.disk.grant.iter().map(|envelope| grant::decrypt(envelope, &worker.key).expect("the envelope decrypts"));
    stored.chain([keys_in(&worker.disk.registers, &worker.key).1.named]).collect()
}

fn has_register(world: &World) -> bool {
    let name = KeyEnvelope::register(&world.hosts[WORKER].id());
    world.hosts[leader(world)].disk.registers.get(&name).is_some_and(|register| !register.value.is_empty())
}

fn power_off(world: &mut World, host: usize) {
    world.lose_power(host).expect("no violation");
    world.keep_down(host);
}

fn reboot_isolated_worker(world: &mut World) {
    world.isolate(WORKER);
    world.lose_power(WORKER).expect("no violation");
    let worker = &mut world.hosts[WORKER];
    let (now, pods) = (worker.clock(world.now), worker.docker.running().collect::<Vec<_>>());
    pods.into_iter().for_each(|pod| worker.docker.kill_pod(now, pod));
    pass(world, 60);
}

fn listed(report: &str) -> Vec<&str> {
    report.lines().filter_map(|line| line.strip_prefix("  ")).collect()
}

#[test]
fn at_level_7_an_envelope_that_does_not_fit_blocks_neither_removal_nor_rotation() {
    let mut world = empty_world(1, 7);
    run_on_worker(&mut world, "small", 1);
    run_on_worker(&mut world, "a-pod-with-very-many-secrets", 300);
    power_off(&mut world, 2);
    pass(&mut world, 10);
    order(&mut world, 0, &remove(2, true)).unwrap();
    rotate(&mut world);
    assert!(has_event(&world, 0, "do not fit"));
    assert!(runs(&world, "small") && !runs(&world, "a-pod-with-very-many-secrets"));
}

#[test]
fn a_pod_with_300_secrets_runs_on_a_worker_and_blocks_nothing() {
    let mut world = empty_world(2, LEVEL);
    run_on_worker(&mut world, "a-pod-with-very-many-secrets", 300);
    assert!(runs(&world, "a-pod-with-very-many-secrets") && !has_register(&world));
    power_off(&mut world, 2);
    pass(&mut world, 10);
    order(&mut world, 0, &remove(2, true)).unwrap();
    rotate(&mut world);
    reboot_isolated_worker(&mut world);
    assert!(runs(&world, "a-pod-with-very-many-secrets"));
}

#[test]
fn an_envelope_of_level_7_migrates_without_a_restart_of_pods() {
    let mut world = empty_world(3, 7);
    run_on_worker(&mut world, "shop", 3);
    assert!(runs(&world, "shop") && has_register(&world));
    let starts = world.hosts[WORKER].docker.starts().len();
    for host in [WORKER, 0, 1, 2] {
        world.hosts[host].level = LEVEL;
        world.crash(host).expect("no violation");
        for _ in 0..20 {
            pass(&mut world, 1);
            let is_up = world.hosts[WORKER].node.is_some();
            assert!(!is_up || secret_value(&world, WORKER, "shop-0").is_some());
        }
    }
    order(&mut world, 0, &Order::RotateKey).unwrap();
    pass(&mut world, 20);
    assert_eq!((node(&world, 0).level(), has_register(&world)), (LEVEL, false));
    assert_eq!(world.hosts[WORKER].docker.starts().len(), starts);
    reboot_isolated_worker(&mut world);
    assert!(runs(&world, "shop") && world.hosts[WORKER].docker.starts().len() > starts);
}

#[test]
fn rotation_revokes_unneeded_secrets_and_removal_lists_them() {
    for level in [7, LEVEL] {
        let mut world = empty_world(4, level);
        run_on_worker(&mut world, "past", 2);
        run_on_worker(&mut world, "present", 1);
        delete_pod(&mut world, "past");
        let grants = rotate(&mut world);
        let current = node(&world, 0).trust_state().summary.current.clone().unwrap();
        let is_granted =
            |name| grants.iter().filter_map(|grant| grant.get(&current)).any(|keys| keys.contains_key(name));
        assert_eq!(["default/past-0", "default/present-0"].map(is_granted), [false, true], "level {level}");
        set_secret_value(&mut world, 0, "past-0");
        assert_eq!(secret_value(&world, WORKER, "past-0"), None, "a later pod must not start with the old value");

        let first = leader(&world);
        power_off(&mut world, first);
        pass(&mut world, 10);
        for _ in 0..2 {
            let report = order(&mut world, (first + 1) % 3, &remove(WORKER, true)).unwrap();
            assert_eq!(listed(&report), ["default/past-0", "default/past-1", "default/present-0"], "level {level}");
        }
    }
}

#[test]
fn the_secrets_of_a_worker_that_left_by_itself_are_listed() {
    let mut world = empty_world(5, LEVEL);
    run_on_worker(&mut world, "past", 1);
    delete_pod(&mut world, "past");
    let leave = Input::Order { id: RequestId(1), order: Box::new(remove(WORKER, false)) };
    world.deliver(WORKER, leave).expect("no violation");
    pass(&mut world, 10);
    assert!(node(&world, 0).trust_state().members.named("n4").is_none());
    for is_lost in [false, true] {
        assert_eq!(listed(&order(&mut world, 0, &remove(WORKER, is_lost)).unwrap()), ["default/past-0"]);
    }
    assert!(has_event(&world, 0, "default/past-0"));
}

#[test]
fn lost_voters_keys_decrypt_nothing_new_while_another_voter_is_off() {
    for level in [7, LEVEL] {
        let mut world = World::of(6, SimConfig::default(), 5);
        world.faults_enabled = false;
        world.hosts.iter_mut().for_each(|host| host.level = level);
        pass(&mut world, 30);
        create_object(&mut world, 0, &secret("changed"), json!({"data": {"word": SECRET_VALUE}}));
        pass(&mut world, 2);
        let (off, lost) = (3, 4);
        [off, lost].into_iter().for_each(|host| power_off(&mut world, host));
        pass(&mut world, 10);
        let report = order(&mut world, 0, &remove(lost, true)).unwrap();
        create_object(&mut world, 1, &secret("new"), json!({"data": {"word": SECRET_VALUE}}));
        set_secret_value(&mut world, 2, "changed");

        let thief = &world.hosts[lost];
        let (_, stolen) = keys_in(&thief.disk.registers, &thief.key);
        assert!(!stolen.cluster.is_empty());
        let config = crate::config::config_of(thief.member.as_ref().unwrap(), thief.key.clone(), 99, [9; 32]).store;
        let records = world.hosts[0].disk.durable.clone();
        let (store, _) = skein_state::store::Store::open_with(config, stolen, false, records, thief.clock(world.now));
        for name in ["new", "changed"] {
            assert!(
                store.snapshot().is_undecryptable(&secret(name)),
                "level {level}: the old key ring decrypts {name}"
            );
        }
        assert!(report.contains("do not answer") && report.contains("n4"), "{report}");

        world.bring_back(off).expect("no violation");
        pass(&mut world, 30);
        assert_eq!(secret_value(&world, off, "changed").as_deref(), Some(NEW_SECRET_VALUE));
        assert_eq!(node(&world, 0).trust_state().summary.key_ids.len(), 1);
    }
}

#[test]
fn plaintext_annotations_are_encrypted_at_level_8() {
    let mut world = empty_world(7, 7);
    run_on_worker(&mut world, "shop", 1);
    let mut object = world.hosts[0].view.get(&secret("shop-0")).unwrap().value();
    object["metadata"]["annotations"] = json!({"kapp.k14s.io/original": SECRET_VALUE});
    submit_change(&mut world, 0, Change::Update { key: secret("shop-0"), object, when: Precondition::default() });
    pass(&mut world, 2);
    let is_in_clear = |world: &World, host| {
        node(world, host)
            .records()
            .iter()
            .any(|raw| raw.windows(SECRET_VALUE.len()).any(|window| window == SECRET_VALUE.as_bytes()))
    };
    assert!(is_in_clear(&world, WORKER));
    for host in 0..4 {
        world.hosts[host].level = LEVEL;
        world.crash(host).expect("no violation");
        pass(&mut world, 20);
    }
    pass(&mut world, 40);
    for host in 0..4 {
        let stored = world.hosts[host].view.get(&secret("shop-0")).unwrap().value();
        assert!(!is_in_clear(&world, host), "host {host}: {:?}", node(&world, host).trust_state().summary);
        assert_eq!(stored["metadata"]["annotations"]["kapp.k14s.io/original"], SECRET_VALUE);
    }
    assert_eq!(node(&world, 0).trust_state().summary.key_ids.len(), 1);
}
