//! Custom resources are stored, replicated and merged without their CRD.

use skein_object::custom::{self, KindNames};
use skein_object::kinds::Subresource;

use super::merge::{exchange, pair};
use super::*;

/// Returns a custom kind as the API server knows it. No store ever sees its CRD.
fn kind(version: &str) -> &'static Kind {
    let (group, plural, kind) = ("store.example.com", "widgets", "Widget");
    let subresources = &[Subresource::Status];
    custom::kind(KindNames { group, version, plural, kind, namespaced: true, subresources }).unwrap()
}

fn key() -> Key {
    Key::new(kind("v1"), "shop", "w")
}

fn widget(spec: Value) -> Value {
    json!({"apiVersion": "store.example.com/v1", "kind": "Widget", "metadata": {"name": "w", "namespace": "shop"}, "spec": spec})
}

fn create_widget(rig: &mut Rig, spec: Value) -> Value {
    rig.commit(Change::Create { key: key(), object: widget(spec) }).unwrap().entry.value()
}

fn update_widget(rig: &mut Rig, object: Value) -> Value {
    let change = Change::Update { key: key(), object, when: Precondition::default() };
    rig.commit(change).unwrap().entry.value()
}

#[test]
fn maps_merge_by_key_and_lists_are_atomic() {
    let (mut a, mut b) = pair();
    create_widget(&mut a, json!({"size": 1, "color": "red", "list": [{"name": "a"}]}));
    b.merge_all_from(&a);
    assert_eq!(b.visible(), a.visible(), "no definition is needed");
    update_widget(&mut a, widget(json!({"size": 2, "color": "red", "list": [{"name": "a"}, {"name": "b"}]})));
    update_widget(&mut b, widget(json!({"size": 1, "color": "blue", "list": [{"name": "a"}, {"name": "c"}]})));
    exchange(&mut a, &mut b);
    let merged = a.get(&key()).unwrap();
    assert_eq!((&merged["spec"]["size"], &merged["spec"]["color"]), (&json!(2), &json!("blue")));
    assert_eq!(merged["spec"]["list"].as_array().unwrap().len(), 2, "one side's list wins as a whole: {merged}");
    assert_eq!(merged["metadata"]["generation"], 3, "above both");
    b.crash();
    assert_eq!(a.visible(), b.visible());
    assert_eq!(b.entry(&key()).key.kind.kind, "Widget", "the record carries the kind name");
}

#[test]
fn all_versions_share_one_object() {
    let mut a = Rig::new(1);
    create_widget(&mut a, json!({"size": 1}));
    let beta = Key::new(kind("v1beta1"), "shop", "w");
    assert_eq!(a.get(&beta).unwrap()["apiVersion"], "store.example.com/v1", "stored in the version it was created in");
    let again = Change::Create { key: beta.clone(), object: widget(json!({})) };
    assert!(matches!(a.commit(again), Err(Rejected::AlreadyExists { .. })));
    let uid = a.entry(&beta).uid;
    a.commit(delete(&beta)).unwrap();
    assert_eq!(a.get(&key()), None);
    a.crash();
    assert_eq!(a.get(&key()), None);
    assert!(a.store.snapshot().is_gone(uid));
}

#[test]
fn status_works_with_and_without_subresource() {
    let mut a = Rig::new(1);
    create_widget(&mut a, json!({"size": 1}));
    let written = a.commit(status(&key(), json!({"ready": true}))).unwrap().entry.value();
    assert_eq!((&written["status"], &written["metadata"]["generation"]), (&json!({"ready": true}), &json!(1)));
    // A controller writes back the object that it read, including the status.
    let mut read = a.get(&key()).unwrap();
    read["metadata"]["labels"] = json!({"a": "b"});
    let labelled = update_widget(&mut a, read);
    assert_eq!((&labelled["status"], &labelled["metadata"]["generation"]), (&json!({"ready": true}), &json!(1)));
    a.commit(status(&key(), json!({"ready": false}))).unwrap();
    assert_eq!(
        a.get(&key()).unwrap()["status"],
        json!({"ready": false}),
        "the written-back status does not hide later updates"
    );

    let other = Key::new(kind("v1"), "shop", "other");
    let mut object = widget(json!({}));
    object["metadata"]["name"] = json!("other");
    object["status"] = json!({"phase": "new"});
    a.commit(Change::Create { key: other.clone(), object: object.clone() }).unwrap();
    object["status"] = json!("odd, and it may be");
    let when = Precondition::default();
    let odd = a.commit(Change::Update { key: other.clone(), object: object.clone(), when }).unwrap().entry.value();
    assert_eq!((&odd["status"], &odd["metadata"]["generation"]), (&json!("odd, and it may be"), &json!(2)));
    object["status"] = Value::Null;
    let when = Precondition::default();
    let none = a.commit(Change::Update { key: other, object, when }).unwrap().entry.value();
    assert_eq!(none.get("status"), None);
}

#[test]
fn conditions_without_unique_types_are_stored_verbatim() {
    let mut a = Rig::new(1);
    create_widget(&mut a, json!({}));
    for conditions in [json!(["up", "down"]), json!([{"type": "A", "n": 1}, {"type": "A", "n": 2}]), json!([{"x": 1}])]
    {
        a.commit(status(&key(), json!({"conditions": conditions}))).unwrap();
        assert_eq!(a.get(&key()).unwrap()["status"], json!({"conditions": conditions}));
    }
}
