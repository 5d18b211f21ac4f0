//! A compromised worker, which has its own key and sends arbitrary messages.

use serde_json::Value;

use skein_auth::trust::{JoinRequest, Member, Removal};
use skein_base::ids::Term;
use skein_consensus::election::{self, Register, Stamp};
use skein_node::message::{LeaderRequest, LeaseWrite, Message};
use skein_node::{ForwardedWrite, keys_in};
use skein_object::write;
use skein_state::gossip::{self, Batch, Origin, Records};
use skein_state::store::{Author, Change, DeleteOptions, Precondition, Store};

use crate::config::config_of;
use crate::guard::*;

/// Signs a change as a build without permission checks would.
fn signed(world: &World, author: Author, change: Change) -> Message {
    signed_on(WORKER, world, author, change)
}

fn signed_on(index: usize, world: &World, author: Author, change: Change) -> Message {
    let (host, incarnation) = (&world.hosts[index], 1_000 + world.now.as_secs());
    let config = config_of(host.member.as_ref().expect("a member"), host.key.clone(), incarnation, [9; 32]).store;
    let (keys, now) = (keys_in(&host.disk.registers, &host.key).1, host.clock(world.now));
    let held = node(world, index).records().into_iter().map(|raw| raw.to_vec());
    let (mut store, _) = Store::open_with(config, keys, false, held, now);
    store.commit(now, author, Term(99), change).expect("its own store allows it");
    while let Some(batch) = store.take_batch() {
        store.persisted(batch.id);
    }
    let records: Vec<_> = store.take_news().into_iter().flat_map(|news| news.records).collect();
    assert!(!records.is_empty());
    let batches = vec![Batch { number: 1, records: Records::Verified { records, left_out: 0 } }];
    Message::Gossip(gossip::Message::Batches { origin: Origin { node: host.id(), incarnation }, batches })
}

fn create(key: Key, mut object: Value) -> Change {
    (object["apiVersion"], object["kind"]) = (key.kind.api_version().into(), key.kind.kind.into());
    object["metadata"] = json!({"name": key.name});
    Change::Create { object: write::create_value(key.kind, &key.namespace, object).expect("valid object").object, key }
}

fn order_message(order: Order) -> Message {
    Message::Order { id: 1, order: Box::new(order) }
}

/// Returns each attack, with the text expected in the resulting Event.
fn attempts(world: &World) -> Vec<(Message, &'static str)> {
    let (view, when) = (&world.hosts[WORKER].view, Precondition::default());
    let (own, another) = (Key::cluster(&kinds::NODE, "n4"), Key::cluster(&kinds::NODE, "n1"));
    let uid = |key: &Key| view.get(key).expect("object exists").uid;
    let patched = |key: &Key, patch: Value| {
        let mut object = view.get(key).expect("object exists").value();
        json_patch::merge(&mut object, &patch);
        Change::Update { key: key.clone(), object, when }
    };
    let admin = json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "default"}]});
    let spy = json!({"spec": {"nodeName": "n4", "containers": [{"name": "c", "image": "app:1", "envFrom": [{"secretRef": {"name": "other"}}]}]}});
    let label = json!({"metadata": {"labels": {"kubernetes.io/hostname": "n1"}}});
    let (forwarded_write, signs) =
        (|forwarded_write| order_message(Order::ForwardedWrite(forwarded_write)), "a worker signs nothing but");
    let (by_client, failed) = (|change| signed(world, Author::Client, change), json!({"phase": "Failed"}));
    let (term, voters) = (Term(99), world.hosts[0].disk.ballot.voters.clone());
    let request = JoinRequest {
        token: String::new(),
        id: skein_base::ids::NodeId([9; 32]),
        name: "n9".into(),
        level: 7,
        address: None,
    };
    let registers = [("level".to_owned(), Register { stamp: Stamp { term, seq: 1 }, value: vec![1] })].into();
    let lease = LeaseWrite { register: "lease/kube-system/operator".into(), expected: None, record: None };
    vec![
        (by_client(create(Key::cluster(&kinds::CLUSTER_ROLE_BINDING, "mine"), admin)), signs),
        (by_client(create(pod("spy"), spy.clone())), signs),
        (by_client(patched(&pod("other"), json!({"metadata": {"labels": {"app": "web"}}}))), signs),
        (by_client(patched(&own, label.clone())), signs),
        (by_client(Change::Delete { key: pod("other"), options: DeleteOptions::default() }), signs),
        (by_client(Change::Remove { key: secret("mine"), when }), signs),
        (signed(world, Author::Leader, Change::Bind { key: pod("waits"), when, node: "n4".into() }), signs),
        (signed(world, Author::Caretaker, Change::Bind { key: pod("waits"), when, node: "n2".into() }), signs),
        (
            signed(world, Author::Kubelet, Change::Status { key: pod("other"), status: failed, when }),
            "which is on node n1",
        ),
        (
            signed(
                world,
                Author::Kubelet,
                Change::Status { key: another.clone(), status: json!({"capacity": {"pods": "0"}}), when },
            ),
            signs,
        ),
        (
            forwarded_write(ForwardedWrite::Create(
                json!({"kind": "Pod", "metadata": {"name": "spy"}, "spec": spy["spec"]}),
            )),
            "may not make the \"Pod\"",
        ),
        (
            forwarded_write(ForwardedWrite::Create(json!({"kind": "Node", "metadata": {"name": "n9"}}))),
            "may not make the \"Node\"",
        ),
        (
            forwarded_write(ForwardedWrite::Create(json!({"kind": "PersistentVolume", "metadata": {"name": "root"}}))),
            "may not make the \"Pers",
        ),
        (forwarded_write(ForwardedWrite::Edit(uid(&own), label)), "may not change"),
        (
            forwarded_write(ForwardedWrite::Edit(uid(&another), json!({"spec": {"unschedulable": true}}))),
            "may not change",
        ),
        (
            forwarded_write(ForwardedWrite::Edit(uid(&pod("mine")), json!({"spec": {"serviceAccountName": "admin"}}))),
            "may not change",
        ),
        (forwarded_write(ForwardedWrite::Delete(uid(&pod("other")))), "may not delete"),
        (forwarded_write(ForwardedWrite::Report(uid(&another), String::new(), json!({}))), "may not report on"),
        (order_message(Order::Remove { node: "n2".into(), lost: None }), "may not change members"),
        (order_message(Order::RevokeUser("skein-admin".into())), "may not change members"),
        (Message::Request { id: 1, ask: LeaderRequest::Join(request) }, "may not forward join requests"),
        (Message::Election(election::Message::Vote { term, voters }), "may not vote or lead"),
        (Message::Election(election::Message::Write { term, after: 0, upto: 1, registers }), "may not vote or lead"),
        (Message::LeaseRequest { id: 1, write: lease }, "may write no Lease"),
        (Message::Vouched { term, at: 1 }, "may not grant or confirm run-leases"),
    ]
}

fn send_from_worker(world: &mut World, to: usize, message: Message) {
    let from = world.hosts[WORKER].id();
    world.deliver(to, Input::Received { from, messages: vec![message] }).expect("invariants hold");
}

/// Returns the trusted hosts' objects, terms and registers.
fn state(world: &World) -> Vec<String> {
    let of = |host: &crate::host::Host| {
        let objects = host.view.all().filter(|entry| ![&kinds::EVENT, &kinds::LEASE].contains(&entry.key.kind));
        let objects: Vec<_> = objects.map(|entry| (entry.key.to_string(), entry.revision)).collect();
        format!("{objects:?} {:?} {:?}", host.disk.ballot.term, host.disk.registers.keys())
    };
    world.hosts[..WORKER].iter().map(of).collect()
}

/// Counts the Events about n4 that contain `text`.
fn event_count(world: &World, text: &str) -> u64 {
    let events = world.hosts[0].view.list(&kinds::EVENT, None).map(|event| event.value());
    let matching = events.filter(|event| {
        event["message"].as_str().is_some_and(|message| message.contains(text) && message.contains("n4"))
    });
    matching.map(|event| event["count"].as_u64().unwrap_or(1)).sum()
}

#[test]
fn each_attempt_is_refused_and_named_in_an_event() {
    let mut world = world(1);
    let spec = json!({"nodeSelector": {"no": "where"}, "containers": [{"name": "c", "image": "app:1"}]});
    create_object(&mut world, 0, &pod("waits"), json!({"spec": spec}));
    pass(&mut world, 60);
    let before = state(&world);
    for number in 0..attempts(&world).len() {
        let (message, text) = attempts(&world).swap_remove(number);
        let so_far = event_count(&world, text);
        (0..WORKER).for_each(|host| send_from_worker(&mut world, host, message.clone()));
        pass(&mut world, 30);
        assert!(event_count(&world, text) > so_far, "attempt {number} is not named");
        assert_eq!(state(&world), before, "attempt {number}");
    }
}

#[test]
fn worker_cannot_add_or_remove_members() {
    let mut world = world(2);
    let (worker, before) = (&world.hosts[WORKER], node(&world, 0).trust_state());
    let own = worker.member.clone().expect("a member");
    let voter = Member { role: Role::Voter, by: worker.id(), joined: skein_base::time::Wall(0), ..own };
    let friend = Member { id: skein_base::ids::NodeId([9; 32]), name: "n9".into(), ..voter.clone() };
    let record = &worker.disk.registers[&Member::register(&world.hosts[1].id())].value;
    let removal = Removal { at: voter.joined, by: worker.id(), lost: None, manifest: None }.sign(record, &worker.key);
    let records = vec![voter.sign(&worker.key), friend.sign(&worker.key), removal];
    send_from_worker(&mut world, 0, Message::Members(records));
    pass(&mut world, 10);
    assert_eq!(node(&world, 0).trust_state().members, before.members);
}

#[test]
fn flooding_worker_is_disconnected_for_a_minute() {
    let mut world = world(3);
    let (leader, worker) = (leader(&world), world.hosts[WORKER].id());
    (0..100).for_each(|_| send_from_worker(&mut world, leader, order_message(Order::RotateKey)));
    create_object(&mut world, leader, &secret("new"), json!({"data": {"word": SECRET_VALUE}}));
    pass(&mut world, 1);
    assert!(!world.hosts[leader].peers.contains(&worker) && secret_value(&world, (leader + 1) % 3, "new").is_some());
    assert!(has_event(&world, leader, "cuts it off for a minute"));
    pass(&mut world, 61);
    assert!(world.hosts[leader].peers.contains(&worker));
}

#[test]
fn forbidden_calls_are_reported_without_disconnecting() {
    let mut world = world(4);
    let (worker, what) = (world.hosts[WORKER].id(), "upgrade other nodes");
    for _ in 0..100 {
        world.deliver(0, Input::CallDenied { worker, what }).expect("invariants hold");
    }
    pass(&mut world, 30);
    assert!((1..=10).contains(&event_count(&world, "a worker may not upgrade other nodes")));
    assert!(world.hosts[0].peers.contains(&worker));
}

#[test]
#[ignore = "long: benchmark"]
#[allow(clippy::disallowed_methods)]
fn long_worker_record_costs_at_most_a_tenth_more() {
    let (mut world, mut times) = (world(4), [Vec::new(), Vec::new()]);
    for round in 0..300 {
        for (times, (host, name)) in times.iter_mut().zip([(WORKER, "mine"), (0, "other")]) {
            let status = json!({"phase": "Running", "message": round.to_string()});
            let change = Change::Status { key: pod(name), status, when: Precondition::default() };
            let Message::Gossip(message) = signed_on(host, &world, Author::Kubelet, change) else { unreachable!() };
            let (bytes, from, began) = (message.to_bytes(), world.hosts[host].id(), std::time::Instant::now());
            let messages = vec![Message::Gossip(gossip::Message::of_bytes(&bytes).unwrap())];
            world.deliver(1, Input::Received { from, messages }).expect("invariants hold");
            times.push(began.elapsed());
            assert_eq!(world.hosts[1].view.get(&pod(name)).unwrap().value()["status"]["message"], round.to_string());
        }
        pass(&mut world, 1);
    }
    let [worker, voter] = times.map(|mut times| *times.select_nth_unstable(150).1);
    println!("a worker's: {worker:?}; a voter's: {voter:?}");
    assert!(worker < voter * 11 / 10);
}
