//! Objects that are written like locks.

use serde_json::json;

use skein_object::{Kind, kinds};

use crate::why::{World, expect};

const OBJECTS: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: election}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db}, spec: {containers: [{name: c, image: 'app:1'}]}}";

/// Returns a world in which two nodes have reported the ConfigMap, with Events in `namespace`.
fn reported(namespace: &str) -> World {
    let mut world = World::new();
    world.create(OBJECTS);
    let uid = world.get("configmap/election")["metadata"]["uid"].clone();
    for name in ["by-n1", "by-n2"] {
        world.create_value(json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": namespace},
            "involvedObject": {"kind": "ConfigMap", "namespace": namespace, "name": "election", "uid": uid},
            "type": "Warning", "reason": "PossibleLock", "message": "pods on n1 and n2 keep writing it",
        }));
    }
    world.wait(10);
    world
}

#[test]
fn possible_lock_is_reported_until_it_is_marked_or_opted_out() {
    let command = "kubectl annotate --overwrite configmap/election -n default skein.dev/lock=true";
    for (object, value) in [("configmap/election", true), ("namespace/default", false)] {
        let mut world = reported("default");
        assert_eq!(world.why("configmap/election").len(), 1);
        let answers = ["configmap/election", "pod/db", "namespace/default"].map(|object| world.why(object));
        for findings in answers.into_iter().chain([world.problems()]) {
            expect(&findings, "PossibleLock", &["n1 and n2", "partition", command]);
            assert_eq!(findings.iter().filter(|finding| finding.cause == "PossibleLock").count(), 1);
        }
        world.patch(object, &format!("metadata: {{annotations: {{skein.dev/lock: '{value}'}}}}"));
        expect(&world.why("configmap/election"), "Healthy", &[]);
        assert_eq!(world.problems(), []);
    }
}

#[test]
fn possible_lock_needs_a_readable_object_and_an_event_in_its_namespace() {
    let rights = |_: &str, kind: &Kind, _: &str, _: &str| *kind != kinds::CONFIG_MAP;
    assert_eq!(reported("default").problems_as(&rights), []);
    assert_eq!(reported("kube-public").problems(), []);
}
