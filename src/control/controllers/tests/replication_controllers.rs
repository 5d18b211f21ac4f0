//! Tests that a ReplicationController behaves like a ReplicaSet, with its own selector format.

use serde_json::json;

use skein_object::{Key, kinds};

use super::cluster::Cluster;

#[test]
fn maintains_adopts_and_releases_pods() {
    let mut c = Cluster::new(1);
    let pod = |name: &str| {
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": "nginx"}]}})
    };
    let orphan = c.create(pod("mine"));
    let key = c.create(json!({
        "apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"replicas": 3, "selector": {"app": "web"}, "template": {"metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": "nginx"}]}}},
    }));
    c.settle();
    let status = json!({"replicas": 3, "fullyLabeledReplicas": 3, "readyReplicas": 3, "availableReplicas": 3,
        "observedGeneration": 1});
    assert_eq!(c.value(&key)["status"], status);
    let owner = &c.value(&orphan)["metadata"]["ownerReferences"][0];
    assert_eq!((&owner["kind"], &owner["apiVersion"]), (&json!("ReplicationController"), &json!("v1")));
    assert!(c.notes.iter().all(|note| note.component == "replication-controller"));

    c.edit(&orphan, |pod| pod["metadata"]["labels"]["app"] = "debug".into());
    c.settle();
    assert!(c.value(&orphan)["metadata"]["ownerReferences"].is_null());
    assert_eq!((c.pod_names().len(), c.value(&key)["status"]["replicas"].as_i64()), (4, Some(3)));
    c.edit(&key, |rc| rc["spec"]["replicas"] = 1.into());
    c.settle();
    assert_eq!((c.ready(), c.exists(&Key::new(&kinds::POD, "shop", "mine"))), (2, true));
}
