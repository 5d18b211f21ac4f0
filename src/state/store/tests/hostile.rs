//! A faulty member: validly signed records with invalid contents.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};

use skein_base::ids::Uid;

use super::super::document::{Actor, Chunk, Document, Leaf};
use super::super::parts::{Birth, DeletionMark, Slot};
use super::super::record::{Draft, RecordWriter};
use super::*;

/// Returns the offset of a chunk's body, after the magic bytes, checksum, type and length.
fn body_start(chunk: &[u8]) -> usize {
    9 + chunk[9..].iter().position(|byte| byte & 0x80 == 0).unwrap() + 1
}

/// Mutates some bytes of a chunk and fixes its checksum.
fn mutated(chunk: &[u8], random: &mut StdRng) -> Vec<u8> {
    let mut chunk = chunk.to_vec();
    let start = body_start(&chunk);
    for _ in 0..random.random_range(1..4) {
        let at = random.random_range(start..chunk.len());
        chunk[at] = random.random();
    }
    fix_checksum(&mut chunk);
    chunk
}

/// Recomputes a chunk's checksum.
fn fix_checksum(chunk: &mut [u8]) {
    let checksum = Sha256::digest(&chunk[8..]);
    chunk[4..8].copy_from_slice(&checksum[..4]);
}

/// A member that signs arbitrary records.
struct FaultyMember {
    actor: Actor,
    record_writer: RecordWriter,
}

impl FaultyMember {
    fn new(n: u8, incarnation: u64) -> Self {
        let config = config(n, incarnation);
        let actor = Actor::new(config.node, incarnation);
        Self { actor, record_writer: RecordWriter::new(config.node, incarnation, config.key) }
    }

    fn sign(&mut self, uid: Uid, birth: Option<&Birth>, chunk: &[u8]) -> Vec<u8> {
        self.record_writer.write(change(uid, birth, false, chunk)).to_vec()
    }

    fn write(&self, document: &mut Document, path: &str, text: &str) -> Vec<u8> {
        document.write(&self.actor, vec![(path.into(), Some(Leaf::Text(text.into())))]).unwrap().chunk
    }
}

fn odd_birth(rig: &Rig) -> (Uid, Birth) {
    let namespace_uid = rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).uid;
    let key = Key::new(&kinds::CONFIG_MAP, "shop", "odd");
    (Uid([5; 16]), Birth { key, created: Wall(7), incarnation: 0, origin: None, namespace: Some(namespace_uid) })
}

#[test]
fn signed_garbage_neither_crashes_node_nor_blocks_restart() {
    let mut a = Rig::new(1);
    let mut faulty = FaultyMember::new(2, 1);
    let mut random = StdRng::from_seed([7; 32]);
    let (uid, birth) = odd_birth(&a);
    let mut document = Document::default();
    let first = faulty.write(&mut document, "/data/a", "first");
    let second = faulty.write(&mut document, "/data/a", "second");
    a.merge(&faulty.sign(uid, Some(&birth), &first)).unwrap();
    let (mut refused, mut taken) = (0, 0);
    for n in 0..600 {
        let chunk = mutated(&second, &mut random);
        let forged = faulty.sign(uid, (n % 2 == 0).then_some(&birth), &chunk);
        match a.merge(&forged) {
            Ok(Merged::New) => taken += 1,
            Ok(_) => {}
            Err(_) => refused += 1,
        }
    }
    a.flush();
    assert!(refused > 100, "{refused} refused, {taken} taken");
    let visible = a.visible();
    let report = a.crash();
    assert_eq!(report.refused, []);
    assert_eq!(a.visible(), visible);
    a.flush();
    let after = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "odd", "namespace": "shop"},
        "data": {"a": "mine"}});
    a.update(after);
    assert_eq!(a.get(&birth.key).unwrap()["data"]["a"], "mine");
}

#[test]
fn refused_record_is_reported_and_not_requested_again() {
    let mut rig = Rig::new(1);
    let (mut faulty, mut other) = (FaultyMember::new(2, 1), FaultyMember::new(3, 1));
    let (uid, birth) = odd_birth(&rig);
    let mut document = Document::default();
    let first = faulty.write(&mut document, "/data/a", "first");
    let odd = Birth { key: Key::new(&kinds::CONFIG_MAP, "shop", "a/b"), ..birth.clone() };
    let misnamed = other.sign(uid, Some(&odd), &first);
    assert!(matches!(rig.merge(&misnamed), Err(MergeError::Bounds(_))));
    let id = RecordId::of(&misnamed);
    assert!(rig.store.is_refused(id));
    assert_eq!(rig.merge(&misnamed), Ok(Merged::Known));
    assert_eq!(rig.store.refusals()[&config(3, 1).node], 1);
    let reported = rig.store.take_refused();
    assert_eq!(reported.len(), 1);
    assert_eq!((reported[0].id, reported[0].author, reported[0].uid), (id, config(3, 1).node, Some(uid)));
    assert!(rig.store.take_refused().is_empty());
    rig.merge(&faulty.sign(uid, Some(&birth), &first)).unwrap();
    // A change that depends on a refused one is refused too, in either arrival order.
    let mut bad = faulty.write(&mut document, "/data/a", "second");
    let at = body_start(&bad) + 1 + 32 + 1 + 16 + 1;
    bad[at] = 99;
    fix_checksum(&mut bad);
    let mut child = faulty.write(&mut document, "/data/a", "third");
    let at = body_start(&child) + 1;
    child[at..at + 32].copy_from_slice(&Sha256::digest(&bad[8..]));
    fix_checksum(&mut child);
    let (bad, child) = (faulty.sign(uid, None, &bad), faulty.sign(uid, None, &child));
    assert!(matches!(rig.merge(&child), Ok(Merged::Waiting { .. })));
    assert!(rig.merge(&bad).is_err());
    assert!(rig.store.is_refused(RecordId::of(&child)));
    assert_eq!(rig.store.waiting(), 0);
    assert!(!rig.store.record_ids().contains(&RecordId::of(&bad)));
    // A chunk is not blamed when its record was refused only for its name.
    let other_child = faulty.write(&mut Document::of(&[Chunk::read(&first).unwrap()]), "/data/b", "good");
    rig.merge(&faulty.sign(uid, None, &other_child)).unwrap();
}

#[test]
fn impersonated_change_loses_to_the_actors_own() {
    let (uid, birth) = odd_birth(&Rig::new(1));
    for squatter_first in [true, false] {
        let mut rig = Rig::new(1);
        let (mut owner, mut squatter) = (FaultyMember::new(2, 1), FaultyMember::new(3, 1));
        let mut document = Document::default();
        let first = owner.write(&mut document, "/data/a", "first");
        rig.merge(&owner.sign(uid, Some(&birth), &first)).unwrap();
        // With this many, one probably has a lower hash than the owner's change.
        let stolen: Vec<Vec<u8>> =
            (0..9).map(|n| owner.write(&mut document.clone(), "/data/a", &format!("stolen {n}"))).collect();
        let stolen: Vec<Vec<u8>> = stolen.iter().map(|chunk| squatter.sign(uid, None, chunk)).collect();
        let own = owner.write(&mut document, "/data/a", "own");
        let own = owner.sign(uid, None, &own);
        let order: Vec<&Vec<u8>> = if squatter_first {
            stolen.iter().chain([&own]).collect()
        } else {
            [&own].into_iter().chain(&stolen).collect()
        };
        order.into_iter().for_each(|record| drop(rig.merge(record)));
        rig.flush();
        for _ in 0..2 {
            assert_eq!(rig.get(&birth.key).unwrap()["data"]["a"], "own");
            assert_eq!(rig.crash().refused, []);
        }
    }
}

#[test]
fn user_edits_last_good_state_and_replicas_agree() {
    let (mut a, mut b) = (Rig::new(1), Rig::new(3));
    let mut faulty = FaultyMember::new(2, 1);
    let (uid, birth) = odd_birth(&a);
    let mut document = Document::default();
    let first = faulty.sign(uid, Some(&birth), &faulty.write(&mut document, "/data/a", "first"));
    let mut lost = Document::default();
    faulty.write(&mut lost, "/data/x", "elsewhere");
    let wrong = faulty.sign(uid, None, &faulty.write(&mut lost, "/data/a", "of another history"));
    for rig in [&mut a, &mut b] {
        rig.merge(&first).unwrap();
        assert_eq!(rig.merge(&wrong), Ok(Merged::Waiting { uid }), "its parent never comes");
        rig.flush();
    }
    a.update(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "odd", "namespace": "shop"},
        "data": {"a": "mine"}}));
    b.merge_all_from(&a);
    for rig in [&a, &b] {
        assert_eq!(rig.get(&birth.key).unwrap()["data"]["a"], "mine");
    }
}

#[test]
fn equivocation_resolves_the_same_on_all_nodes() {
    let mut faulty = FaultyMember::new(2, 1);
    let rigs = || (Rig::new(1), Rig::new(3));
    let (uid, birth) = odd_birth(&rigs().0);
    let mut document = Document::default();
    let first = faulty.sign(uid, Some(&birth), &faulty.write(&mut document, "/data/a", "first"));
    let (mut one, mut other) = (document.clone(), document.clone());
    let one_chunk = faulty.write(&mut one, "/data/a", "one");
    let child = faulty.sign(uid, None, &faulty.write(&mut one, "/data/b", "on one"));
    let other_chunk = faulty.write(&mut other, "/data/a", "other");
    let (one, other) = (faulty.sign(uid, None, &one_chunk), faulty.sign(uid, None, &other_chunk));
    let (mut a, mut b) = rigs();
    for record in [&first, &one, &child, &other] {
        drop(a.merge(record));
    }
    for record in [&first, &other, &one, &child] {
        drop(b.merge(record));
    }
    let data = |rig: &mut Rig| {
        rig.flush();
        rig.store.objects[&uid].working.intent()["data"].clone()
    };
    assert_eq!(data(&mut a), data(&mut b));
    let hashes = |rig: &Rig| -> BTreeSet<_> { rig.store.objects[&uid].changes.iter().map(|kept| kept.hash).collect() };
    assert_eq!(hashes(&a), hashes(&b));
    for rig in [&mut a, &mut b] {
        let before = data(rig);
        assert_eq!(rig.crash().refused, []);
        assert_eq!(data(rig), before);
    }
}

#[test]
fn too_deeply_nested_value_is_refused() {
    let mut rig = Rig::new(1);
    let mut faulty = FaultyMember::new(2, 1);
    let uid = rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).uid;
    for depth in [100, 101, 120, 127, 128, 100_000] {
        let value = format!("{}{}", "{\"a\":".repeat(depth - 1) + "{", "}".repeat(depth));
        let status =
            faulty.record_writer.write(Draft::Register(uid, Slot::Status, (depth as u64, 1), value.as_bytes()));
        assert_eq!(rig.merge(&status).is_ok(), depth <= 100, "{depth}");
        let client_field = [("condition/Ready".to_owned(), Some(Arc::from(value.as_bytes())))];
        let reported = faulty.record_writer.write(Draft::ClientStatus(uid, depth as u64, &client_field));
        assert_eq!(rig.merge(&reported).is_ok(), depth <= 100, "{depth}");
        rig.flush();
        rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).value();
    }
    rig.crash();
}

#[test]
fn counters_cannot_be_driven_to_overflow() {
    let mut rig = Rig::new(1);
    let mut faulty = FaultyMember::new(2, 1);
    let (uid, birth) = odd_birth(&rig);
    let mut document = Document::default();
    let first = faulty.write(&mut document, "/data/a", "first");
    rig.merge(&faulty.sign(uid, Some(&birth), &first)).unwrap();
    let second = faulty.write(&mut document, "/data/a", "second");
    // The sequence number and the first operation number follow the parents (one, 32 bytes) and the actor (16 bytes).
    let at = body_start(&second) + 1 + 32 + 1 + 16;
    assert_eq!(&second[at..at + 2], [2, 2]);
    for (seq, op) in [(2, 3), (2, 1), (1, 2), (3, 2), (0, 2), (2, 0), (2, 127), (127, 2)] {
        let mut chunk = second.clone();
        (chunk[at], chunk[at + 1]) = (seq, op);
        fix_checksum(&mut chunk);
        assert!(rig.merge(&faulty.sign(uid, None, &chunk)).is_err(), "{seq} {op}");
    }
    rig.merge(&faulty.sign(uid, None, &second)).unwrap();
}

#[test]
fn expensive_change_is_refused_but_local_changes_fit() {
    let mut faulty = FaultyMember::new(2, 1);
    let (mut a, mut b) = (Rig::new(1), Rig::new(3));
    let (uid, birth) = odd_birth(&a);
    let put = |n: usize, text: &str| -> Vec<_> {
        (0..n).map(|k| (format!("/data/{k}"), Some(Leaf::Text(text.into())))).collect()
    };
    let many = Document::default().write(&faulty.actor, put(17_000, "x")).unwrap().chunk;
    assert!(a.merge(&faulty.sign(uid, Some(&birth), &many)).is_err());
    let object = |text: &str| {
        let map: serde_json::Map<_, _> = (0..2_000).map(|k| (format!("{k}"), json!(text))).collect();
        let data = json!({"a": map, "b": map, "c": map, "d": map});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "big", "namespace": "shop"}, "data": data})
    };
    a.create(object("a"));
    a.update(object("b"));
    let key = Key::new(&kinds::CONFIG_MAP, "shop", "big");
    b.merge_all_from(&a);
    assert_eq!(b.get(&key).unwrap()["data"]["d"]["1999"], "b");
    let map: serde_json::Map<_, _> = (0..2_000).map(|k| (format!("{k}"), json!(""))).collect();
    let data = json!({"a": map, "b": map, "c": map, "d": map, "e": map, "f": map});
    let refused = a.commit(create(json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "bigger", "namespace": "shop"}, "data": data})));
    assert!(matches!(refused, Err(Rejected::Invalid { .. })), "{refused:?}");
}

/// Returns leaves of the wrong type for their path.
fn odd_leaves() -> Vec<(&'static str, Leaf)> {
    let json = |text: &str| Leaf::Json(text.as_bytes().to_vec());
    let text = |text: &str| Leaf::Text(text.into());
    vec![
        ("/metadata", text("x")),
        ("/metadata", json("[]")),
        ("/metadata/labels", text("x")),
        ("/metadata/labels", json(r#"{"a":1}"#)),
        ("/metadata/annotations", json("[3]")),
        ("/metadata/finalizers", text("x")),
        ("/metadata/finalizers", json(r#"[1,"x",{}]"#)),
        ("/metadata/ownerReferences", json(r#"[1,"x",{"controller":true},{"uid":7}]"#)),
        ("/metadata/creationTimestamp", json("{}")),
        ("/spec", Leaf::Int(3)),
        ("/spec", json("[1]")),
        ("/spec", json("not json")),
        ("/spec", json(r#"{"containers":[1,{"name":[]}],"nodeName":7}"#)),
        ("/spec/nodeName", Leaf::Float(f64::INFINITY)),
        ("/spec/taints", text("x")),
        ("/spec/taints", json(r#"[1,{"key":{}},[]]"#)),
        ("/spec/ports", json(r#"[1,{"nodePort":-1},{"nodePort":1e99}]"#)),
        ("/spec/clusterIP", Leaf::Uint(u64::MAX)),
        ("/spec/template", Leaf::Null),
        ("/spec/containers#\"web\"/image", text("alone")),
        ("/status", text("x")),
        ("/status/conditions", json(r#"[1,{"type":3}]"#)),
        ("/apiVersion", Leaf::Bool(true)),
        ("/kind", json("[]")),
        ("no path", Leaf::Null),
    ]
}

/// Register values that Skein never writes.
const ODD_VALUES: [&str; 8] = [
    "",
    "7",
    "[]",
    r#"{"conditions":3}"#,
    r#"{"conditions":[1,{"type":3},{"type":"Ready"},[]],"phase":[],"reason":{}}"#,
    r#"{"node":"n1","at":"x"}"#,
    r#"{"node":[]}"#,
    r#""x""#,
];

#[test]
fn malformed_objects_never_cause_a_panic() {
    let mut rig = Rig::new(1);
    rig.store.set_reach(rig.now, "n1", Reach::Lost);
    let faulty = config(2, 1);
    let actor = Actor::new(faulty.node, 1);
    let mut record_writer = RecordWriter::new(faulty.node, 1, faulty.key);
    let namespace_uid = rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).uid;
    let mut keys = Vec::new();
    for (k, kind) in kinds::KINDS.iter().enumerate().filter(|(_, kind)| ***kind != kinds::EVENT) {
        for (i, (path, leaf)) in odd_leaves().into_iter().enumerate() {
            let name = if *kind == &kinds::NODE && i % 2 == 0 { "n1".to_owned() } else { format!("odd{i}") };
            let key = if kind.namespaced { Key::new(kind, "shop", name) } else { Key::cluster(kind, name) };
            let uid = Uid::derived(&[b"odd", &[u8::try_from(k).unwrap(), u8::try_from(i).unwrap()]]);
            let created = Wall(if i % 3 == 0 { i64::MIN } else { i64::MAX });
            let (incarnation, origin) = (u64::MAX, Some(Uid([9; 16])));
            let birth = Birth { key: key.clone(), created, incarnation, origin, namespace: Some(namespace_uid) };
            let chunk = Document::default().write(&actor, vec![(path.into(), Some(leaf))]).unwrap().chunk;
            rig.merge(&record_writer.write(change(uid, Some(&birth), i % 2 == 0, &chunk))).unwrap();
            let value = ODD_VALUES[i % ODD_VALUES.len()].as_bytes();
            let stamp = if i % 2 == 0 { (u64::MAX, u64::MAX) } else { (1, 1) };
            for slot in [Slot::Binding, Slot::Status, Slot::Spec, Slot::Observation, Slot::CaretakerBinding] {
                rig.merge(&record_writer.write(Draft::Register(uid, slot, stamp, value))).unwrap();
            }
            let client_field = |part: &str| (part.to_owned(), Some(Arc::from(value)));
            let fields = [
                client_field("field/conditions"),
                client_field("condition/Ready"),
                client_field("field/phase"),
                client_field("odd"),
            ];
            rig.merge(&record_writer.write(Draft::ClientStatus(uid, stamp.0, &fields))).unwrap();
            if i % 4 == 0 {
                let finalizers = ["x".to_owned()].into();
                let mark = DeletionMark { at: i64::MIN, grace: Some(i64::MIN), finalizers };
                rig.merge(&record_writer.write(Draft::Mark(uid, &mark))).unwrap();
            }
            keys.push(key);
        }
    }
    rig.flush();
    for key in &keys {
        let Some(object) = rig.get(key) else { continue };
        assert_eq!((&object["kind"], &object["metadata"]["name"]), (&json!(key.kind.kind), &json!(key.name)));
        drop(rig.entry(key).typed::<k8s_openapi::api::core::v1::Pod>());
        for author in [Author::Client, Author::Leader, Author::Kubelet] {
            // The writes may be rejected, but must not panic.
            drop(rig.commit_as(author, status(key, object["status"].clone())));
            drop(rig.commit_as(author, bind(key, "n1")));
            drop(rig.commit_as(
                author,
                update(json!({"apiVersion": object["apiVersion"], "kind": object["kind"],
                "metadata": {"name": key.name, "namespace": key.namespace}, "spec": {"a": "b"}})),
            ));
            drop(rig.commit_as(author, delete(key)));
        }
        drop(rig.commit(create(object)));
    }
    let visible = rig.visible();
    rig.crash();
    rig.store.set_reach(rig.now, "n1", Reach::Lost);
    rig.flush();
    assert_eq!(rig.visible(), visible);
}

#[test]
fn conflicting_names_for_one_uid_converge_in_any_order() {
    let base = Rig::new(1);
    let (uid, younger) = odd_birth(&base);
    let older = Birth { key: map_key("elder"), created: Wall(3), ..younger.clone() };
    let (mut faulty, mut other) = (FaultyMember::new(2, 1), FaultyMember::new(3, 1));
    let (mut one, mut two) = (Document::default(), Document::default());
    let records = [
        (faulty.write(&mut one, "/data/a", "younger"), Some(&younger)),
        (faulty.write(&mut one, "/data/a", "edited"), None),
        (other.write(&mut two, "/data/a", "first"), Some(&older)),
        (other.write(&mut two, "/data/b", "second"), Some(&older)),
    ];
    let mut records: Vec<Vec<u8>> = records
        .into_iter()
        .enumerate()
        .map(|(n, (chunk, birth))| if n < 2 { faulty.sign(uid, birth, &chunk) } else { other.sign(uid, birth, &chunk) })
        .collect();
    let fields = [("conditions/Seen".to_owned(), Some(Arc::from(&br#"{"type":"Seen","status":"True"}"#[..])))];
    records.push(other.record_writer.write(Draft::ClientStatus(uid, 9, &fields)).to_vec());
    let mut outcomes = BTreeSet::new();
    for flush in [true, false] {
        for order in permutations(records.len()) {
            let mut rig = Rig::bare(7);
            rig.merge_all_from(&base);
            for at in &order {
                let _ = rig.merge(&records[*at]);
                if flush {
                    rig.flush();
                }
            }
            rig.flush();
            assert_eq!(rig.get(&map_key("odd")), None, "{order:?}");
            let published = rig.get(&map_key("elder")).expect("the object exists");
            assert_eq!(published["data"], json!({"a": "first", "b": "second"}), "{order:?}");
            outcomes.insert((format!("{:?}", rig.visible()), format!("{:?}", rig.store.held().sum())));
            let before = rig.visible();
            assert_eq!(rig.crash().refused, [], "{order:?}");
            assert_eq!(rig.visible(), before, "{order:?}");
        }
    }
    assert_eq!(outcomes.len(), 1);
}

/// Lists all permutations of `count` items.
fn permutations(count: usize) -> Vec<Vec<usize>> {
    let mut orders = vec![Vec::new()];
    for n in 0..count {
        let longer = |order: &Vec<usize>| (0..=n).map(|at| [&order[..at], &[n], &order[at..]].concat()).collect();
        orders = orders.iter().flat_map(|order| -> Vec<Vec<usize>> { longer(order) }).collect();
    }
    orders
}

#[test]
fn pending_write_is_answered_when_object_is_renamed() {
    let mut rig = Rig::new(1);
    let (uid, younger) = odd_birth(&rig);
    let older = Birth { key: map_key("elder"), created: Wall(3), ..younger.clone() };
    let mut faulty = FaultyMember::new(2, 1);
    let (mut one, mut two) = (Document::default(), Document::default());
    let first = faulty.write(&mut one, "/data/a", "younger");
    rig.merge(&faulty.sign(uid, Some(&younger), &first)).unwrap();
    rig.flush();
    let Receipt::Pending(ticket) =
        rig.submit_as(Author::Client, update(config_map("odd", json!({"a": "mine"})))).unwrap()
    else {
        panic!("expected a pending write")
    };
    let mut other = FaultyMember::new(3, 1);
    let chunk = other.write(&mut two, "/data/a", "elder");
    rig.merge(&other.sign(uid, Some(&older), &chunk)).unwrap();
    assert!(rig.flush().iter().any(|(answered, _)| *answered == ticket));
    assert_eq!(
        (rig.get(&map_key("odd")), rig.get(&map_key("elder")).unwrap()["data"]["a"].as_str()),
        (None, Some("elder"))
    );
}

#[test]
fn derived_uid_wins_over_older_birth_with_other_name() {
    let mut rig = Rig::new(1);
    let shop = rig.entry(&Key::cluster(&kinds::NAMESPACE, "shop")).uid;
    let mut faulty = FaultyMember::new(2, 1);
    let key = Key::cluster(&kinds::NAMESPACE, "trap");
    let birth = Birth { key, created: Wall(1), incarnation: 0, origin: None, namespace: None };
    let chunk = faulty.write(&mut Document::default(), "/metadata/labels/a", "b");
    assert!(rig.merge(&faulty.sign(shop, Some(&birth), &chunk)).is_err());
    rig.flush();
    assert!(rig.get(&Key::cluster(&kinds::NAMESPACE, "shop")).is_some());
}

#[test]
fn rolled_back_node_starts_new_run_on_detection() {
    let mut ran = Rig::new(1);
    ran.create(config_map("note", json!({"a": "0"})));
    let (mut witness, disk) = (Rig::bare(3), ran.disk.clone());
    witness.merge_all_from(&ran);
    // Both copies continue from here with the same run and sequence numbers.
    let mut resumed = Rig::bare(1);
    (resumed.store, _) = Store::open(config(1, 9), disk.clone(), start());
    (ran.store, _) = Store::open(config(1, 9), disk, start());
    resumed.disk = ran.disk.clone();
    ran.update(config_map("note", json!({"a": "1"})));
    resumed.update(config_map("note", json!({"a": "2"})));
    witness.merge_all_from(&ran);
    for record in &ran.disk {
        let _ = resumed.merge(record);
    }
    resumed.flush();
    resumed.update(config_map("note", json!({"a": "3", "b": "4"})));
    for record in &resumed.disk {
        let _ = witness.merge(record);
    }
    witness.flush();
    let data = witness.get(&map_key("note")).expect("the object exists")["data"].clone();
    assert_eq!(data, json!({"a": "3", "b": "4"}), "writes after the detection are not lost");
    let count = resumed.disk.len();
    for record in &resumed.disk.clone() {
        let _ = resumed.merge(record);
    }
    resumed.update(config_map("note", json!({"a": "5"})));
    let runs: BTreeSet<u64> = [&resumed.disk[count - 1], resumed.disk.last().expect("a record")]
        .map(|raw| Verified::read(&raw[..]).expect("signed").record().incarnation)
        .into();
    assert_eq!(runs.len(), 1, "the node's own records do not start another run");
}

/// Drafts a change record without a parent list.
fn change<'a>(uid: skein_base::ids::Uid, birth: Option<&'a Birth>, spec: bool, chunk: &'a [u8]) -> Draft<'a> {
    Draft::Change { uid, birth, spec, chunk, base: None, parents: None }
}
