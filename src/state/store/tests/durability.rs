//! Durability across crashes and restarts, and revision numbering.

use proptest::prelude::*;

use skein_base::ids::Revision;

use super::*;

#[test]
fn acknowledged_writes_survive_crash() {
    let mut rig = Rig::new(1);
    rig.create(config_map("kept", json!({"x": "1"})));
    rig.update(config_map("kept", json!({"x": "2"})));
    rig.submit_as(Author::Client, create(config_map("lost", json!({})))).unwrap();
    rig.store.take_batch().unwrap();
    let report = rig.crash();
    assert_eq!(report.refused, []);
    assert_eq!(rig.get(&map_key("kept")).unwrap()["data"], json!({"x": "2"}));
    assert_eq!(rig.get(&map_key("lost")), None);
    rig.flush();
    rig.update(config_map("kept", json!({"x": "3"})));
    rig.crash();
    assert_eq!(rig.get(&map_key("kept")).unwrap()["data"], json!({"x": "3"}));
}

#[test]
fn an_idle_store_writes_nothing() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    for _ in 0..100 {
        rig.wait(Duration::from_secs(3_600));
        rig.store.tick(rig.now);
        assert_eq!(rig.store.take_batch(), None);
    }
    rig.create(pod("b"));
    for i in 0..50 {
        rig.create(pod(&format!("c{i}")));
    }
}

#[test]
fn revisions_increase_and_never_repeat_across_crashes() {
    let mut rig = Rig::new(1);
    let mut highest = Revision(0);
    let mut revisions = std::collections::BTreeMap::new();
    for round in 0..6 {
        rig.create(config_map(&format!("a{round}"), json!({})));
        for entry in rig.store.snapshot().all() {
            let same = revisions.entry(entry.revision).or_insert_with(|| (entry.key.clone(), entry.json.clone()));
            assert_eq!(*same, (entry.key.clone(), entry.json.clone()), "a revision was reused");
        }
        assert!(rig.store.snapshot().revision() > highest);
        highest = rig.store.snapshot().revision();
        rig.crash();
        assert!(rig.store.snapshot().all().all(|entry| entry.revision > highest));
        let too_old = rig.store.snapshot().events_since(&kinds::CONFIG_MAP, highest).map(|_| ());
        assert!(too_old.is_err(), "a watch from before the crash has to list again");
        if round % 2 == 0 {
            // After two crashes with no durable write in between, the same objects have the same revisions.
            let before: Vec<_> = rig.store.snapshot().all().cloned().collect();
            rig.crash();
            assert_eq!(before, rig.store.snapshot().all().cloned().collect::<Vec<_>>());
        }
        rig.flush();
    }
    assert_eq!(highest.0 & 0xffff, 1, "the node's tag");
}

#[test]
fn restart_with_old_run_number_uses_a_new_one() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    rig.commit_as(Author::Kubelet, status(&pod_key("a"), json!({"phase": "Running"}))).unwrap();
    rig.flush();
    for phase in ["Failed", "Unknown"] {
        // The clock that run numbers come from has gone backwards.
        rig.store = Store::open(config(1, 1), rig.disk.clone(), rig.now).0;
        rig.flush();
        rig.update(
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": {"x": phase}}}),
        );
        rig.commit_as(Author::Kubelet, status(&pod_key("a"), json!({"phase": phase}))).unwrap();
        rig.flush();
        let report = rig.crash();
        assert_eq!(report.refused, []);
        assert_eq!(rig.entry(&pod_key("a")).phase.as_deref(), Some(phase));
        assert_eq!(rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).labels["x"], phase);
    }
}

#[test]
fn no_revision_exceeds_the_durable_ceiling() {
    let mut rig = Rig::new(1);
    rig.wait(Duration::from_secs(5 * 3_600));
    rig.create(config_map("a", json!({})));
    let published = rig.store.snapshot().revision();
    rig.crash();
    let found = rig.store.snapshot().all().map(|entry| entry.revision).min().unwrap();
    assert!(found > published);
}

#[test]
fn a_store_opened_from_its_live_records_is_the_same() {
    let mut rig = populated_rig();
    let visible = rig.visible();
    let live: Vec<_> = rig.store.records().collect();
    assert!(live.len() < rig.disk.len(), "superseded records are not live");
    rig.disk = live;
    let report = rig.crash();
    assert_eq!(report.refused, []);
    assert_eq!(rig.visible(), visible);
    rig.flush();
    let live: Vec<_> = rig.store.records().skip(1).collect();
    let disk: std::collections::BTreeSet<_> = rig.disk.iter().collect();
    assert!(live.iter().all(|record| disk.contains(record)), "the live records are the same after reopening");
}

#[test]
fn early_wal_rewrite_keeps_the_ceiling() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    let published = rig.store.snapshot().revision();
    rig.crash();
    rig.disk = rig.store.records().collect();
    rig.crash();
    assert!(rig.entry(&pod_key("a")).revision > published);
}

#[test]
fn live_records_include_unsaved_ones() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    rig.submit_as(Author::Kubelet, status(&pod_key("a"), json!({"phase": "Running"}))).unwrap();
    let early: Vec<_> = rig.store.records().collect();
    let batch = rig.store.take_batch().unwrap();
    assert!(early.contains(&batch.records[0]), "the record has the same bytes whenever it is signed");
}

/// Returns a node with records of many kinds.
fn populated_rig() -> Rig {
    let mut rig = Rig::new(1);
    for name in ["a", "b", "c"] {
        rig.create(pod(name));
        rig.commit_as(Author::Leader, bind(&pod_key(name), "n1")).unwrap();
        for phase in ["Pending", "Running"] {
            rig.commit_as(Author::Kubelet, status(&pod_key(name), json!({"phase": phase}))).unwrap();
            rig.flush();
        }
    }
    rig.commit(delete(&pod_key("b"))).unwrap();
    rig.commit(remove(&pod_key("c"))).unwrap();
    rig.create(deployment("web", 1, "a"));
    for replicas in 2..5 {
        rig.update(deployment("web", replicas, "a"));
        rig.commit_as(Author::Leader, status(&deployment_key("web"), json!({"replicas": replicas}))).unwrap();
    }
    rig.commit(status(&deployment_key("web"), json!({"conditions": [{"type": "a"}, {"type": "b"}]}))).unwrap();
    rig
}

#[test]
fn corrupt_records_are_reported_and_skipped() {
    let rig = populated_rig();
    let visible = rig.visible();
    let (mut opened, mut with_refusals) = (0, 0);
    for at in 0..rig.disk.len() {
        for damage in [None, Some(0), Some(20), Some(90), Some(150)] {
            let mut disk = rig.disk.clone();
            match damage {
                None => disk[at].truncate(30),
                Some(byte) => {
                    let offset = byte % disk[at].len();
                    disk[at][offset] ^= 0x10;
                }
            }
            let (store, report) = Store::open(config(1, 9), disk, rig.now);
            opened += 1;
            let published = store.snapshot().all().count();
            assert!(published + 2 >= visible.len(), "one record holds at most an object");
            with_refusals += usize::from(!report.refused.is_empty());
        }
    }
    assert!(with_refusals > opened / 3);
}

#[test]
fn lost_records_are_recovered_from_a_peer() {
    let mut rig = populated_rig();
    let mut peer = Rig::bare(2);
    peer.merge_all_from(&rig);
    let (visible, disk) = (rig.visible(), rig.disk.clone());
    for at in 0..disk.len() {
        // Drop one record, or two adjacent ones as a bad sector would.
        for width in [1, 2] {
            rig.disk = disk.clone();
            rig.disk.drain(at..(at + width).min(disk.len()));
            rig.crash();
            rig.merge_all_from(&peer);
            assert_eq!(rig.visible(), visible, "without {width} records from {at} on");
            let report = rig.crash();
            assert_eq!(report.refused, [], "without {width} records from {at} on, after the next restart");
            assert_eq!(rig.visible(), visible);
        }
    }
}

#[derive(Clone, Debug)]
enum Op {
    Create(u8),
    Update(u8, u8),
    Delete(u8),
    Bind(u8),
    Observe(u8, u8),
    Take,
    Persist,
    Crash,
}

fn any_op() -> impl Strategy<Value = Op> {
    let name = || 0..4_u8;
    prop_oneof![
        3 => name().prop_map(Op::Create),
        3 => (name(), any::<u8>()).prop_map(|(n, v)| Op::Update(n, v)),
        2 => name().prop_map(Op::Delete),
        1 => name().prop_map(Op::Bind),
        2 => (name(), any::<u8>()).prop_map(|(n, v)| Op::Observe(n, v)),
        3 => Just(Op::Take),
        3 => Just(Op::Persist),
        1 => Just(Op::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    /// Everything published before a crash survives it, except for lazily persisted status. Every ticket is answered
    /// exactly once.
    #[test]
    fn any_crash_keeps_acknowledged_writes(ops in prop::collection::vec(any_op(), 1..60)) {
        let mut rig = Rig::new(1);
        let mut open = std::collections::BTreeSet::new();
        let mut revision = rig.store.snapshot().revision();
        for op in ops {
            rig.wait(Duration::from_millis(700));
            let key = |n: u8| pod_key(&format!("p{n}"));
            let receipt = match op {
                Op::Create(n) => rig.submit_as(Author::Client, create(pod(&format!("p{n}")))),
                Op::Update(n, v) => {
                    let mut object = pod(&format!("p{n}"));
                    object["metadata"]["labels"] = json!({"v": v.to_string()});
                    rig.submit_as(Author::Client, update(object))
                }
                Op::Delete(n) => rig.submit_as(Author::Client, delete(&key(n))),
                Op::Bind(n) => rig.submit_as(Author::Leader, bind(&key(n), "n1")),
                Op::Observe(n, v) => rig.submit_as(Author::Kubelet, status(&key(n), json!({"phase": "Running", "v": v}))),
                Op::Take => {
                    if rig.in_flight.is_none() {
                        rig.in_flight = rig.store.take_batch();
                    }
                    continue;
                }
                Op::Persist => {
                    if let Some(batch) = rig.in_flight.take() {
                        rig.disk.extend(batch.records);
                        for (ticket, committed) in rig.store.persisted(batch.id) {
                            prop_assert!(open.remove(&ticket));
                            prop_assert!(committed.entry.revision <= rig.store.snapshot().revision());
                        }
                    }
                    continue;
                }
                Op::Crash => {
                    let before = acknowledged(&rig);
                    let report = rig.crash();
                    prop_assert_eq!(&report.refused, &[]);
                    prop_assert_eq!(before, acknowledged(&rig));
                    open.clear();
                    rig.flush();
                    continue;
                }
            };
            if let Ok(Receipt::Pending(ticket)) = receipt {
                prop_assert!(open.insert(ticket));
            }
            let now = rig.store.snapshot().revision();
            prop_assert!(now >= revision);
            revision = now;
        }
        for (ticket, _) in rig.flush() {
            prop_assert!(open.remove(&ticket));
        }
        prop_assert!(open.is_empty(), "tickets without an answer: {:?}", open);
        prop_assert!(rig.store.objects.values().all(|object| object.pending == 0));
        prop_assert_eq!(rig.store.publish_queue.count(), 0);
    }
}

/// Returns the published objects without their status, which may be persisted lazily.
fn acknowledged(rig: &Rig) -> Vec<Value> {
    let mut visible = rig.visible();
    for object in &mut visible {
        object["status"] = Value::Null;
    }
    visible
}

#[test]
fn unpublished_lease_is_stale_not_missing_after_restart() {
    let mut rig = Rig::new(1);
    let key = Key::new(&kinds::LEASE, "default", "contest");
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {"holderIdentity": "a"},
        "metadata": {"name": "contest", "namespace": "default", "uid": "5e0f4a3c-28f5-4f5e-9d3e-0d1b3f1f2a10"}});
    let plan_update = |rig: &mut Rig| {
        let change = Change::Update { key: key.clone(), object: lease.clone(), when: Precondition::default() };
        rig.store.plan_decided(rig.now, change)
    };
    assert!(matches!(plan_update(&mut rig), Err(Rejected::NotFound { .. })));
    rig.crash();
    rig.store.publish_decided(rig.now, &key, Some(&lease));
    assert!(rig.store.snapshot().get(&key).is_none(), "no revision ceiling is durable yet");
    assert!(matches!(plan_update(&mut rig), Err(Rejected::Stale { .. })));
    rig.flush();
    assert!(plan_update(&mut rig).is_ok());
}
