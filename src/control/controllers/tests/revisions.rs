//! Tests of ControllerRevisions, with no controller running.

use serde_json::{Value, json};

use skein_object::{Key, Selector, kinds};

use crate::controllers::revisions::{POD_LABEL, Revision, Revisions};

use super::cluster::Cluster;
use super::objects::set_image;

const OWNER: &str = "history-owner";

/// A cluster and an owner in it. No controller acts on the owner, because the cluster is never settled.
struct History {
    cluster: Cluster,
    owner: Key,
}

impl History {
    fn new() -> Self {
        let mut cluster = Cluster::new(1);
        let owner = cluster.create(json!({
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": OWNER, "namespace": "shop", "annotations": {"kubernetes.io/change-cause": "first"}},
            "spec": {"template": {
                "metadata": {"labels": {"app": "db"}},
                "spec": {"containers": [{"name": "db", "image": "one"}]},
            }},
        }));
        Self { cluster, owner }
    }

    fn read(&self) -> Revisions {
        let owner = self.cluster.view.get(&self.owner).unwrap();
        Revisions::of(&self.cluster.view, owner, &Selector::of_labels([("app", "db")]), POD_LABEL, 0)
    }

    /// Applies the planned changes and asserts that no more are planned.
    fn apply_changes(&mut self) -> Revision {
        for change in self.read().changes {
            self.cluster.apply(change).unwrap();
        }
        let revisions = self.read();
        assert!(revisions.changes.is_empty(), "{:#?}", revisions.changes);
        revisions.current().clone()
    }

    fn roll_out(&mut self, image: &str) -> Revision {
        self.cluster.edit(&self.owner, |owner| set_image(owner, image));
        self.apply_changes()
    }

    fn value(&self, name: &str) -> Value {
        self.cluster.value(&key(name))
    }

    fn numbers(&self) -> Vec<i64> {
        let entries = self.cluster.entries(&kinds::CONTROLLER_REVISION).into_iter();
        let mut numbers: Vec<i64> = entries.map(|e| e.value()["revision"].as_i64().unwrap()).collect();
        numbers.sort_unstable();
        numbers
    }
}

fn key(name: &str) -> Key {
    Key::new(&kinds::CONTROLLER_REVISION, "shop", name)
}

#[test]
fn revision_stores_patch_that_restores_template() {
    let mut history = History::new();
    let revision = history.apply_changes();
    let object = history.value(&revision.name);
    let template = &object["data"]["spec"]["template"];
    assert_eq!((&template["$patch"], &template["spec"]["containers"][0]["image"]), (&json!("replace"), &json!("one")));
    assert_eq!(object["revision"], 1);
    assert_eq!(object["metadata"]["labels"], json!({"app": "db", POD_LABEL: revision.hash}));
    assert_eq!(object["metadata"]["annotations"]["kubernetes.io/change-cause"], "first");
    assert_eq!(revision.name, format!("{OWNER}-{}", revision.hash));
    assert_eq!(revision.template, history.cluster.value(&history.owner)["spec"]["template"]);
}

#[test]
fn restored_template_reuses_revision_under_new_number() {
    let mut history = History::new();
    let first = history.apply_changes();
    assert_eq!(history.roll_out("two").number, 2);
    let back = history.roll_out("one");
    assert_eq!((back.name, back.number), (first.name, 3));
    assert_eq!(history.numbers(), [2, 3]);
}

#[test]
fn equivalent_template_creates_no_revision() {
    let mut history = History::new();
    history.apply_changes();
    history.cluster.edit(&history.owner, |owner| {
        owner["spec"]["template"]["metadata"]["creationTimestamp"] = Value::Null;
        owner["spec"]["template"]["spec"]["containers"][0]["env"] = json!([]);
        owner["spec"]["template"]["spec"]["hostNetwork"] = json!(false);
    });
    history.apply_changes();
    assert_eq!(history.numbers(), [1]);
}

#[test]
fn name_collision_is_skipped() {
    let mut history = History::new();
    let taken = history.read().current().name.clone();
    history.cluster.create(json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": 7,
        "metadata": {"name": taken, "namespace": "shop", "labels": {"app": "other"}}}));
    assert_eq!(history.read().collisions, 1);
    let revision = history.apply_changes();
    assert_ne!(revision.name, taken);
    assert_eq!(revision.number, 1);
}

#[test]
fn revisions_without_an_owner_are_adopted_and_then_numbered() {
    let mut history = History::new();
    let first = history.apply_changes();
    history.roll_out("two");
    let mut orphan = history.value(&first.name);
    orphan["metadata"].as_object_mut().unwrap().remove("ownerReferences");
    history.cluster.replace(&key(&first.name), orphan);
    history.cluster.edit(&history.owner, |owner| set_image(owner, "one"));
    assert_eq!(history.read().changes.len(), 1);
    for change in history.read().changes {
        history.cluster.apply(change).unwrap();
    }
    assert_eq!(history.numbers(), [1, 2]);
    assert_eq!(history.apply_changes().name, first.name);
    assert_eq!(history.numbers(), [2, 3]);
}

#[test]
fn oldest_revisions_are_deleted_unless_live() {
    let mut history = History::new();
    let first = history.apply_changes();
    for image in ["two", "three", "four", "five"] {
        history.roll_out(image);
    }
    for change in history.read().surplus(1, |revision| revision.name == first.name) {
        history.cluster.apply(change).unwrap();
    }
    assert_eq!(history.numbers(), [1, 4, 5]);
    assert!(history.read().surplus(2, |_| false).is_empty());
}
