//! Records, Events and rumours forged with the key of a worker or a removed member.

use skein_auth::trust::ring::PrivateKeyPem;
use skein_base::ids::{Term, Uid};
use skein_consensus::membership::{self, Rumour};
use skein_kubelet::fake::Knobs;
use skein_node::message::Message;
use skein_node::{CaRotation, keys_in};
use skein_object::write;
use skein_state::gossip::{self, Batch, Origin, Records};
use skein_state::store::record::{Body, Draft, Record, RecordWriter};
use skein_state::store::{Author, Change, DeleteOptions, Slot, Store, Verified};

use crate::config::config_of;
use crate::guard::*;
use crate::scenarios::submit_change;

/// A second worker, which relays records signed by a removed member.
pub(super) const ACCOMPLICE: usize = 4;

/// Starts `count` hosts, of which `workers` are workers. The pod `mine` runs on n4 and the pod `other` on n1.
pub(super) fn cluster(seed: u64, count: usize, workers: &[usize], level: u32) -> World {
    let mut world = World::of(seed, SimConfig::default(), count);
    world.faults_enabled = false;
    for (index, host) in world.hosts.iter_mut().enumerate() {
        host.docker.set_knobs(Knobs::default());
        host.level = level;
        if workers.contains(&index) {
            host.role = Role::Worker;
        }
    }
    pass(&mut world, 5);
    // A joining host contacts a random member, and workers admit nobody, so retry.
    while let Some(host) = world.hosts.iter().position(|host| host.member.is_none()) {
        assert!(world.now.as_secs() < 120, "n{} has not joined", host + 1);
        world.request_join(host).expect("invariants hold");
        world.run_until(world.now + std::time::Duration::from_millis(50)).expect("invariants hold");
    }
    pass(&mut world, 12);
    for (name, node) in [("mine", "n4"), ("other", "n1")] {
        create_object(&mut world, 0, &secret(name), json!({"data": {"word": SECRET_VALUE}}));
        let container = json!({"name": "main", "image": "app:1", "envFrom": [{"secretRef": {"name": name}}]});
        let spec = json!({"nodeSelector": {"kubernetes.io/hostname": node}, "containers": [container]});
        create_object(&mut world, 0, &pod(name), json!({"spec": spec}));
    }
    pass(&mut world, 10);
    world
}

fn five(seed: u64) -> World {
    cluster(seed, 5, &[WORKER, ACCOMPLICE], skein_base::features::LEVEL)
}

/// Returns `changes` as records signed with a host's key, using a store that ignores roles.
pub(super) fn forge(world: &World, index: usize, changes: Vec<(Author, Change)>) -> Vec<Verified> {
    let host = &world.hosts[index];
    let config = config_of(host.member.as_ref().expect("a member"), host.key.clone(), 1_000, [9; 32]).store;
    let (keys, now) = (keys_in(&host.disk.registers, &host.key).1, host.clock(world.now));
    let held = node(world, 0).records().into_iter().map(|raw| raw.to_vec());
    let (mut store, _) = Store::open_with(config, keys, false, held, now);
    for (author, change) in changes {
        store.commit(now, author, Term(99), change).expect("its own store allows it");
        while let Some(batch) = store.take_batch() {
            store.persisted(batch.id);
        }
    }
    store.take_news().into_iter().flat_map(|news| news.records).collect()
}

fn admin_key() -> Key {
    Key::cluster(&kinds::CLUSTER_ROLE_BINDING, "planted")
}

/// Returns a change that makes the default ServiceAccount an administrator.
pub(super) fn admin_binding() -> (Author, Change) {
    let key = admin_key();
    let object = json!({"apiVersion": key.kind.api_version(), "kind": key.kind.kind, "metadata": {"name": key.name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "default"}]});
    let object = write::create_value(key.kind, "", object).expect("valid object").object;
    (Author::Client, Change::Create { key, object })
}

/// Returns the admin binding, signed by a host with an incarnation older than any of its real ones.
fn backdated_binding(world: &World, index: usize) -> Vec<Verified> {
    let mut record_writer = record_writer_of(world, index, 0);
    let records = forge(world, index, vec![admin_binding()]);
    records.iter().map(|record| verified(record_writer.re_sign(record.record(), None))).collect()
}

pub(super) fn record_writer_of(world: &World, index: usize, run: u64) -> RecordWriter {
    RecordWriter::new(world.hosts[index].id(), run, world.hosts[index].key.clone())
}

pub(super) fn verified(raw: std::sync::Arc<[u8]>) -> Verified {
    Verified::read(raw).expect("it is signed")
}

pub(super) fn batch(origin: Origin, number: u64, records: Vec<Verified>) -> Message {
    let batches = vec![Batch { number, records: Records::Verified { records, left_out: 0 } }];
    Message::Gossip(gossip::Message::Batches { origin, batches })
}

pub(super) fn send(world: &mut World, from: usize, to: usize, messages: Vec<Message>) {
    let from = world.hosts[from].id();
    world.deliver(to, Input::Received { from, messages }).expect("invariants hold");
}

/// Sends records as the first batch of a new incarnation of their author.
fn send_records(world: &mut World, from: usize, to: usize, records: Vec<Verified>) {
    let origin = Origin { node: records[0].record().author, incarnation: 1_000 + world.sequence };
    world.sequence += 1;
    send(world, from, to, vec![batch(origin, 1, records)]);
}

/// Removes a host. Unless it is `lost`, it is powered off first so that it need not be drained.
pub(super) fn remove(world: &mut World, host: usize, lost: bool) {
    if !lost {
        world.lose_power(host).expect("invariants hold");
        world.keep_down(host);
        pass(world, 10);
    }
    let key = PrivateKeyPem("key".into());
    let next = CaRotation { replaces: "first".into(), certificate: "next".into(), key, cross_signed: String::new() };
    let removal = Order::Remove { node: format!("n{}", host + 1), lost: lost.then_some(next) };
    order(world, 0, &removal).expect("it is removed");
}

fn hosts_with(world: &World, key: &Key, hosts: &[usize]) -> Vec<usize> {
    hosts.iter().copied().filter(|host| world.hosts[*host].view.get(key).is_some()).collect()
}

#[test]
fn a_removed_worker_writes_no_object_through_another_worker() {
    let mut world = five(1);
    remove(&mut world, WORKER, false);
    let records = forge(&world, WORKER, vec![admin_binding()]);
    send_records(&mut world, ACCOMPLICE, 0, records.clone());
    pass(&mut world, 15);
    assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, 2, ACCOMPLICE]), [0; 0]);
    // A member with an older build relays records unchecked.
    send_records(&mut world, 1, 2, records);
    pass(&mut world, 5);
    assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, 2, ACCOMPLICE]), [0; 0]);
}

#[test]
fn a_refused_batch_is_not_passed_on() {
    let mut world = five(2);
    let records = forge(&world, WORKER, vec![admin_binding()]);
    send_records(&mut world, WORKER, 0, records);
    pass(&mut world, 15);
    assert_eq!([0, 1, 2].map(|host| node(&world, host).refused_records()), [1, 0, 0]);
}

#[test]
fn a_removed_voters_key_writes_no_object_through_a_worker() {
    for lost in [false, true] {
        let mut world = five(3);
        remove(&mut world, 2, lost);
        let records = backdated_binding(&world, 2);
        send_records(&mut world, ACCOMPLICE, 0, records);
        pass(&mut world, 15);
        assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, WORKER, ACCOMPLICE]), [0; 0], "lost: {lost}");
    }
}

/// Lets the voter n6 write `honest`, partitions it off together with the voter n5, and removes it as lost.
fn lose_a_voter(level: u32) -> (World, Key) {
    let mut world = cluster(4, 6, &[WORKER], level);
    let honest = Key::new(&kinds::CONFIG_MAP, "default", "honest");
    create_object(&mut world, 5, &honest, json!({}));
    pass(&mut world, 2);
    world.network.partition((0..4).flat_map(|a| [4, 5].into_iter().flat_map(move |b| [(a, b), (b, a)])).collect());
    pass(&mut world, 10);
    remove(&mut world, 5, true);
    (world, honest)
}

#[test]
fn backdated_record_of_lost_voter_is_displaced_and_does_not_spread() {
    let (mut world, honest) = lose_a_voter(skein_base::features::LEVEL);
    let records = backdated_binding(&world, 5);
    send_records(&mut world, 5, 4, records);
    pass(&mut world, 2);
    assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, 2, 3, 4]), [4]);
    // After a restart, the manifest of valid records is reloaded from disk.
    world.lose_power(1).expect("invariants hold");
    world.start_agent(1).expect("invariants hold");
    world.heal();
    for _ in 0..40 {
        pass(&mut world, 1);
        assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, 2]), [0; 0]);
    }
    assert_eq!(hosts_with(&world, &admin_key(), &[3, 4]), [0; 0]);
    assert_eq!(hosts_with(&world, &honest, &[0, 1, 2, 3, 4]).len(), 5);
    assert!(String::from_utf8_lossy(&world.hosts[4].displaced.concat()).contains("planted"));
}

#[test]
fn a_member_that_missed_a_lost_voters_records_gets_them_after_the_removal() {
    for level in [7, skein_base::features::LEVEL] {
        let mut world = cluster(5, 5, &[WORKER, ACCOMPLICE], level);
        world.isolate(ACCOMPLICE);
        let honest = Key::new(&kinds::CONFIG_MAP, "default", "honest");
        create_object(&mut world, 2, &honest, json!({}));
        pass(&mut world, 2);
        remove(&mut world, 2, true);
        world.heal();
        pass(&mut world, 20);
        assert_eq!(hosts_with(&world, &honest, &[0, 1, WORKER, ACCOMPLICE]).len(), 4, "level {level}");
        assert!(world.hosts[ACCOMPLICE].displaced.is_empty(), "level {level}");
        let is_manifest = |raw| matches!(Record::read(raw).expect("a record").body, Body::Manifest { .. });
        assert_eq!(node(&world, ACCOMPLICE).records().into_iter().any(is_manifest), level > 7, "level {level}");
    }
}

/// Sends an Event from the worker to all voters, or its deletion if `object` is `None`.
fn send_event(world: &mut World, key: &Key, uid: Uid, object: Option<&serde_json::Value>) {
    let time = world.hosts[WORKER].clock(world.now).wall.0.unsigned_abs();
    let json = object.map(|object| object.to_string().into_bytes());
    let record = verified(record_writer_of(world, WORKER, 1).write(Draft::Event(uid, key, time, json.as_deref())));
    (0..WORKER).for_each(|host| send_records(world, WORKER, host, vec![record.clone()]));
    pass(world, 3);
}

fn revisions(world: &World) -> Vec<String> {
    let objects = world.hosts[..WORKER].iter().flat_map(|host| host.view.all());
    let objects = objects.filter(|entry| ![&kinds::EVENT, &kinds::LEASE].contains(&entry.key.kind));
    objects.map(|entry| format!("{} {}", entry.key, entry.revision)).collect()
}

/// Creates the Deployment `web` on n1 and the claim `data`, which is bound to the volume `data`.
pub(super) fn create_workload(world: &mut World) -> [Key; 2] {
    let web = Key::new(&kinds::DEPLOYMENT, "default", "web");
    let spec =
        json!({"nodeSelector": {"kubernetes.io/hostname": "n1"}, "containers": [{"name": "c", "image": "app:1"}]});
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": spec});
    create_object(world, 0, &web, json!({"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template}}));
    let claim = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data");
    let (size, modes) = (json!({"storage": "1Gi"}), json!(["ReadWriteOnce"]));
    let volume =
        json!({"capacity": size, "accessModes": modes, "storageClassName": "manual", "hostPath": {"path": "/srv"}});
    create_object(world, 0, &Key::cluster(&kinds::PERSISTENT_VOLUME, "data"), json!({"spec": volume}));
    let spec = json!({"resources": {"requests": size}, "accessModes": modes, "storageClassName": "manual"});
    create_object(world, 0, &claim, json!({"spec": spec}));
    pass(world, 10);
    assert_eq!(world.hosts[0].view.get(&claim).expect("object exists").phase.as_deref(), Some("Bound"));
    [web, claim]
}

#[test]
fn an_event_with_the_uid_of_another_object_changes_nothing() {
    let mut world = five(6);
    let [web, claim] = create_workload(&mut world);
    let (before, running) = (revisions(&world), world.hosts[0].docker.running().count());
    let event = Key::new(&kinds::EVENT, "default", "impostor");
    for victim in [pod("other"), web, claim] {
        let uid = world.hosts[0].view.get(&victim).expect("object exists").uid;
        let owner =
            json!({"apiVersion": "v1", "kind": victim.kind.kind, "name": victim.name, "uid": uid, "controller": true});
        let metadata = json!({"deletionTimestamp": "2027-01-15T08:00:00Z", "finalizers": ["foregroundDeletion"],
            "ownerReferences": [owner]});
        for object in [Some(json!({"metadata": metadata, "involvedObject": {}})), None] {
            send_event(&mut world, &event, uid, object.as_ref());
            let view = &world.hosts[0].view;
            assert_eq!(view.get(&event).is_some(), object.is_some());
            assert_eq!(view.by_uid(uid).map(|entry| &entry.key), Some(&victim));
            assert!(view.owned_by(uid).all(|entry| entry.key != event));
            assert_eq!(revisions(&world), before, "{victim}");
            assert_eq!(world.hosts[0].docker.running().count(), running, "{victim}");
        }
    }
}

/// Returns candidates for the encrypted `data` of a Secret, sliced from its first record. One of them is correct.
pub(super) fn ciphertexts(world: &World, uid: Uid) -> Vec<serde_json::Value> {
    let mut records = node(world, 0).records().into_iter().filter_map(|raw| Record::read(raw).ok());
    let record = records.find(|record| matches!(record.body, Body::Change { uid: of, .. } if of == uid));
    let text = record.map(|record| String::from_utf8_lossy(&record.raw).into_owned()).unwrap_or_default();
    let rest = text.find("sealed:").map_or("", |at| &text[at..]);
    let rest = rest.split(|c: char| !c.is_ascii_graphic()).next().unwrap_or_default();
    let start = rest.match_indices(':').nth(1).map_or(rest.len(), |(at, _)| at + 1);
    (start..=rest.len()).step_by(4).map(|end| json!({"sealed": 0, "data": {"word": &rest[..end]}})).collect()
}

#[test]
fn an_event_with_the_uid_of_a_secret_is_not_decrypted() {
    let mut world = five(11);
    let uid = world.hosts[0].view.get(&secret("other")).expect("object exists").uid;
    let (time, mut record_writer) =
        (world.hosts[WORKER].clock(world.now).wall.0.unsigned_abs(), record_writer_of(&world, WORKER, 1));
    let guesses = ciphertexts(&world, uid);
    assert!(guesses.len() > 8);
    for (number, guess) in guesses.iter().enumerate() {
        let key = Key::new(&kinds::EVENT, "default", format!("guess-{number}"));
        let record = verified(record_writer.write(Draft::Event(uid, &key, time, Some(guess.to_string().as_bytes()))));
        send_records(&mut world, WORKER, 0, vec![record]);
    }
    pass(&mut world, 1);
    let mut events = world.hosts[0].view.list(&kinds::EVENT, None);
    assert!(!events.any(|event| event.value()["data"]["word"] == SECRET_VALUE));
}

#[test]
fn an_event_does_not_keep_a_namespace_from_being_deleted() {
    let mut world = five(7);
    let (namespace, event) = (Key::cluster(&kinds::NAMESPACE, "shop"), Key::new(&kinds::EVENT, "shop", "stays"));
    create_object(&mut world, 0, &namespace, json!({}));
    let object = json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}, "involvedObject": {}});
    send_event(&mut world, &event, Uid([7; 16]), Some(&object));
    submit_change(&mut world, 0, Change::Delete { key: namespace.clone(), options: DeleteOptions::default() });
    pass(&mut world, 10);
    assert_eq!(hosts_with(&world, &namespace, &[0, 1, 2]), [0; 0]);
    assert_eq!(hosts_with(&world, &event, &[0, 1, 2]), [0; 0]);
}

#[test]
fn a_status_or_event_that_clients_could_not_decode_is_refused() {
    let mut world = five(8);
    let before = revisions(&world);
    let node = Key::cluster(&kinds::NODE, "n4");
    for (key, status) in [(pod("mine"), json!({"conditions": 7})), (node, json!({"capacity": {"cpu": "many"}}))] {
        let (uid, status) = (world.hosts[0].view.get(&key).expect("object exists").uid, status.to_string());
        let draft = Draft::Register(uid, Slot::Observation, (9, 9), status.as_bytes());
        let record = verified(record_writer_of(&world, WORKER, 9).write(draft));
        send_records(&mut world, WORKER, 0, vec![record]);
    }
    let event = Key::new(&kinds::EVENT, "default", "odd");
    send_event(&mut world, &event, Uid([7; 16]), Some(&json!({"count": "many"})));
    assert_eq!(revisions(&world), before);
    assert_eq!(hosts_with(&world, &event, &[0, 1, 2]), [0; 0]);
    assert!(has_event(&world, 0, "PodStatus"));
}

#[test]
fn worker_batch_numbers_do_not_mask_authors_batches() {
    let mut world = five(9);
    let origin = Origin { node: world.hosts[1].id(), incarnation: world.hosts[1].incarnation };
    for number in 1..300 {
        send(&mut world, WORKER, 0, vec![batch(origin, number, Vec::new())]);
    }
    let key = Key::new(&kinds::CONFIG_MAP, "default", "prompt");
    create_object(&mut world, 1, &key, json!({}));
    pass(&mut world, 1);
    assert_eq!(hosts_with(&world, &key, &[0, 1, 2]), [0, 1, 2]);
}

#[test]
fn worker_rumour_marks_no_member_lost_among_twenty() {
    let mut world = cluster(10, 20, &(WORKER..20).collect::<Vec<_>>(), skein_base::features::LEVEL);
    let before = revisions(&world);
    let accusers: Vec<_> = world.hosts[5..8].iter().map(|host| host.id()).collect();
    let rumours = [0, 1, ACCOMPLICE].map(|victim| world.hosts[victim].id());
    let rumours = rumours.map(|about| Rumour { about, incarnation: u64::MAX, accusers: accusers.clone() });
    let message = Message::Membership(membership::Message::News(rumours.to_vec()), gossip::VersionVector::new());
    for host in [0, 2, 9] {
        send(&mut world, WORKER, host, vec![message.clone(), Message::Level(skein_base::features::LEVEL)]);
    }
    pass(&mut world, 10);
    assert!(revisions(&world) == before, "a Node or a pod has changed");
}

#[test]
fn a_worker_cannot_bring_back_a_binding_whose_tombstone_is_collected() {
    let plan = SimConfig { watermark: Some(std::time::Duration::from_secs(1)), ..SimConfig::default() };
    let mut world = World::of(6, plan, 4);
    world.faults_enabled = false;
    world.hosts[WORKER].role = Role::Worker;
    pass(&mut world, 30);
    submit_change(&mut world, 0, admin_binding().1);
    pass(&mut world, 2);
    let is_creation = |record: &Verified| matches!(&record.record().body, Body::Change { birth: Some(birth), .. } if birth.key == admin_key());
    let saved: Vec<_> = node(&world, WORKER).records().into_iter().map(verified).filter(is_creation).collect();
    let uid = world.hosts[0].view.get(&admin_key()).expect("it is created").uid;
    submit_change(&mut world, 0, Change::Delete { key: admin_key(), options: DeleteOptions::default() });
    pass(&mut world, 125);
    assert!(!world.hosts[1].view.is_gone(uid), "its tombstone is collected");
    send_records(&mut world, WORKER, 1, saved);
    pass(&mut world, 15);
    assert_eq!(hosts_with(&world, &admin_key(), &[0, 1, 2]), [0; 0]);
}
