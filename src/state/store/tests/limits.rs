//! An acknowledged write passes the limits of the intake, on a peer and after a restart.

use crate::store::document::{Actor, Leaf};
use crate::store::record::{Draft, RecordWriter};

use super::*;

fn assert_nothing_is_lost(rig: &mut Rig) {
    let (mut peer, visible) = (Rig::bare(9), rig.visible());
    peer.merge_all_from(rig);
    assert!(peer.visible() == visible, "a peer differs");
    assert_eq!(rig.crash().refused, []);
    rig.flush();
    assert!(rig.visible() == visible, "the restarted node differs");
}

fn assert_invalid(rig: &mut Rig, change: Change) {
    assert!(matches!(rig.commit(change), Err(Rejected::Invalid { .. })));
}

#[test]
fn a_write_may_overwrite_the_values_of_many_runs() {
    let (mut rig, mut data) = (Rig::new(1), json!({"first": "x"}));
    rig.create(config_map("a", data.clone()));
    for run in 2..260 {
        rig.store.begin_run(run);
        data[run.to_string()] = "x".into();
        rig.update(config_map("a", data.clone()));
    }
    rig.update(config_map("a", json!({"last": "x"})));
    assert_nothing_is_lost(&mut rig);
}

#[test]
fn a_write_may_replace_all_of_many_long_paths() {
    let object = |prefix: &str| {
        let fields: Value = (0..515).map(|n| (n.to_string(), 0)).collect();
        config_map("a", json!({prefix.repeat(4_000): fields}))
    };
    let mut rig = Rig::new(1);
    rig.create(object("a"));
    rig.store.commit_for(rig.now, Author::Client, Some("u".repeat(100_000)), Term(1), update(object("b"))).unwrap();
    rig.flush();
    assert_nothing_is_lost(&mut rig);
}

#[test]
fn a_status_may_replace_many_long_conditions() {
    let mut rig = Rig::new(1);
    rig.create(deployment("a", 1, "web"));
    for prefix in ["a", "b"] {
        let conditions: Value = (0..10).map(|n| json!({"type": prefix.repeat(145_000 + n)})).collect();
        rig.commit(status(&deployment_key("a"), json!({"conditions": conditions}))).unwrap();
    }
    assert_nothing_is_lost(&mut rig);
}

#[test]
fn a_name_that_no_record_can_hold_is_refused() {
    let mut rig = Rig::new(1);
    let named =
        |kind, name: &str| Change::Create { key: Key::new(kind, "shop", name), object: json!({"metadata": {}}) };
    for kind in [&kinds::ROLE, &kinds::EVENT] {
        assert_invalid(&mut rig, named(kind, &"x".repeat(254)));
        assert_invalid(&mut rig, named(kind, "a\tb"));
    }
    rig.commit(named(&kinds::ROLE, &"x".repeat(253))).unwrap();
    assert_nothing_is_lost(&mut rig);
}

#[test]
fn the_size_of_an_event_includes_the_servers_fields() {
    let object = json!({"metadata": {}, "message": "x".repeat(change::MAX_OBJECT_BYTES - 50)});
    assert_invalid(&mut Rig::new(1), Change::Create { key: Key::new(&kinds::EVENT, "shop", "a"), object });
}

#[test]
fn a_write_with_too_many_parents_is_refused() {
    let mut rig = Rig::new(1);
    rig.create(config_map("a", json!({"k": "v"})));
    let (uid, other) = (rig.entry(&map_key("a")).uid, config(2, 1));
    let first = rig.store.document(uid);
    for run in 1..=257 {
        let delta = vec![(format!("/data/k{run}"), Some(Leaf::Text("v".into())))];
        let chunk = &first.clone().write_once(&Actor::new(other.node, run), delta).chunk;
        let draft = Draft::Change { uid, birth: None, spec: false, chunk, base: None, parents: None };
        rig.disk.push(RecordWriter::new(other.node, run, other.key.clone()).write(draft).to_vec());
    }
    assert_eq!(rig.crash().refused, []);
    rig.flush();
    assert_invalid(&mut rig, update(config_map("a", json!({"k": "w"}))));
    assert!(!rig.store.join(uid));
    assert!(rig.commit(delete(&map_key("a"))).unwrap().removed);
}

#[test]
fn a_deletion_with_too_many_merged_finalizers_is_refused() {
    let (mut a, mut b, mut object) = (Rig::new(1), Rig::bare(2), config_map("a", json!({"k": "v"})));
    object["metadata"]["finalizers"] = json!(["example.com/first"]);
    a.create(object.clone());
    b.merge_all_from(&a);
    for rig in [&mut a, &mut b] {
        object["metadata"]["finalizers"] = (0..520).map(|n| format!("example.com/{}-{n}", rig.n)).collect();
        rig.update(object.clone());
    }
    a.merge_all_from(&b);
    assert_invalid(&mut a, delete(&map_key("a")));
}
