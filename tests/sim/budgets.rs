//! Budgets of the quorum registers: a tenant that fills its share blocks no other, and thousands of volume bindings
//! survive cluster changes.

use std::time::{Duration, Instant};

use ed25519_dalek::SigningKey;
use serde_json::{Value, json};

use skein_auth::trust::{Credential, JoinRequest, Role, Token, TokenId};
use skein_base::features::LEVEL;
use skein_base::ids::{NodeId, RequestId, Uid};
use skein_consensus::election::{MAX_ALL, REGISTER_OVERHEAD_BYTES};
use skein_node::{Input, Node, Order, Request};
use skein_object::{Key, kinds, write};
use skein_state::storage::{VolumeBinding, VolumeKind};
use skein_state::store::{Change, DeleteOptions, Precondition, Rejected};

use crate::scenarios::{create_object, pass, submit_change, world};
use crate::world::{SCENARIO_REQUEST_BASE, SimConfig, World};

fn leader(world: &World) -> usize {
    world.hosts.iter().position(|host| host.node.as_ref().and_then(Node::leads).is_some()).expect("a leader exists")
}

/// Submits all changes at once and returns the rejections.
fn submit(world: &mut World, host: usize, changes: impl IntoIterator<Item = Change>) -> Vec<Rejected> {
    let mut count = 0;
    for change in changes {
        count += 1;
        let request = Request::from(change);
        world
            .deliver(host, Input::Request { id: RequestId(SCENARIO_REQUEST_BASE + count as u64), request })
            .expect("no invariant breaks");
    }
    while world.responses.len() < count {
        world.run_until(world.now + Duration::from_millis(50)).expect("no invariant breaks");
    }
    world.responses.drain(..).filter_map(|(.., result)| result.err()).collect()
}

fn create(key: Key, mut object: Value) -> Change {
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"]["name"] = key.name.clone().into();
    let object = write::create_value(key.kind, &key.namespace, object).expect("valid object").object;
    Change::Create { key, object }
}

fn lease(namespace: &str, name: &str, padding: usize) -> Change {
    let object = json!({"metadata": {"annotations": {"x": "y".repeat(padding)}}, "spec": {"holderIdentity": "a"}});
    create(Key::new(&kinds::LEASE, namespace, name), object)
}

fn add_namespaces(world: &mut World, names: &[&str]) {
    for name in names {
        create_object(world, 0, &Key::cluster(&kinds::NAMESPACE, *name), json!({}));
    }
    pass(world, 2);
}

/// Creates Leases, first large and then small, until no more fit. Returns the last rejection.
fn fill_with_leases(world: &mut World, host: usize, namespace: &str) -> String {
    let mut refusal = None;
    for padding in [15_000, 2_000, 1] {
        let attempt = |n| submit(world, host, [lease(namespace, &format!("l{padding}-{n}"), padding)]).pop();
        refusal = (0..50).find_map(attempt);
    }
    let Some(Rejected::NoSpace { message, .. }) = refusal else { panic!("{refusal:?}") };
    message
}

/// Creates a volume and a claim for it. Returns the claim's key.
fn add_claim(world: &mut World, namespace: &str, name: &str) -> Key {
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let spec = json!({"accessModes": modes, "capacity": size, "storageClassName": "manual",
        "nfs": {"server": "nas.example", "path": "/data"}});
    create_object(world, 0, &Key::cluster(&kinds::PERSISTENT_VOLUME, name), json!({"spec": spec}));
    let spec = json!({"accessModes": modes, "resources": {"requests": size}, "storageClassName": "manual", "volumeName": name});
    let key = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, namespace, name);
    create_object(world, 0, &key, json!({"spec": spec}));
    key
}

fn phase(world: &World, key: &Key) -> String {
    let object = world.hosts[0].view.get(key).expect("object exists").value();
    object["status"]["phase"].as_str().unwrap_or_default().to_owned()
}

fn has_event(world: &World, text: &str) -> bool {
    let mut events = world.hosts[0].view.list(&kinds::EVENT, None);
    events.any(|event| event.value()["message"].as_str().is_some_and(|message| message.contains(text)))
}

fn hold_pod(namespace: &str, name: &str, mut annotations: Value) -> Change {
    annotations["skein.dev/partition"] = "hold".into();
    let spec = json!({"containers": [{"name": "main", "image": "app:1"}]});
    create(Key::new(&kinds::POD, namespace, name), json!({"metadata": {"annotations": annotations}, "spec": spec}))
}

/// A binding of typical size, charged to `claim` if that exists. The controller ignores a foreign binding without a
/// volume.
fn binding(n: usize, claim: Option<Uid>) -> Change {
    let uid = Uid::derived(&[&n.to_be_bytes()]);
    VolumeBinding::new(&format!("pvc-{uid}"), VolumeKind::Foreign, Some(claim.unwrap_or(uid)), "a-node-in-another-shop")
        .write()
}

#[test]
fn namespaces_full_of_leases_block_no_other_lease_and_no_claim() {
    let mut world = world(3);
    add_namespaces(&mut world, &["a", "b", "c", "d", "e", "shop"]);
    let follower = (leader(&world) + 1) % 3;
    let refusals = ["a", "b", "c", "d", "e"].map(|namespace| fill_with_leases(&mut world, follower, namespace));
    let others = [lease("shop", "operator", 300), lease("kube-system", "operator", 15_000)];
    assert_eq!(submit(&mut world, follower, others), []);
    let claim = add_claim(&mut world, "shop", "data");
    pass(&mut world, 5);
    assert_eq!(phase(&world, &claim), "Bound");
    assert!(refusals[0].contains("namespace \"a\"") && refusals[0].contains("limit is 131072"), "{refusals:?}");

    // A new leader accounts the same way, and a full namespace can still transfer and delete its Leases.
    let former = leader(&world);
    world.crash(former).expect("no invariant breaks");
    pass(&mut world, 20);
    assert_eq!(submit(&mut world, follower, [lease("a", "more", 2_000)]).len(), 1);
    let key = Key::new(&kinds::LEASE, "a", "l15000-0");
    let entry = world.hosts[follower].view.get(&key).expect("it exists").clone();
    let mut object = entry.value();
    object["spec"]["holderIdentity"] = "b".repeat(200).into();
    let update = Change::Update { key: key.clone(), object, when: Precondition::unchanged(&entry) };
    for change in [update, Change::Delete { key, options: DeleteOptions::default() }] {
        assert_eq!(submit(&mut world, follower, [change]), []);
    }
}

#[test]
fn in_flight_writes_count_toward_share() {
    let mut world = world(3);
    let host = leader(&world);
    let refused = submit(&mut world, host, (0..80).map(|n| lease("default", &format!("l{n}"), 15_000)));
    assert_eq!(refused.len(), 72);
}

#[test]
fn deleted_leases_block_only_their_namespace_and_only_for_minutes() {
    let mut world = world(1);
    add_namespaces(&mut world, &["churn"]);
    let name = |n: usize| format!("{n}-{}", "x".repeat(230));
    let mut cycle = |n| {
        let key = Key::new(&kinds::LEASE, "churn", name(n));
        let refusal = submit(&mut world, 0, [lease("churn", &name(n), 1)]).pop();
        refusal.or_else(|| submit(&mut world, 0, [Change::Delete { key, options: DeleteOptions::default() }]).pop())
    };
    let refusal = (0..2_000).find_map(&mut cycle).expect("tombstones are bounded");
    assert!(matches!(refusal, Rejected::NoSpace { .. }), "{refusal}");
    assert_eq!(submit(&mut world, 0, [lease("default", &name(0), 1)]), []);
    pass(&mut world, 300);
    assert_eq!(submit(&mut world, 0, [lease("churn", &name(9_999), 1)]), []);
}

#[test]
fn a_namespace_at_its_limit_of_bindings_gets_an_event_and_others_still_bind() {
    let mut world = world(1);
    add_namespaces(&mut world, &["greedy", "shop"]);
    let first = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "greedy", "first");
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": "none"});
    create_object(&mut world, 0, &first, json!({"spec": spec}));
    pass(&mut world, 3);
    let uid = world.hosts[0].view.get(&first).expect("it exists").uid;
    let mut n = 0;
    for padding in [15_000, 2_000, 1] {
        loop {
            n += 1;
            assert!(n < 300, "bindings are bounded");
            let Change::Create { key, mut object } = binding(n, Some(uid)) else { panic!("a binding is created") };
            object["metadata"]["annotations"] = json!({"x": "y".repeat(padding)});
            object["metadata"]["labels"].as_object_mut().expect("it has labels").remove("skein.dev/home");
            if !submit(&mut world, 0, [Change::Create { key, object }]).is_empty() {
                break;
            }
        }
    }
    let refused = add_claim(&mut world, "greedy", &"second".repeat(20));
    let other = add_claim(&mut world, "shop", "data");
    pass(&mut world, 5);
    assert_eq!([phase(&world, &refused), phase(&world, &other)], ["Pending", "Bound"]);
    assert!(has_event(&world, "the volume bindings of namespace \"greedy\""));
}

#[test]
fn a_pod_cannot_take_the_slot_of_another_namespace() {
    let mut world = world(1);
    add_namespaces(&mut world, &["thief", "shop"]);
    submit_change(&mut world, 0, hold_pod("thief", "db", json!({"skein.dev/slot-of": "shop", "skein.dev/slot": "db"})));
    pass(&mut world, 10);
    submit_change(&mut world, 0, hold_pod("shop", "db", json!({})));
    pass(&mut world, 20);
    assert_eq!(["thief", "shop"].map(|ns| phase(&world, &Key::new(&kinds::POD, ns, "db"))), ["Pending", "Running"]);
}

#[test]
fn certificate_flood_delays_no_command_and_spares_other_users() {
    let mut world = world(3);
    let host = leader(&world);
    let now = world.hosts[host].clock(world.now).wall;
    let seen = |user: &str, n: usize| {
        let (serial, expires) = (format!("{n:032x}"), now + Duration::from_secs(86_400));
        Order::Seen(Credential { serial, user: user.to_owned(), node: None, issued: now, expires })
    };
    let submit_order = |world: &mut World, order| {
        world.deliver(host, Input::Order { id: RequestId(1), order: Box::new(order) }).expect("no invariant breaks");
    };
    (0..100).for_each(|n| submit_order(&mut world, seen("greedy", n)));
    submit_order(&mut world, Order::Pace { slow: false });
    pass(&mut world, 10);
    assert_eq!(world.hosts[host].done.take(), Some(Ok("the cluster's pace is quick".to_owned())));
    for n in 100..200 {
        submit_order(&mut world, seen("greedy", n));
        world.run_until(world.now + Duration::from_millis(100)).expect("no invariant breaks");
    }
    pass(&mut world, 5);
    submit_order(&mut world, seen("other", 200));
    pass(&mut world, 2);
    let listed = world.hosts[host].node.as_ref().expect("the agent is running").trust_state().credentials.0.clone();
    assert!((40..70).contains(&listed.len()), "{}", listed.len());
    assert!(listed.keys().any(|name| name.ends_with(&format!("{:032x}", 200))));
}

#[test]
fn below_level_8_registers_fit_old_builds() {
    let mut world = World::of(1, SimConfig::default(), 1);
    (world.faults_enabled, world.hosts[0].level) = (false, 7);
    pass(&mut world, 20);
    let refused = submit(&mut world, 0, (0..1_100).map(|n| binding(n, None)));
    assert!(refused.iter().all(|refusal| matches!(refusal, Rejected::NoSpace { .. })));
    let registers = &world.hosts[0].disk.registers;
    let bytes: usize =
        registers.iter().map(|(name, register)| REGISTER_OVERHEAD_BYTES + name.len() + register.value.len()).sum();
    assert!(bytes < MAX_ALL / 2 && refused.len() < 450, "{bytes} bytes, {} refused", refused.len());

    world.crash(0).expect("no invariant breaks");
    world.hosts[0].level = LEVEL;
    pass(&mut world, 30);
    assert_eq!(VolumeBinding::count(&world.hosts[0].view), 1_100 - refused.len());
    assert_eq!(submit(&mut world, 0, (2_000..2_500).map(|n| binding(n, None))), []);
}

/// Admits a worker that never starts. Returns its name, which has the maximum length.
fn admit_worker(world: &mut World, n: u16) -> String {
    let (founder, name) = (&world.hosts[0], format!("worker-{n:056}"));
    let mut seed = [0xee; 32];
    seed[..2].copy_from_slice(&n.to_be_bytes());
    let token = Token {
        cluster: founder.cluster().expect("it is a member"),
        issuer: founder.id(),
        id: TokenId(Uid::derived(&[&seed]).0),
        expires: founder.clock(world.now).wall + Duration::from_secs(600),
        addresses: Vec::new(),
        role: Role::Worker,
        from: None,
    };
    let id = NodeId(SigningKey::from_bytes(&seed).verifying_key().to_bytes());
    let request = JoinRequest { token: token.text(&founder.key), id, name: name.clone(), level: LEVEL, address: None };
    world.deliver(0, Input::Join { id: RequestId(SCENARIO_REQUEST_BASE), request }).expect("no invariant breaks");
    world.run_until(world.now + Duration::from_millis(200)).expect("no invariant breaks");
    name
}

/// Fills the budgets of Leases and bindings, then admits `count` workers, removes them, and admits as many again.
fn admit_and_remove_workers(count: u16) {
    let mut world = world(1);
    let tenants: Vec<String> = (0..44).map(|n| format!("tenant-{n}")).collect();
    add_namespaces(&mut world, &tenants.iter().map(String::as_str).collect::<Vec<_>>());
    for tenant in &tenants {
        fill_with_leases(&mut world, 0, tenant);
    }
    let bindings = (0..220).map(|n| lease("kube-system", &format!("skein-deed-{n}"), 15_000));
    assert!(!submit(&mut world, 0, bindings).is_empty());

    let names: Vec<String> = (0..count).map(|n| admit_worker(&mut world, n)).collect();
    pass(&mut world, 10);
    for node in names {
        let order = Box::new(Order::Remove { node, lost: None });
        world.deliver(0, Input::Order { id: RequestId(1), order }).expect("no invariant breaks");
        pass(&mut world, 1);
        assert!(matches!(world.hosts[0].done.take(), Some(Ok(_))));
    }
    for n in count..2 * count {
        admit_worker(&mut world, n);
    }
    let members = world.hosts[0].node.as_ref().expect("the agent is running").trust_state().members.clone();
    assert_eq!([members.workers().count(), members.removed().count()], [usize::from(count); 2]);
    let own = world.hosts[0].disk.registers.iter().filter(|(name, _)| !name.contains("lease/"));
    let bytes: usize = own.map(|(name, register)| REGISTER_OVERHEAD_BYTES + name.len() + register.value.len()).sum();
    println!("the system's registers take {bytes} bytes");
    assert!(bytes < 256 * 1024, "half of the reserve is left");
}

#[test]
fn full_budgets_block_no_join_and_no_removal() {
    admit_and_remove_workers(2);
}

#[test]
#[ignore = "long: 400 joins and 200 removals"]
fn long_two_hundred_workers_and_as_many_removals_fit_beside_full_budgets() {
    admit_and_remove_workers(200);
}

/// Checks that `count` bindings survive a new leader, new voters, a full restart and a recovery.
#[allow(clippy::disallowed_methods, reason = "it reports how long the run took")]
fn bindings_survive(count: usize) {
    let started = Instant::now();
    let mut world = World::of(1, SimConfig::default(), 4);
    world.faults_enabled = false;
    pass(&mut world, 20);
    // The non-voting member misses all bindings, and later replaces the first leader as a voter.
    let absent = (0..4).find(|host| !world.hosts[0].disk.ballot.voters.members.contains(&world.hosts[*host].id()));
    let absent = absent.expect("one of four does not vote");
    world.crash(absent).expect("no invariant breaks");
    world.keep_down(absent);
    let step = |world: &World, name: &str| {
        for host in world.hosts.iter().filter(|host| host.node.is_some()) {
            assert_eq!(VolumeBinding::count(&host.view), count, "{name}: {}", host.name());
        }
        println!("{name}: {:?}", started.elapsed());
    };

    let first = leader(&world);
    for batch in (0..count).collect::<Vec<_>>().chunks(500) {
        assert_eq!(submit(&mut world, first, batch.iter().map(|n| binding(*n, None))), []);
    }
    pass(&mut world, 1);
    step(&world, "created");

    world.crash(first).expect("no invariant breaks");
    world.keep_down(first);
    world.bring_back(absent).expect("no invariant breaks");
    pass(&mut world, 10);
    step(&world, "new leader");

    // Of two writes based on the same version, one wins.
    let Change::Create { key, .. } = binding(0, None) else { panic!("a binding is created") };
    let volume_binding = world.hosts[absent].view.get(&key).and_then(VolumeBinding::read).expect("it exists");
    let refused = submit(&mut world, absent, [volume_binding.take_over("left"), volume_binding.take_over("right")]);
    assert!(matches!(refused[..], [Rejected::Stale { .. }]), "{refused:?}");

    pass(&mut world, 125);
    assert!(world.hosts[absent].disk.ballot.voters.members.contains(&world.hosts[absent].id()));
    step(&world, "new voter");

    (0..4).for_each(|host| world.crash(host).expect("no invariant breaks"));
    pass(&mut world, 20);
    step(&world, "restart");

    for host in (0..4).filter(|host| *host != absent) {
        world.crash(host).expect("no invariant breaks");
        world.keep_down(host);
    }
    pass(&mut world, 10);
    world.deliver(absent, Input::Recover { id: RequestId(1), force: false }).expect("no invariant breaks");
    world.bring_back(first).expect("no invariant breaks");
    pass(&mut world, 10);
    step(&world, "recovery");
    assert_eq!(
        world.hosts[first].view.get(&key).and_then(VolumeBinding::read).map(|volume_binding| volume_binding.generation),
        Some(1)
    );
    assert_eq!(submit(&mut world, first, [binding(count, None)]), []);
}

#[test]
fn bindings_beyond_a_mebibyte_survive_a_new_leader_a_new_voter_a_restart_and_a_recovery() {
    bindings_survive(2_100);
}

#[test]
#[ignore = "long: 5,000 bindings"]
fn long_five_thousand_bindings_survive_a_new_leader_a_new_voter_a_restart_and_a_recovery() {
    bindings_survive(5_000);
}
