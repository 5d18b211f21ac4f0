//! The records that a store broadcasts, and those it offers for anti-entropy.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::merge::{Op, act, any_op, pair};
use super::*;

fn ids(rig: &Rig) -> BTreeSet<RecordId> {
    rig.check_index();
    rig.store.record_ids().into_iter().collect()
}

fn raws(news: &[News]) -> Vec<Vec<u8>> {
    news.iter().flat_map(|news| &news.records).map(|record| record.record().raw.to_vec()).collect()
}

/// Merges into `to` the records of `from` that it lacks, and returns their number.
fn repair(to: &mut Rig, from: &Rig) -> usize {
    let lacks: BTreeSet<RecordId> = ids(from).difference(&ids(to)).copied().collect();
    let records = from.store.records_of(&lacks);
    assert_eq!(records.len(), lacks.len());
    for record in &records {
        let merged = to.merge(record).unwrap();
        assert!(!matches!(merged, Merged::Waiting { .. }), "records come in dependency order");
    }
    to.flush();
    records.len()
}

#[test]
fn local_changes_are_broadcast_once_durable() {
    for batch_first in [false, true] {
        let mut rig = Rig::new(1);
        rig.store.take_news();
        rig.submit_as(Author::Client, create(pod("a"))).unwrap();
        rig.submit_as(Author::Leader, bind(&pod_key("a"), "n1")).unwrap();
        let taken = batch_first.then(|| rig.store.take_batch().unwrap());
        let news = rig.store.take_news();
        let batch = taken.unwrap_or_else(|| rig.store.take_batch().unwrap());
        assert_eq!(news.len(), 1);
        assert_eq!(news[0].after, Some(batch.id));
        assert_eq!(raws(&news), batch.records);
        rig.store.persisted(batch.id);
        assert!(rig.store.take_news().is_empty(), "an idle store broadcasts nothing");
    }
}

#[test]
fn all_local_records_except_ceilings_are_broadcast() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    rig.commit_as(Author::Leader, bind(&pod_key("a"), "n1")).unwrap();
    rig.commit_as(Author::Kubelet, status(&pod_key("a"), json!({"phase": "Running"}))).unwrap();
    rig.commit(status(&pod_key("a"), json!({"message": "hm"}))).unwrap();
    rig.commit(delete(&pod_key("a"))).unwrap();
    rig.commit_as(Author::Kubelet, remove(&pod_key("a"))).unwrap();
    rig.create(config_map("x", json!({})));
    rig.flush();
    let sent: BTreeSet<Vec<u8>> = raws(&rig.store.take_news()).into_iter().collect();
    let unsent: Vec<_> = rig.disk.iter().filter(|raw| !sent.contains(*raw)).collect();
    let body = |raw: &[u8]| Verified::read(raw.to_vec()).unwrap().record().body.clone();
    use super::super::record::Body;
    assert!(unsent.iter().all(|raw| matches!(
        body(raw),
        Body::Ceiling { .. } | Body::Register { slot: super::super::parts::Slot::Observation, .. }
    )));
    assert!(sent.len() >= 7);
}

#[test]
fn latest_observation_is_broadcast_once_with_its_disk_bytes() {
    let mut rig = Rig::new(1);
    rig.create(pod("a"));
    rig.store.take_news();
    let observe = |rig: &mut Rig, v: u64| {
        rig.submit_as(Author::Kubelet, status(&pod_key("a"), json!({"phase": "Running", "v": v}))).unwrap();
    };
    observe(&mut rig, 1);
    observe(&mut rig, 2);
    let news = rig.store.take_news();
    assert_eq!((news.len(), news[0].after, news[0].records.len()), (1, None, 1));
    assert!(rig.store.take_news().is_empty());
    assert!(ids(&rig).contains(&news[0].records[0].id()), "a broadcast observation is indexed");
    let batch = rig.store.take_batch().unwrap();
    assert!(!batch.urgent);
    assert_eq!(batch.records, raws(&news));
    rig.store.persisted(batch.id);
    observe(&mut rig, 2);
    assert!(rig.store.take_news().is_empty(), "nothing new");
}

#[test]
fn peer_and_loaded_records_are_not_broadcast() {
    let (mut a, mut b) = pair();
    a.create(deployment("web", 1, "a"));
    b.store.take_news();
    b.merge_all_from(&a);
    assert!(b.store.take_news().is_empty());
    a.submit_as(Author::Kubelet, create(pod("p"))).unwrap();
    a.flush();
    a.crash();
    a.flush();
    assert!(a.store.take_news().is_empty());
}

#[test]
fn only_durable_records_are_indexed() {
    let mut rig = Rig::new(1);
    rig.create(config_map("x", json!({"k": "1"})));
    let before = ids(&rig);
    rig.submit_as(Author::Client, update(config_map("x", json!({"k": "2"})))).unwrap();
    rig.submit_as(Author::Client, create(config_map("y", json!({})))).unwrap();
    rig.submit_as(Author::Client, create(pod("p"))).unwrap();
    rig.submit_as(Author::Leader, bind(&pod_key("p"), "n1")).unwrap();
    assert_eq!(ids(&rig), before);
    rig.flush();
    assert_eq!(ids(&rig).len(), before.len() + 4);
    let again = ids(&rig);
    rig.crash();
    assert_eq!(ids(&rig), again);
}

#[test]
fn missing_records_are_sent_in_dependency_order() {
    let (mut a, mut b) = pair();
    a.create(deployment("web", 1, "a"));
    for replicas in 2..6 {
        a.update(deployment("web", replicas, "a"));
    }
    a.commit_as(Author::Leader, status(&deployment_key("web"), json!({"replicas": 1}))).unwrap();
    a.create(pod("p"));
    a.commit(remove(&pod_key("p"))).unwrap();
    assert!(repair(&mut b, &a) > 5);
    assert_eq!((ids(&a), a.visible()), (ids(&b), b.visible()));
    assert_eq!(a.store.records_of(&BTreeSet::new()).len(), 0);
}

/// An event on one of three nodes.
#[derive(Clone, Debug)]
enum NodeEvent {
    Act(Op),
    /// The node sets the reachability of n0 or n1.
    Reach(u8, Reach),
    /// The node receives up to this many of its in-flight records, in any order.
    Receive(u8),
    /// Some of the node's in-flight records are lost.
    Lose(u8),
    Crash,
}

fn any_event() -> impl Strategy<Value = NodeEvent> {
    let reach = prop::sample::select(vec![Reach::Reachable, Reach::Returning, Reach::Unreachable, Reach::Lost]);
    prop_oneof![
        8 => any_op().prop_map(NodeEvent::Act),
        2 => (0..2_u8, reach).prop_map(|(node, reach)| NodeEvent::Reach(node, reach)),
        5 => any::<u8>().prop_map(NodeEvent::Receive),
        2 => any::<u8>().prop_map(NodeEvent::Lose),
        1 => Just(NodeEvent::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn broadcast_plus_anti_entropy_converges(
        steps in prop::collection::vec((0..3_usize, any_event()), 1..60),
    ) {
        let mut rigs = [Rig::new(1), Rig::new(2), Rig::new(3)];
        let mut in_flight: [Vec<Verified>; 3] = Default::default();
        for (at, step) in &steps {
            for rig in &mut rigs {
                rig.wait(Duration::from_millis(300));
            }
            let rig = &mut rigs[*at];
            match step {
                NodeEvent::Act(op) => act(rig, op),
                NodeEvent::Reach(node, reach) => rig.store.set_reach(rig.now, &format!("n{node}"), *reach),
                NodeEvent::Receive(n) => {
                    for i in 0..*n {
                        let left = in_flight[*at].len();
                        if left == 0 { break; }
                        let record = in_flight[*at].swap_remove(usize::from(i) * 31 % left);
                        rig.store.merge(rig.now, record).unwrap();
                    }
                }
                NodeEvent::Lose(n) => in_flight[*at].truncate(usize::from(*n) / 2),
                NodeEvent::Crash => {
                    rig.crash();
                }
            }
            rig.check_index();
            rig.flush();
            let sent = rig.store.take_news();
            rig.check_index();
            for news in sent {
                prop_assert_eq!(news.after, None, "all is durable");
                for (to, queue) in in_flight.iter_mut().enumerate().filter(|(to, _)| to != at) {
                    prop_assert!(to < 3);
                    queue.extend(news.records.clone());
                }
            }
        }
        for rig in &mut rigs {
            for node in ["n0", "n1"] {
                rig.store.set_reach(rig.now, node, Reach::Reachable);
            }
        }
        for _ in 0..20 {
            let mut moved = 0;
            for (to, from) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                let [one, other] = rigs.get_disjoint_mut([to, from]).unwrap();
                moved += repair(one, other);
            }
            if moved == 0 { break; }
        }
        for rig in &rigs[1..] {
            prop_assert_eq!(rigs[0].visible(), rig.visible());
            prop_assert_eq!(ids(&rigs[0]), ids(rig));
        }
        for rig in &mut rigs {
            let visible = rig.visible();
            rig.crash();
            prop_assert_eq!(rig.visible(), visible);
            prop_assert!(rig.store.take_news().is_empty());
        }
    }
}
