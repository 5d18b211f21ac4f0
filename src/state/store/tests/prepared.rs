//! A prepared write has no effect until it is committed, and then wins over concurrent local writes.

use super::epochs::{compact, send_missing, set};
use super::merge::{exchange, pair};
use super::*;

/// Returns two nodes that have the ConfigMap `lock`.
fn two_nodes() -> (Rig, Rig) {
    let (mut a, mut b) = pair();
    a.create(config_map("lock", json!({"holder": "nobody", "note": "x"})));
    b.merge_all_from(&a);
    (a, b)
}

fn edit(data: Value) -> Change {
    update(config_map("lock", data))
}

fn prepare(rig: &mut Rig, change: Change) -> Proposal {
    rig.wait(Duration::from_millis(1));
    rig.store.prepare(rig.now, None, Term(1), change).unwrap()
}

fn response(rig: &mut Rig) -> Committed {
    match rig.store.take_receipts().remove(0).1.unwrap() {
        Receipt::Pending(ticket) => rig.flush().into_iter().find(|(it, _)| *it == ticket).unwrap().1,
        Receipt::Unchanged(committed) | Receipt::Published(committed) => committed,
    }
}

fn decide(rig: &mut Rig, change: Change) -> Committed {
    let key = change.key().clone();
    prepare(rig, change);
    rig.store.commit_prepared(rig.now, &key);
    response(rig)
}

fn data(rig: &Rig) -> Value {
    rig.get(&map_key("lock")).unwrap()["data"].take()
}

fn conflicts(rig: &mut Rig) -> Vec<String> {
    let notes = rig.store.take_notes().into_iter();
    notes.filter(|note| note.reason == "MergeConflict").map(|note| note.field_path).collect()
}

#[test]
fn a_discarded_write_leaves_no_trace() {
    let (mut a, mut b) = two_nodes();
    prepare(&mut a, edit(json!({"holder": "a"})));
    assert!(a.store.take_batch().is_none());
    assert!(matches!(a.commit(edit(json!({"holder": "c"}))), Err(Rejected::Stale { .. })));
    assert!(matches!(a.commit_as(Author::Leader, delete(&map_key("lock"))), Err(Rejected::Stale { .. })));
    a.store.discard_prepared(&map_key("lock"));
    set(&mut a, "lock", "note", "y");
    exchange(&mut a, &mut b);
    assert_eq!(data(&b), json!({"holder": "nobody", "note": "y"}));
}

#[test]
fn a_proposal_is_admitted_only_on_its_version() {
    let (mut a, mut b) = two_nodes();
    let [edited, created] =
        [edit(json!({"holder": "b"})), create(config_map("new", json!({})))].map(|change| prepare(&mut b, change));
    assert!(a.store.admits(&edited) && a.store.admits(&created));
    set(&mut a, "lock", "holder", "a");
    set(&mut a, "lock", "holder", "nobody");
    a.create(config_map("new", json!({})));
    assert!(!a.store.admits(&edited) && !a.store.admits(&created));
}

#[test]
fn decided_values_and_removals_win_also_after_compaction() {
    for compacts in [false, true] {
        let (mut a, mut b) = two_nodes();
        decide(&mut a, edit(json!({"holder": "first", "note": "x"})));
        send_missing(&a, &mut b);
        decide(&mut a, edit(json!({"holder": "a"})));
        assert!(!compacts || compact(&mut a, "lock"));
        for n in 0..5 {
            b.commit(edit(json!({"holder": format!("b{n}"), "note": "y", "other": "kept"}))).unwrap();
        }
        send_missing(&a, &mut b);
        send_missing(&b, &mut a);
        assert_eq!(conflicts(&mut b), ["data.holder", "data.note"]);
        b.crash();
        assert_eq!((data(&a), data(&b)), (json!({"holder": "a", "other": "kept"}), data(&a)));
        // A write that has seen the decision replaces it, even with the value that lost.
        set(&mut b, "lock", "holder", "b4");
        send_missing(&b, &mut a);
        assert_eq!(data(&a), json!({"holder": "b4", "other": "kept"}));
    }
}

#[test]
fn a_decided_status_wins_over_a_later_clock() {
    let ((mut a, mut b), key) = (pair(), deployment_key("web"));
    a.create(deployment("web", 1, "nginx"));
    for round in [10, 20] {
        exchange(&mut a, &mut b);
        decide(&mut a, status(&key, json!({"replicas": round})));
        b.wait(Duration::from_secs(3_600));
        b.commit(status(&key, json!({"replicas": round + 1}))).unwrap();
        exchange(&mut a, &mut b);
        assert_eq!(b.get(&key).unwrap()["status"]["replicas"], round);
    }
    assert_eq!(conflicts(&mut b), ["status.replicas"]);
    assert_eq!(b.commit(status(&key, json!({"replicas": 3}))).unwrap().entry.value()["status"]["replicas"], 3);
}

#[test]
fn an_abandoned_write_can_still_be_merged() {
    let (mut a, mut b) = two_nodes();
    let proposal = prepare(&mut a, edit(json!({"holder": "a", "note": "x"})));
    a.store.abandon_prepared(&map_key("lock"));
    set(&mut a, "lock", "note", "y");
    assert!(compact(&mut a, "lock"));
    b.merge(&proposal.records[0]).unwrap();
    exchange(&mut a, &mut b);
    assert_eq!(data(&a), json!({"holder": "a", "note": "y"}));
}

#[test]
fn the_response_never_shows_a_later_write() {
    for compacts in [false, true] {
        let (mut a, mut b) = two_nodes();
        let proposal = prepare(&mut a, edit(json!({"holder": "a"})));
        b.merge(&proposal.records[0]).unwrap();
        b.flush();
        decide(&mut b, edit(json!({"holder": "b"})));
        assert!(!compacts || compact(&mut b, "lock"));
        b.disk.iter().rev().for_each(|record| drop(a.merge(record)));
        let answer = response(&mut a).entry;
        assert_eq!((&answer.value()["data"], data(&a)), (&json!({"holder": "a"}), json!({"holder": "b"})));
        assert!(answer.revision < a.entry(&map_key("lock")).revision);
    }
}

#[test]
fn a_write_of_several_records_is_one_event() {
    let (mut a, mut b) = two_nodes();
    for value in ["1", "2"] {
        let before = a.store.snapshot().revision();
        decide(&mut a, edit((0..2_000).map(|n| (format!("k{n}"), Value::from(value))).collect()));
        assert_eq!(a.store.snapshot().events_since(&kinds::CONFIG_MAP, before).unwrap().count(), 1);
    }
    let history = a.store.history(&map_key("lock")).unwrap();
    assert!(history.len() > 3 && history[2].fields.iter().all(|edit| edit.field().starts_with("data.k")));
    exchange(&mut a, &mut b);
    assert!(decide(&mut a, delete(&map_key("lock"))).removed);
}

#[test]
fn dependencies_include_a_local_write_that_overtook_the_last_proposal() {
    let (mut leader, mut origin) = two_nodes();
    let mut position = crate::store::HistoryPosition::default();
    let first = prepare(&mut origin, edit(json!({"holder": "b", "note": "x"})));
    assert_eq!(leader.store.history_since(&first, &mut position, usize::MAX).len(), 1);
    set(&mut leader, "lock", "note", "y");
    leader.merge(&first.records[0]).unwrap();
    leader.flush();
    let second = prepare(&mut leader, edit(json!({"holder": "a", "note": "y"})));
    let dependencies = leader.store.history_since(&second, &mut position, usize::MAX);
    assert!(!dependencies.contains(&first.records[0]));
    origin.store.commit_prepared(origin.now, &map_key("lock"));
    for record in dependencies.iter().chain(&second.records) {
        origin.merge(record).unwrap();
    }
    origin.flush();
    assert_eq!(data(&origin), json!({"holder": "a", "note": "y"}));
}
