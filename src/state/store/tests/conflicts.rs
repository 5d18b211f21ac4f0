//! Concurrent edits of one object converge to a valid result, and each lost edit is reported once.

use skein_object::{Note, validation};

use super::merge::pair;
use super::*;

fn exchange(a: &mut Rig, b: &mut Rig) -> (Vec<Note>, Vec<Note>) {
    for _ in 0..2 {
        b.merge_all_from(a);
        a.merge_all_from(b);
    }
    assert_eq!(a.visible(), b.visible());
    for rig in [&mut *a, &mut *b] {
        let before = rig.visible();
        rig.crash();
        assert_eq!(rig.visible(), before, "the state is the same after a restart");
    }
    (a.store.take_notes(), b.store.take_notes())
}

/// Syncs both stores and returns their merge warnings, which a crash would discard.
fn sync_with_notes(a: &mut Rig, b: &mut Rig) -> Vec<Note> {
    for _ in 0..3 {
        b.merge_all_from(a);
        a.merge_all_from(b);
    }
    let notes = [a.store.take_notes(), b.store.take_notes()].concat();
    let silent = exchange(a, b);
    assert_eq!(silent, (vec![], vec![]), "nothing is reported twice");
    notes
}

fn complete(object: Value) -> Value {
    let key = Key::of(&object).unwrap();
    skein_object::write::create_value(key.kind, &key.namespace, object).unwrap().object
}

fn edit(rig: &mut Rig, key: &Key, edit: impl FnOnce(&mut Value)) {
    let mut object = rig.get(key).unwrap();
    edit(&mut object);
    rig.update(object);
}

fn assert_valid(rig: &Rig, key: &Key) {
    assert_eq!(validation::on_create(key.kind, &rig.get(key).unwrap()), vec![], "{key}");
}

fn secret() -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s", "namespace": "shop"},
        "data": {"password": "b2xk"}})
}

#[test]
fn conflicting_edits_converge_and_loser_is_reported_once() {
    let (mut a, mut b) = pair();
    let key = deployment_key("web");
    a.create(complete(deployment("web", 1, "nginx:1")));
    b.merge_all_from(&a);
    edit(&mut a, &key, |o| o["spec"]["replicas"] = 5.into());
    edit(&mut b, &key, |o| o["spec"]["replicas"] = 7.into());
    let notes = sync_with_notes(&mut a, &mut b);
    let kept = a.get(&key).unwrap()["spec"]["replicas"].as_u64().unwrap();
    let message = format!("concurrent changes to spec.replicas: {kept} is kept, {} is dropped", 12 - kept);
    let reported: Vec<_> = notes.iter().map(|n| (n.reason, &*n.field_path, &*n.message)).collect();
    assert_eq!(reported, [("MergeConflict", "spec.replicas", &*message)]);
    assert_eq!((&notes[0].regarding, notes[0].uid), (&key, a.entry(&key).uid));
}

#[test]
fn edits_of_different_fields_or_to_the_same_value_are_no_conflict() {
    let (mut a, mut b) = pair();
    let key = deployment_key("web");
    a.create(complete(deployment("web", 1, "nginx:1")));
    b.merge_all_from(&a);
    for rig in [&mut a, &mut b] {
        edit(rig, &key, |o| o["spec"]["paused"] = true.into());
    }
    edit(&mut b, &key, |o| o["metadata"]["labels"] = json!({"tier": "b"}));
    assert_eq!(sync_with_notes(&mut a, &mut b), []);
}

#[test]
fn secret_values_never_appear_in_events() {
    let (mut a, mut b) = pair();
    let key = Key::new(&kinds::SECRET, "shop", "s");
    a.create(complete(secret()));
    b.merge_all_from(&a);
    edit(&mut a, &key, |o| o["data"]["password"] = "YWFh".into());
    edit(&mut b, &key, |o| o["data"]["password"] = "YmJi".into());
    let notes = sync_with_notes(&mut a, &mut b);
    assert_eq!(notes.len(), 1);
    let text = format!("{notes:?}");
    assert!(text.contains("data.password") && !text.contains("YWFh") && !text.contains("YmJi"), "{text}");
}

#[test]
fn edit_of_concurrently_removed_container_is_dropped_and_reported() {
    let (mut a, mut b) = pair();
    let key = deployment_key("web");
    let mut object = deployment("web", 1, "nginx:1");
    object["spec"]["template"]["spec"]["containers"] =
        json!([{"name": "web", "image": "nginx"}, {"name": "log", "image": "log:1"}]);
    a.create(complete(object));
    b.merge_all_from(&a);
    edit(&mut a, &key, |o| {
        o["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().pop();
    });
    edit(&mut b, &key, |o| o["spec"]["template"]["spec"]["containers"][1]["image"] = "log:2".into());
    let notes = sync_with_notes(&mut a, &mut b);
    assert_eq!(a.get(&key).unwrap()["spec"]["template"]["spec"]["containers"].as_array().unwrap().len(), 1);
    assert_valid(&a, &key);
    let reported: Vec<_> = notes.iter().map(|n| (n.reason, &*n.message)).collect();
    let message = "spec.template.spec.containers[log].image is invalid after a merge: \"log:2\" is dropped";
    assert_eq!(reported, [("MergeRepaired", message)]);
}

#[test]
fn conflicting_volume_sources_converge_to_one() {
    let (mut a, mut b) = pair();
    let key = deployment_key("web");
    let mut object = deployment("web", 1, "nginx:1");
    object["spec"]["template"]["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]);
    a.create(complete(object));
    b.merge_all_from(&a);
    edit(&mut a, &key, |o| {
        o["spec"]["template"]["spec"]["volumes"][0] = json!({"name": "v", "configMap": {"name": "c"}});
    });
    edit(&mut b, &key, |o| {
        o["spec"]["template"]["spec"]["volumes"][0] = json!({"name": "v", "hostPath": {"path": "/x"}});
    });
    let notes = sync_with_notes(&mut a, &mut b);
    let volume = a.get(&key).unwrap()["spec"]["template"]["spec"]["volumes"][0].clone();
    assert_eq!(volume.as_object().unwrap().len(), 2, "{volume}");
    assert_valid(&a, &key);
    assert!(!notes.is_empty() && notes.iter().all(|n| n.reason == "MergeRepaired"), "{notes:?}");
}

#[test]
fn unrepairable_merge_falls_back_to_one_branch() {
    let (mut a, mut b) = pair();
    let key = deployment_key("web");
    let mut object = deployment("web", 1, "nginx:1");
    object["spec"]["template"]["spec"]["containers"] =
        json!([{"name": "one", "image": "one:1"}, {"name": "two", "image": "two:1"}]);
    a.create(complete(object));
    b.merge_all_from(&a);
    edit(&mut a, &key, |o| {
        o["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().pop();
    });
    edit(&mut b, &key, |o| {
        o["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().remove(0);
    });
    let notes = sync_with_notes(&mut a, &mut b);
    let containers = a.get(&key).unwrap()["spec"]["template"]["spec"]["containers"].clone();
    assert_eq!(
        containers.as_array().unwrap().len(),
        1,
        "each side removed the container that the other kept: {containers}"
    );
    assert_valid(&a, &key);
    let reported: Vec<_> = notes.iter().map(|n| n.reason).collect();
    assert_eq!(reported, ["MergeRefused"], "{notes:?}");
    // The next write joins the branches.
    edit(&mut b, &key, |o| o["spec"]["replicas"] = 2.into());
    a.merge_all_from(&b);
    assert_eq!(a.visible(), b.visible());
    assert_eq!(a.get(&key).unwrap()["spec"]["template"]["spec"]["containers"], containers);
    assert_eq!(a.get(&key).unwrap()["spec"]["replicas"], 2);
}

#[test]
fn writing_the_merged_state_is_a_no_op() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "0"})));
    b.merge_all_from(&a);
    a.update(config_map("x", json!({"k": "0", "a": "1"})));
    b.update(config_map("x", json!({"k": "0", "b": "1"})));
    sync_with_notes(&mut a, &mut b);
    let merged = config_map("x", json!({"k": "0", "a": "1", "b": "1"}));
    assert!(
        matches!(a.submit_as(Author::Client, update(merged)), Ok(Receipt::Unchanged(_))),
        "the write changes nothing"
    );
}
