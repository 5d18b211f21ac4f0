//! Events: in-memory storage, replication and expiry.

use super::super::record::{Draft, RecordWriter};
use super::*;

fn event(name: &str, count: u64) -> Value {
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": "shop"}, "count": count,
        "involvedObject": {}})
}

fn key(name: &str) -> Key {
    Key::new(&kinds::EVENT, "shop", name)
}

#[test]
fn events_are_published_immediately_and_never_persisted() {
    let mut rig = Rig::new(1);
    let before = rig.disk.len();
    let Ok(Receipt::Published(created)) = rig.submit_as(Author::Kubelet, create(event("e", 1))) else { panic!() };
    rig.wait(Duration::from_secs(5));
    let Ok(Receipt::Published(next)) = rig.submit_as(Author::Leader, update(event("e", 2))) else { panic!() };
    let (created, next) = (created.entry.value(), next.entry.value());
    assert_eq!(next["count"], 2);
    assert_eq!(next["metadata"]["uid"], created["metadata"]["uid"]);
    assert_eq!(next["metadata"]["creationTimestamp"], created["metadata"]["creationTimestamp"]);
    assert_ne!(next["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"]);
    assert!(matches!(rig.submit_as(Author::Leader, update(event("e", 2))), Ok(Receipt::Unchanged(_))));
    assert!(matches!(rig.submit_as(Author::Client, create(event("e", 2))), Err(Rejected::AlreadyExists { .. })));
    rig.flush();
    assert_eq!(rig.disk.len(), before);
    let Ok(Receipt::Published(gone)) = rig.submit_as(Author::Client, delete(&key("e"))) else { panic!() };
    assert!(gone.removed);
    assert_eq!(rig.get(&key("e")), None);
}

/// Takes the records that a node broadcasts immediately.
fn take_immediate(rig: &mut Rig) -> Vec<Verified> {
    rig.store.take_news().into_iter().filter(|news| news.after.is_none()).flat_map(|news| news.records).collect()
}

fn deliver(rig: &mut Rig, records: &[Verified]) {
    for record in records {
        rig.store.merge(rig.now, record.clone()).unwrap();
    }
}

#[test]
fn events_are_broadcast_once_and_converge() {
    let (mut a, mut b) = (Rig::new(1), Rig::new(2));
    take_immediate(&mut a);
    take_immediate(&mut b);
    a.submit_as(Author::Kubelet, create(event("e", 1))).unwrap();
    a.submit_as(Author::Kubelet, update(event("e", 2))).unwrap();
    let first = take_immediate(&mut a);
    assert_eq!(first.len(), 1, "the newest only");
    assert!(take_immediate(&mut a).is_empty());
    a.wait(Duration::from_secs(2));
    a.submit_as(Author::Kubelet, update(event("e", 3))).unwrap();
    let second = take_immediate(&mut a);
    b.wait(Duration::from_secs(2));
    deliver(&mut b, &second);
    assert_eq!(b.store.merge(b.now, first[0].clone()).unwrap(), Merged::Known);
    let same = |value: Option<Value>| {
        let mut value = value.unwrap();
        value["metadata"]["resourceVersion"].take();
        value
    };
    assert_eq!(same(a.get(&key("e"))), same(b.get(&key("e"))));
    assert!(take_immediate(&mut b).is_empty(), "records from peers are not rebroadcast");
    let event_ids: Vec<RecordId> = first.iter().chain(&second).map(Verified::id).collect();
    assert!(b.store.record_ids().iter().all(|id| !event_ids.contains(id)));
    b.flush();
    assert!(b.disk.iter().all(|raw| !event_ids.contains(&RecordId::of(raw))));
    // The other node continues to update the Event.
    b.submit_as(Author::Kubelet, update(event("e", 4))).unwrap();
    let third = take_immediate(&mut b);
    deliver(&mut a, &third);
    assert_eq!(a.get(&key("e")).unwrap()["count"], 4);
}

#[test]
fn a_deleted_event_stays_deleted_everywhere() {
    let (mut a, mut b) = (Rig::new(1), Rig::new(2));
    take_immediate(&mut a);
    take_immediate(&mut b);
    a.submit_as(Author::Kubelet, create(event("e", 1))).unwrap();
    let created = take_immediate(&mut a);
    deliver(&mut b, &created);
    b.submit_as(Author::Client, delete(&key("e"))).unwrap();
    let deleted = take_immediate(&mut b);
    deliver(&mut a, &deleted);
    assert_eq!((a.get(&key("e")), b.get(&key("e"))), (None, None));
    assert_eq!(b.store.merge(b.now, created[0].clone()).unwrap(), Merged::Known);
    a.submit_as(Author::Kubelet, create(event("e", 1))).unwrap();
    deliver(&mut b, &take_immediate(&mut a));
    assert!(b.get(&key("e")).is_some(), "the Event was re-created");
}

#[test]
fn events_from_peers_are_bounded_too() {
    let (mut a, mut b) = (Rig::new(1), Rig::new(2));
    take_immediate(&mut a);
    for i in 0..5_003 {
        a.submit_as(Author::Kubelet, create(event(&format!("e{i:04}"), 1))).unwrap();
        if i % 1_000 == 0 {
            deliver(&mut b, &take_immediate(&mut a));
        }
    }
    deliver(&mut b, &take_immediate(&mut a));
    assert_eq!(b.store.snapshot().list(&kinds::EVENT, None).count(), 5_000);
    a.submit_as(Author::Kubelet, update(event("e4000", 2))).unwrap();
    let late = take_immediate(&mut a);
    b.wait(Duration::from_secs(3_601));
    b.store.tick(b.now);
    assert_eq!(b.store.snapshot().list(&kinds::EVENT, None).count(), 0);
    assert_eq!(b.store.merge(b.now, late[0].clone()).unwrap(), Merged::Known, "too old");
}

#[test]
fn invalid_peer_event_is_refused_or_normalized() {
    let mut rig = Rig::new(1);
    let faulty = config(2, 1);
    let mut record_writer = RecordWriter::new(faulty.node, 1, faulty.key);
    let time = u64::try_from(rig.now.wall.0).unwrap();
    let (uid, key) = (skein_base::ids::Uid([3; 16]), key("e"));
    let deep = format!("{{\"a\":{}{}}}", "[".repeat(120), "]".repeat(120));
    for json in ["", "7", "[]", &deep] {
        let raw = record_writer.write(Draft::Event(uid, &key, time, Some(json.as_bytes())));
        let refused = rig.store.merge(rig.now, Verified::read(raw).unwrap());
        assert!(matches!(refused, Err(MergeError::Event { .. })), "{json}");
    }
    let odd = json!({"metadata": 3, "count": "x"}).to_string();
    let raw = record_writer.write(Draft::Event(uid, &key, u64::MAX, Some(odd.as_bytes())));
    rig.merge(&raw).unwrap();
    assert_eq!(rig.get(&key).unwrap()["metadata"]["name"], "e");
    assert!(rig.entry(&key).typed::<k8s_openapi::api::core::v1::Event>().is_none());
    let raw = record_writer.write(Draft::Event(uid, &map_key("x"), time, Some(b"{}")));
    assert!(rig.merge(&raw).is_err(), "only ephemeral kinds are accepted");
    rig.submit_as(Author::Client, update(event("e", 5))).unwrap();
    assert_eq!(rig.get(&key).unwrap()["count"], 5);
}

#[test]
fn events_expire_an_hour_after_last_write() {
    let mut rig = Rig::new(1);
    rig.submit_as(Author::Kubelet, create(event("old", 1))).unwrap();
    rig.submit_as(Author::Kubelet, create(event("kept", 1))).unwrap();
    rig.wait(Duration::from_secs(3_000));
    rig.submit_as(Author::Kubelet, update(event("kept", 2))).unwrap();
    rig.wait(Duration::from_secs(601));
    rig.store.tick(rig.now);
    assert_eq!(rig.get(&key("old")), None);
    assert!(rig.get(&key("kept")).is_some());
}

#[test]
fn oldest_events_are_evicted_over_the_limit() {
    let mut rig = Rig::new(1);
    for i in 0..5_003 {
        rig.submit_as(Author::Kubelet, create(event(&format!("e{i}"), 1))).unwrap();
    }
    assert_eq!(rig.store.snapshot().list(&kinds::EVENT, None).count(), 5_000);
    assert!(rig.get(&key("e2")).is_none() && rig.get(&key("e3")).is_some());
}

#[test]
fn event_waits_for_first_revision_ceiling() {
    let (store, _) = Store::open(config(1, 1), Rig::new(1).disk, start());
    let mut rig = Rig { store, now: start(), n: 1, disk: Vec::new(), in_flight: None };
    let Ok(Receipt::Pending(ticket)) = rig.submit_as(Author::Kubelet, create(event("e", 1))) else { panic!() };
    assert_eq!(rig.get(&key("e")), None);
    let answers = rig.flush();
    assert_eq!(answers[0].0, ticket);
    assert_eq!(answers[0].1.entry.value()["count"], 1);
}
