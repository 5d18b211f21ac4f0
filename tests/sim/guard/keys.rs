//! Access to Secrets during key rotation, machine failures and the slow probe rate.

use std::time::Duration;

use rand::RngExt as _;

use skein_base::features::LEVEL;
use skein_node::{Conditional, Request, keys_in};
use skein_state::store::Change;

use crate::guard::*;
use crate::seeds;
use crate::world::SCENARIO_REQUEST_BASE;

fn key_ids(world: &World) -> Vec<String> {
    node(world, leader(world)).trust_state().summary.key_ids.clone()
}

#[test]
fn worker_decrypts_only_its_pods_secrets_and_never_votes() {
    let mut world = world(1);
    assert_eq!(["mine", "other"].map(|name| secret_value(&world, WORKER, name)), [Some(SECRET_VALUE.into()), None]);
    let worker = &world.hosts[WORKER];
    let (ring, keys) = keys_in(&worker.disk.registers, &worker.key);
    assert!(ring.is_none() && keys.cluster.is_empty());
    for host in &world.hosts {
        assert!(
            !host
                .disk
                .durable
                .iter()
                .any(|raw| raw.windows(SECRET_VALUE.len()).any(|window| window == SECRET_VALUE.as_bytes()))
        );
        assert!(!host.disk.ballot.voters.members.contains(&worker.id()));
    }
    crate::scenarios::submit_change(&mut world, 0, Change::Delete { key: pod("mine"), options: Default::default() });
    pass(&mut world, 60);
    assert!(world.hosts[0].view.get(&pod("mine")).is_none() && !has_event(&world, 0, "is refused"));
}

#[test]
fn key_rotation_loses_no_secret_under_partitions_and_power_loss() {
    for seed in seeds::range(6) {
        let mut world = world(seed);
        let (first, mut created) = (key_ids(&world), vec!["other".to_owned()]);
        for round in 0..8 {
            let [rotator, hit, writer] = [3, 4, 3].map(|hosts| world.random.random_range(0..hosts));
            world
                .deliver(rotator, Input::Order { id: RequestId(1), order: Box::new(Order::RotateKey) })
                .expect("invariants hold");
            let pause = world.random_delay(0, 1_500);
            world.run_until(world.now + pause).expect("invariants hold");
            if round % 2 == 0 {
                world.isolate(hit);
            } else {
                world.lose_power(hit).expect("invariants hold");
            }
            create_object(&mut world, writer, &secret(&format!("s{round}")), json!({"data": {"word": SECRET_VALUE}}));
            pass(&mut world, 6);
            created.extend(secret_value(&world, writer, &format!("s{round}")).map(|_| format!("s{round}")));
            world.heal();
            pass(&mut world, seed % 3 * 5 + 1);
        }
        pass(&mut world, 120);
        (0..4).for_each(|host| world.lose_power(host).expect("invariants hold"));
        pass(&mut world, 60);
        assert!(key_ids(&world).len() == 1 && key_ids(&world) != first, "seed {seed}: {:?}", key_ids(&world));
        for (host, name) in
            (0..3).flat_map(|host| created.iter().map(move |name| (host, name.as_str()))).chain([(WORKER, "mine")])
        {
            assert_eq!(
                secret_value(&world, host, name).as_deref(),
                Some(SECRET_VALUE),
                "seed {seed}: {name} on host {host}"
            );
        }
    }
}

#[test]
fn key_rotation_loses_no_secret_that_waits_for_the_leader() {
    let mut world = world(0);
    let (first, origin, id) = (key_ids(&world), (leader(&world) + 1) % 3, RequestId(SCENARIO_REQUEST_BASE));
    // The larger a request is, the later it is sent again.
    let data = json!({"word": SECRET_VALUE, "padding": "x".repeat(400_000)});
    let change = Change::Create { key: secret("late"), object: json!({"metadata": {"name": "late"}, "data": data}) };
    let request = Request { conditional: Conditional { by_leader: true, pod_node: None }, ..change.into() };
    world.network.loss = 1_000;
    world.deliver(origin, Input::Request { id, request }).expect("invariants hold");
    world.network.loss = 0;
    order(&mut world, origin, &Order::RotateKey).expect("the rotation starts");
    while key_ids(&world).contains(&first[0]) {
        assert!(world.responses.iter().all(|(_, answered, _)| *answered != id), "the write came first");
        pass(&mut world, 1);
    }
    pass(&mut world, 20);
    assert!(world.responses.iter().any(|(_, answered, answer)| *answered == id && answer.is_ok()));
    for host in 0..3 {
        assert_eq!(secret_value(&world, host, "late").as_deref(), Some(SECRET_VALUE), "host {host}");
    }
}

#[test]
fn node_offline_for_sixty_days_reads_newer_secrets() {
    let mut world = world(2);
    let (first, away) = (key_ids(&world), (leader(&world) + 1) % 3);
    world.lose_power(away).expect("invariants hold");
    world.keep_down(away);
    world.hosts.iter_mut().for_each(|host| host.ahead += 60 * 86_400 * 1_000_000);
    pass(&mut world, 30);
    let writer = leader(&world);
    create_object(&mut world, writer, &secret("late"), json!({"data": {"word": SECRET_VALUE}}));
    assert_eq!(key_ids(&world).len(), 2, "the old key is kept for the offline node");
    world.bring_back(away).expect("invariants hold");
    pass(&mut world, 60);
    assert!(key_ids(&world).len() == 1 && key_ids(&world) != first);
    assert_eq!(
        ["late", "other"].map(|name| secret_value(&world, away, name)),
        [Some(SECRET_VALUE.into()), Some(SECRET_VALUE.into())]
    );
}

#[test]
fn plaintext_is_encrypted_once_last_member_is_upgraded() {
    let mut world = World::of(3, SimConfig::default(), 3);
    world.faults_enabled = false;
    world.hosts[2].level = 6;
    world.hosts[0].level = 6;
    pass(&mut world, 20);
    create_object(&mut world, 0, &secret("old"), json!({"data": {"word": SECRET_VALUE}}));
    assert!(order(&mut world, 1, &Order::RotateKey).unwrap_err().contains("upgrade all members first"));
    let has_plaintext = |world: &World, host| {
        node(world, host)
            .records()
            .iter()
            .any(|raw| raw.windows(SECRET_VALUE.len()).any(|window| window == SECRET_VALUE.as_bytes()))
    };
    assert!(has_plaintext(&world, 1));
    for host in [0, 2] {
        world.hosts[host].level = LEVEL;
        world.crash(host).expect("invariants hold");
        pass(&mut world, 60);
    }
    for host in 0..3 {
        assert_eq!(
            (has_plaintext(&world, host), secret_value(&world, host, "old").as_deref()),
            (false, Some(SECRET_VALUE))
        );
    }
}

#[test]
fn slow_probe_rate_still_replicates_and_fails_over() {
    let mut world = world(4);
    order(&mut world, 0, &Order::Pace { slow: true }).unwrap();
    pass(&mut world, 120);
    let (first, term) = (leader(&world), node(&world, leader(&world)).leads());
    world.hosts.iter_mut().for_each(|host| host.longest_silence = Duration::ZERO);
    pass(&mut world, 600);
    assert_eq!(node(&world, first).leads(), term);
    assert!(world.hosts.iter().all(|host| host.longest_silence > Duration::from_secs(2)));
    create_object(&mut world, 1, &secret("new"), json!({"data": {"word": SECRET_VALUE}}));
    pass(&mut world, 1);
    assert!(secret_value(&world, 2, "new").is_some());
    world.lose_power(first).expect("invariants hold");
    world.keep_down(first);
    pass(&mut world, 150);
    let next = leader(&world);
    order(&mut world, next, &Order::Pace { slow: false }).unwrap();
    pass(&mut world, 30);
    assert_eq!(leader(&world), next);
}
