//! History compaction loses nothing, and all nodes converge.

use std::collections::BTreeSet;

use super::super::document::{Actor, Document, Leaf};
use super::super::epoch::{EpochDecision, MAX_EPOCH, Serial, VectorClock};
use super::super::record::{Body, Draft, Record, RecordId, RecordWriter};
use super::merge::pair;
use super::*;

/// Merges into `b` the records of `a` that it lacks, in dependency order.
pub fn send_missing(a: &Rig, b: &mut Rig) {
    let has: BTreeSet<RecordId> = b.store.record_ids().into_iter().collect();
    let lacks = a.store.record_ids().into_iter().filter(|id| !has.contains(id)).collect();
    for record in a.store.records_of(&lacks) {
        let _ = b.merge(&record);
    }
    b.flush();
}

/// Syncs all pairs of nodes until nothing changes.
pub fn converge(rigs: &mut [Rig]) {
    loop {
        let before: Vec<_> = rigs.iter().map(ids).collect();
        for a in 0..rigs.len() {
            for b in 0..rigs.len() {
                if let Ok([one, other]) = rigs.get_disjoint_mut([a, b]) {
                    send_missing(one, other);
                }
            }
        }
        if rigs.iter().map(ids).collect::<Vec<_>>() == before {
            return;
        }
    }
}

/// Returns the ids that a store advertises to peers.
pub fn ids(rig: &Rig) -> BTreeSet<RecordId> {
    rig.store.record_ids().into_iter().collect()
}

pub fn assert_converged(rigs: &[Rig]) {
    for rig in &rigs[1..] {
        assert_eq!(rig.visible(), rigs[0].visible());
        assert_eq!(ids(rig), ids(&rigs[0]));
    }
}

/// Compacts the current history of a ConfigMap.
pub fn compact(rig: &mut Rig, name: &str) -> bool {
    compact_key(rig, &map_key(name))
}

fn compact_key(rig: &mut Rig, key: &Key) -> bool {
    let uid = rig.entry(key).uid;
    let at = CompactionCandidate::of(uid, &rig.store.objects[&uid]).unwrap();
    let done = rig.store.compact(rig.now, at);
    rig.flush();
    done
}

pub fn set(rig: &mut Rig, name: &str, key: &str, value: &str) {
    let mut object = rig.get(&map_key(name)).unwrap();
    object["data"][key] = value.into();
    rig.update(object);
}

fn data(rig: &Rig, name: &str) -> Value {
    rig.get(&map_key(name)).unwrap()["data"].clone()
}

fn epoch(rig: &Rig, name: &str) -> u64 {
    let uid = rig.entry(&map_key(name)).uid;
    rig.store.objects[&uid].epoch.as_ref().map_or(1, |epoch| epoch.name.number)
}

fn bytes(rig: &Rig) -> usize {
    rig.store.records().map(|record| record.len()).sum()
}

#[test]
fn compaction_is_invisible_to_readers() {
    let (mut a, mut b) = pair();
    a.create(deployment("web", 1, "v0"));
    for n in 1..=100 {
        a.update(deployment("web", n, &format!("v{n}")));
    }
    b.merge_all_from(&a);
    let (before, long) = (a.entry(&deployment_key("web")).clone(), bytes(&a));
    let at = a.store.compaction_candidates(8);
    assert_eq!(at.len(), 1);
    assert!(a.store.compact(a.now, at[0]));
    assert!(!a.store.compact(a.now, at[0]), "the new epoch has already started");
    a.flush();
    assert_eq!(*a.entry(&deployment_key("web")), before, "also its resourceVersion");
    assert_eq!(a.store.compaction_candidates(8), []);
    send_missing(&a, &mut b);
    assert_eq!(b.visible(), a.visible());
    assert_eq!(ids(&b), ids(&a));
    // The previous epoch's records are dropped when the next epoch starts.
    for n in 1..=100 {
        b.update(deployment("web", n, "w"));
    }
    let at = b.store.compaction_candidates(8);
    assert!(b.store.compact(b.now, at[0]));
    for n in 101..=110 {
        b.update(deployment("web", n, "w"));
    }
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(nodes[0].get(&deployment_key("web")).unwrap()["metadata"]["generation"], 211);
    for node in &mut nodes {
        assert_eq!(node.crash(), OpenReport { refused: vec![], ..node.crash() });
    }
    assert_converged(&nodes);
    assert!(bytes(&nodes[0]) < long * 3 / 2, "{} of {long}", bytes(&nodes[0]));
}

#[test]
fn old_versions_of_large_object_are_freed_everywhere() {
    let mut rigs = [Rig::new(1), Rig::bare(2)];
    rigs[0].create(config_map("m", json!({"k": ""})));
    (10..30).for_each(|n| set(&mut rigs[0], "m", "k", &n.to_string().repeat(100_000)));
    converge(&mut rigs);
    assert!(rigs.iter().all(|rig| bytes(rig) > 4_000_000));
    let mut compactions = 0;
    while let Some(at) = rigs[0].store.compaction_candidates(1).pop() {
        let leader = &mut rigs[0];
        assert!(leader.store.compact(leader.now, at));
        leader.flush();
        converge(&mut rigs);
        compactions += 1;
    }
    assert_eq!(compactions, 2, "once for the writes, once for their retained records");
    // Only the object and the previous epoch remain.
    assert!(rigs.iter().all(|rig| bytes(rig) < 500_000), "{:?}", rigs.iter().map(bytes).collect::<Vec<_>>());
    assert_converged(&rigs);
}

#[test]
fn idle_large_object_stays_small_whenever_compacted() {
    for late in 0..4 {
        let mut rig = Rig::new(1);
        let write = |rig: &mut Rig, n: usize| set(rig, "m", "k", &n.to_string().repeat(300_000));
        rig.create(config_map("m", json!({"k": ""})));
        (0..5).for_each(|n| write(&mut rig, n));
        let mut late = 5..5 + late;
        while let Some(at) = rig.store.compaction_candidates(1).pop() {
            late.by_ref().for_each(|n| write(&mut rig, n));
            assert!(rig.store.compact(rig.now, at) || rig.store.join(at.uid));
            rig.flush();
        }
        for _ in 0..2 {
            rig.wait(Duration::from_secs(30));
            rig.store.tick(rig.now);
        }
        assert!(!rig.store.documents.has(rig.entry(&map_key("m")).uid));
        assert!(bytes(&rig) < 5 * 305_000, "{}", bytes(&rig));
    }
}

#[test]
fn empty_node_needs_only_the_epoch_decision() {
    let mut a = Rig::new(1);
    a.create(config_map("x", json!({"k": "1"})));
    for n in 0..9 {
        set(&mut a, "x", "k", &n.to_string());
    }
    assert!(compact(&mut a, "x"));
    set(&mut a, "x", "l", "after");
    let mut b = Rig::bare(2);
    send_missing(&a, &mut b);
    assert_eq!(data(&b, "x"), json!({"k": "8", "l": "after"}));
    set(&mut b, "x", "m", "there");
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(nodes[0].store.waiting(), 0);
}

#[test]
fn late_changes_converge_in_any_order() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1", "gone": "1"})));
    let mut c = Rig::bare(3);
    b.merge_all_from(&a);
    c.merge_all_from(&a);
    // A chain of changes by two writers that the compacting node does not know about.
    set(&mut b, "x", "b", "1");
    set(&mut b, "x", "b", "2");
    send_missing(&b, &mut c);
    set(&mut c, "x", "b", "3");
    let mut object = c.get(&map_key("x")).unwrap();
    object["data"].as_object_mut().unwrap().remove("gone");
    c.update(object);
    set(&mut a, "x", "k", "2");
    assert!(compact(&mut a, "x"));
    set(&mut a, "x", "a", "after");
    // Node `d` receives the records in reverse order first.
    let mut d = Rig::bare(4);
    let records: Vec<_> = [&c, &a].iter().flat_map(|r| r.store.records_of(&ids(r))).collect();
    for record in records.iter().rev().chain(&records) {
        let _ = d.merge(record);
    }
    d.flush();
    let mut nodes = [a, b, c, d];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[0], "x"), json!({"a": "after", "b": "3", "k": "2"}));
    for node in &mut nodes {
        assert_eq!(node.crash().refused, []);
        set(node, "x", &format!("own-{}", node.n), "1");
    }
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[3], "x").as_object().unwrap().len(), 7);
}

#[test]
fn competing_decisions_converge_and_lose_nothing() {
    for seed in 0..8 {
        let (mut a, mut b) = pair();
        a.create(config_map("x", json!({"k": "1"})));
        b.merge_all_from(&a);
        let mut c = Rig::bare(3);
        c.merge_all_from(&a);
        // Each side has a change that the other lacks, compacts, and keeps writing.
        set(&mut a, "x", "a", &seed.to_string());
        set(&mut b, "x", "b", &seed.to_string());
        assert!(compact(&mut a, "x") && compact(&mut b, "x"));
        set(&mut a, "x", "a2", "1");
        set(&mut b, "x", "b2", "1");
        send_missing(&b, &mut c);
        set(&mut c, "x", "c", "1");
        let mut nodes = [a, b, c];
        converge(&mut nodes);
        assert_converged(&nodes);
        let all = json!({"a": seed.to_string(), "b": seed.to_string(), "a2": "1", "b2": "1", "c": "1", "k": "1"});
        assert_eq!(data(&nodes[0], "x"), all);
        nodes.iter_mut().for_each(|node| assert_eq!(node.crash().refused, []));
        assert_converged(&nodes);
    }
}

#[test]
fn node_away_for_several_epochs_loses_and_reverts_nothing() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "0"})));
    b.merge_all_from(&a);
    set(&mut b, "x", "mine", "1");
    set(&mut b, "x", "mine", "2");
    for n in 1..=5 {
        set(&mut a, "x", "k", &n.to_string());
        assert!(compact(&mut a, "x"));
    }
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[1], "x"), json!({"k": "5", "mine": "2"}));
    assert_eq!(epoch(&nodes[1], "x"), 6);
}

#[test]
fn covered_changes_are_not_applied_again() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    set(&mut a, "x", "k", "2");
    b.merge_all_from(&a);
    let old = b.disk.clone();
    assert!(compact(&mut a, "x"));
    set(&mut a, "x", "k", "3");
    for record in &old {
        assert_eq!(a.merge(record), Ok(Merged::Known));
    }
    assert_eq!(data(&a, "x")["k"], "3");
}

#[test]
fn invalid_decision_is_refused_and_corrected() {
    let (mut a, mut b) = pair();
    let mut c = Rig::bare(3);
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    let uid = a.entry(&map_key("x")).uid;
    // A member sends a decision that does not match the first epoch's history.
    let head = a.store.objects[&uid].changes[0].serial();
    let record = forge_decision(&a, "x", 7, head, head);
    assert!(matches!(a.merge(&record), Err(MergeError::Epoch { number: 7, .. })));
    // A node without the history cannot detect it. A node with the history is asked to correct it.
    assert_eq!(c.merge(&record), Ok(Merged::New));
    c.flush();
    assert_eq!(data(&c, "x")["k"], "lie");
    let at = a.store.with_invalid_epoch();
    assert!(at.len() == 1 && at[0].uid == uid);
    assert!(a.store.compact(a.now, at[0]) && a.store.with_invalid_epoch().is_empty());
    a.flush();
    let mut nodes = [a, b, c];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[2], "x")["k"], "1");
    assert_eq!(epoch(&nodes[2], "x"), 8);
}

/// Forges a decision for an object of `rig` that covers up to `last` and claims that `k` was "lie".
fn forge_decision(rig: &Rig, name: &str, number: u64, head: Serial, last: Serial) -> std::sync::Arc<[u8]> {
    let uid = rig.entry(&map_key(name)).uid;
    let object = &rig.store.objects[&uid];
    let former = object.epoch.as_ref().map(|epoch| epoch.name.hash);
    let mut clock = VectorClock::default();
    clock.raise(head, 0);
    clock.raise(last, 0);
    let delta = vec![("/data/k".to_owned(), Some(Leaf::Text("lie".into())))];
    let chunk = Document::default().write_once(&Actor::of_epoch(uid, number, &[head]), delta).chunk;
    let decision = EpochDecision { number, former, heads: vec![head], clock, generation: 1, chunk: 0..0 };
    let mut record_writer = RecordWriter::new(config(9, 1).node, 1, config(9, 1).key);
    record_writer.write(Draft::Epoch(uid, &object.working.birth, &decision, &chunk))
}

#[test]
fn misrepresented_author_corrects_unverifiable_decision() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    set(&mut b, "x", "b", "1");
    send_missing(&b, &mut a);
    // The decision covers everything that `a` will ever write, and its head was never written.
    let mut never = a.store.objects[&a.entry(&map_key("x")).uid].changes[0].serial();
    let nobody = Serial { author: config(9, 1).node, incarnation: 1, seq: 1_000 };
    never.seq = u64::MAX;
    let record = forge_decision(&a, "x", 2, nobody, never);
    assert_eq!(b.merge(&record), Ok(Merged::New));
    b.flush();
    assert_eq!(data(&b, "x")["k"], "lie");
    set(&mut b, "x", "c", "in the wrong epoch");
    assert!(matches!(a.merge(&record), Err(MergeError::Epoch { .. })));
    let at = a.store.with_invalid_epoch();
    assert!(a.store.compact(a.now, at[0]));
    a.flush();
    set(&mut a, "x", "a", "1");
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[1], "x"), json!({"a": "1", "b": "1", "c": "in the wrong epoch", "k": "1"}));
    nodes.iter_mut().for_each(|node| assert_eq!(node.crash().refused, []));
    assert_converged(&nodes);
}

#[test]
fn max_epoch_is_accepted_and_writable() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    let head = a.store.objects[&a.entry(&map_key("x")).uid].changes[0].serial();
    let record = forge_decision(&a, "x", MAX_EPOCH, head, head);
    assert_eq!((a.merge(&record), b.merge(&record)), (Ok(Merged::New), Ok(Merged::New)));
    a.flush();
    b.flush();
    assert!(!compact(&mut a, "x"), "there is no higher epoch");
    set(&mut a, "x", "k", "right again");
    assert!(matches!(a.merge(&forge_decision(&b, "x", MAX_EPOCH + 1, head, head)), Err(MergeError::Document { .. })));
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[1], "x"), json!({"k": "right again"}));
}

#[test]
fn claimed_parents_must_be_accurate() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    let uid = a.entry(&map_key("x")).uid;
    let mut record_writer = RecordWriter::new(config(9, 1).node, 1, config(9, 1).key);
    let mut document = a.store.document(uid);
    let delta = vec![("/data/z".to_owned(), Some(Leaf::Text("z".into())))];
    let written = document.write(&Actor::new(record_writer.node, 1), delta).unwrap();
    let first = a.store.objects[&uid].changes[0].serial();
    let sign = |record_writer: &mut RecordWriter, parents: &[Serial]| {
        let chunk = &written.chunk;
        record_writer.write(Draft::Change { uid, birth: None, spec: false, chunk, base: None, parents: Some(parents) })
    };
    let nobody = Serial { seq: first.seq + 1_000, ..first };
    for claim in [&[nobody][..], &[], &[first, nobody]] {
        assert!(matches!(a.merge(&sign(&mut record_writer, claim)), Ok(Merged::Waiting { .. })));
    }
    assert_eq!(a.merge(&sign(&mut record_writer, &[first])), Ok(Merged::New));
    a.flush();
    // The same change signed by another member: every node keeps both records.
    let mut other = RecordWriter::new(config(8, 1).node, 1, config(8, 1).key);
    let again = sign(&mut other, &[first]);
    assert_eq!((b.merge(&again), a.merge(&again)), (Ok(Merged::New), Ok(Merged::New)));
    assert_eq!(a.merge(&again), Ok(Merged::Known));
    a.flush();
    b.flush();
    set(&mut b, "x", "own", "1");
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert!(compact(&mut nodes[0], "x"));
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(data(&nodes[1], "x"), json!({"k": "1", "own": "1", "z": "z"}));
}

#[test]
fn epoch_base_cannot_be_evicted() {
    let mut a = Rig::new(1);
    a.create(config_map("x", json!({"k": "1"})));
    assert!(compact(&mut a, "x"));
    let uid = a.entry(&map_key("x")).uid;
    let (epoch, birth) = (a.store.objects[&uid].epoch.clone().unwrap(), a.store.objects[&uid].working.birth.clone());
    let mut record_writer = RecordWriter::new(config(9, 1).node, 1, config(9, 1).key);
    let head = &epoch.decision.heads;
    let delta = || vec![("/data/k".to_owned(), Some(Leaf::Text("bad".into())))];
    let root = Document::default().write(&epoch.base().actor(), delta()).unwrap().chunk;
    let beside = Document::of(&[epoch.base()]).write(&epoch.base().actor(), delta()).unwrap().chunk;
    for (birth, chunk) in [(Some(&*birth), root), (None, beside)] {
        let (base, parents) = (Some(epoch.name), Some(&head[..]));
        let record = record_writer.write(Draft::Change { uid, birth, spec: false, chunk: &chunk, base, parents });
        assert!(a.merge(&record).is_err() || a.store.waiting() > 0);
    }
    assert_eq!(data(&a, "x")["k"], "1");
    assert_eq!(a.crash().refused, []);
}

#[test]
fn late_and_covered_changes_merge_into_valid_object() {
    let two = json!([{"name": "a", "image": "x"}, {"name": "b", "image": "x"}]);
    let with = |keep: &str| {
        let mut object = deployment("web", 1, "x");
        let mut containers = two.as_array().unwrap().clone();
        containers.retain(|container| keep.contains(container["name"].as_str().unwrap()));
        object["spec"]["template"]["spec"]["containers"] = containers.into();
        object
    };
    let (mut a, mut b) = pair();
    a.create(with("ab"));
    b.merge_all_from(&a);
    a.update(with("a"));
    assert!(compact_key(&mut a, &deployment_key("web")));
    b.update(with("b"));
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    let published = nodes[0].get(&deployment_key("web")).unwrap();
    assert_eq!(published["spec"]["template"]["spec"]["containers"].as_array().map(Vec::len), Some(1));
    nodes.iter_mut().for_each(|node| assert_eq!(node.crash().refused, []));
    assert_converged(&nodes);
}

#[test]
fn refused_record_is_retried_in_next_epoch() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    let uid = a.entry(&map_key("x")).uid;
    // One actor reuses a sequence number. In the first epoch, one of the two changes is evicted.
    let mut record_writer = RecordWriter::new(config(9, 1).node, 1, config(9, 1).key);
    let first = a.store.objects[&uid].changes[0].serial();
    let two: Vec<_> = ["one", "two"]
        .map(|text| {
            let delta = vec![("/data/z".to_owned(), Some(Leaf::Text(text.into())))];
            let chunk = b.store.document(uid).write(&Actor::new(record_writer.node, 1), delta).unwrap().chunk;
            let parents = Some(&[first][..]);
            record_writer.write(Draft::Change { uid, birth: None, spec: false, chunk: &chunk, base: None, parents })
        })
        .into();
    two.iter().for_each(|record| drop(a.merge(record)));
    assert_eq!(a.store.refused_ids().count(), 1);
    assert!(compact(&mut b, "x"));
    for record in two.iter().rev() {
        assert_eq!(b.merge(record), Ok(Merged::New));
    }
    b.flush();
    a.flush();
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
}

/// Crashes at every write during and after a compaction, losing whatever was not durable.
#[test]
fn a_crash_at_any_write_leaves_the_old_history_or_the_new_one() {
    let scenario = |stop: usize| {
        let mut a = Rig::new(1);
        a.create(config_map("x", json!({"k": "0"})));
        let mut b = Rig::bare(2);
        b.merge_all_from(&a);
        set(&mut b, "x", "late", "1");
        let mut written = 0;
        let mut acknowledged = "0".to_owned();
        for n in 1..=3 {
            for step in 0..3 {
                match step {
                    0 => drop(a.store.commit(a.now, Author::Client, Term(1), update(with_k(&a, n)))),
                    1 => {
                        let uid = a.entry(&map_key("x")).uid;
                        let at = CompactionCandidate::of(uid, &a.store.objects[&uid]).unwrap();
                        a.store.compact(a.now, at);
                    }
                    _ => b.disk.clone().iter().for_each(|record| drop(a.merge(record))),
                }
                while let Some(batch) = a.store.take_batch() {
                    for record in batch.records {
                        if written == stop {
                            // Part of a batch may have reached the disk.
                            assert_eq!(a.crash().refused, []);
                            return (a, b, acknowledged, true);
                        }
                        written += 1;
                        a.disk.push(record);
                    }
                    a.store.persisted(batch.id);
                }
                if step == 0 {
                    acknowledged = n.to_string();
                }
            }
        }
        (a, b, acknowledged, false)
    };
    for stop in 0.. {
        let (a, b, acknowledged, crashed) = scenario(stop);
        let published: u64 = data(&a, "x")["k"].as_str().unwrap().parse().unwrap();
        assert!(published >= acknowledged.parse().unwrap(), "{published} at {stop}");
        let mut nodes = [a, b];
        converge(&mut nodes);
        assert_converged(&nodes);
        assert_eq!(data(&nodes[0], "x")["late"], "1");
        if !crashed {
            return assert!(stop > 6);
        }
    }
}

fn with_k(rig: &Rig, n: u64) -> Value {
    let mut object = rig.get(&map_key("x")).unwrap();
    object["data"]["k"] = n.to_string().into();
    object
}

#[test]
fn edit_history_starts_at_current_epoch() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    set(&mut b, "x", "late", "1");
    assert!(a.store.history(&map_key("x")).unwrap()[0].is_creation);
    assert!(compact(&mut a, "x"));
    assert_eq!(a.store.history(&map_key("x")).unwrap(), []);
    set(&mut a, "x", "k", "2");
    send_missing(&b, &mut a);
    let edits: Vec<_> = a.store.history(&map_key("x")).unwrap();
    let fields: Vec<_> =
        edits.iter().map(|edit| (edit.is_creation, edit.fields[0].field(), edit.fields[0].old_value())).collect();
    assert_eq!(fields, [(false, "data.k".into(), Some(json!("1"))), (false, "data.late".into(), None)]);
    // A late change keeps its name in the history.
    let before = b.store.history(&map_key("x")).unwrap();
    assert_eq!(before.last().unwrap().name(), edits[1].name());
}

#[test]
fn tombstone_wins_over_epoch_decision() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    assert!(compact(&mut a, "x"));
    b.commit(delete(&map_key("x"))).unwrap();
    let mut nodes = [a, b];
    converge(&mut nodes);
    assert_converged(&nodes);
    assert_eq!(nodes[0].get(&map_key("x")), None);
}

#[test]
fn a_decision_survives_a_crash_at_any_record() {
    let mut a = Rig::new(1);
    a.create(config_map("x", json!({"k": "1"})));
    set(&mut a, "x", "k", "2");
    let before = a.disk.len();
    assert!(compact(&mut a, "x"));
    set(&mut a, "x", "k", "3");
    let disk = a.disk.clone();
    for end in before..=disk.len() {
        a.disk = disk[..end].to_vec();
        assert_eq!(a.crash().refused, []);
        assert_eq!(data(&a, "x")["k"], if end == disk.len() { "3" } else { "2" });
    }
}

#[test]
fn changes_from_older_version_are_still_read() {
    // Strip the fields that records of the older version do not have.
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    let uid = b.entry(&map_key("x")).uid;
    set(&mut b, "x", "l", "1");
    for stored in &mut b.store.objects.get_mut(&uid).unwrap().changes {
        stored.record = without_parents(&config(b.n, 1), &stored.record.shared()).into();
        let Ok(Body::Change { chunk, parents: None, .. }) = Record::read(stored.record.shared()).map(|r| r.body) else {
            panic!("an old record");
        };
        stored.chunk = chunk;
    }
    let late: Vec<_> = b.store.objects[&uid].changes.iter().map(|stored| stored.record.shared()).collect();
    let mut c = Rig::new(3);
    for record in &late {
        assert_eq!(c.merge(record), Ok(Merged::New));
    }
    c.flush();
    assert_eq!(data(&c, "x"), json!({"k": "1", "l": "1"}));
    assert!(compact(&mut c, "x"), "and they can be compacted");
    // The dependencies of a late change in the old format cannot be determined.
    assert!(compact(&mut a, "x"));
    assert!(matches!(a.merge(&late[1]), Err(MergeError::TooLate { .. })));
    assert!(a.store.take_notes().iter().any(|note| note.reason == "ChangeTooLate" && note.uid == uid));
}

/// Re-encodes a change record in the first version's format, without fields 8 and up.
fn without_parents(config: &Config, record: &[u8]) -> std::sync::Arc<[u8]> {
    use ed25519_dalek::Signer;
    use minicbor::data::Type;
    let strip = |body: &[u8]| {
        let mut from = minicbor::Decoder::new(body);
        let mut to = minicbor::Encoder::new(Vec::new());
        let indefinite = from.map().unwrap().is_none();
        to.begin_map().unwrap();
        while !(indefinite && from.datatype().unwrap() == Type::Break) && from.position() < body.len() {
            let start = from.position();
            let number = from.u8().unwrap();
            from.skip().unwrap();
            if number < 8 {
                to.writer_mut().extend(&body[start..from.position()]);
            }
        }
        to.end().unwrap();
        to.into_writer()
    };
    let read = Record::read(record.to_vec()).unwrap();
    let mut from = minicbor::Decoder::new(record);
    let mut to = minicbor::Encoder::new(Vec::new());
    let fields = from.map().unwrap().unwrap();
    to.map(fields).unwrap();
    for _ in 0..fields {
        let number = from.u8().unwrap();
        to.u8(number).unwrap();
        let start = from.position();
        if number == 6 {
            to.bytes(&strip(from.bytes().unwrap())).unwrap();
        } else if number == 1 {
            from.skip().unwrap();
            to.bytes(&config.node.0).unwrap();
        } else {
            from.skip().unwrap();
            to.writer_mut().extend(&record[start..from.position()]);
        }
    }
    let mut bytes = to.into_writer();
    let signature = config.key.sign(&[b"skein record 1\0".as_slice(), &bytes].concat());
    bytes.extend(signature.to_bytes());
    assert!(matches!(read.body, Body::Change { .. }));
    bytes.into()
}
