//! Admission webhooks for objects that controllers create.

use serde_json::{Value, json};

use skein_node::Node;
use skein_object::{Key, Kind, kinds, write};
use skein_state::store::{Change, Entry};

use crate::scenarios::{pass, submit_change, world};
use crate::world::World;

fn create(world: &mut World, host: usize, kind: &'static Kind, namespace: &str, object: Value) {
    let name = object["metadata"]["name"].as_str().expect("a name").to_owned();
    let object = write::create_value(kind, namespace, object).expect("valid manifest").object;
    submit_change(world, host, Change::Create { key: Key::new(kind, namespace, name), object });
}

/// Registers a webhook for new pods, and creates a ReplicaSet of three.
fn create_reviewed_pods(world: &mut World) {
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    let hook = json!({"name": "looks.test.dev", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "clientConfig": {"url": "https://test.dev"}});
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "looks"}, "webhooks": [hook]});
    create(world, 0, &kinds::MUTATING_WEBHOOK_CONFIGURATION, "", configuration);
    pass(world, 2);
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "main", "image": "app:1"}]}}}});
    create(world, 0, &kinds::REPLICA_SET, "default", set);
}

fn pods(world: &World, host: usize) -> Vec<Value> {
    world.hosts[host].view.list(&kinds::POD, Some("default")).map(|entry| entry.value().clone()).collect()
}

/// Returns the `FailedCreate` messages with their counts.
fn refusals(world: &World, host: usize) -> Vec<(String, u64)> {
    let events =
        world.hosts[host].view.list(&kinds::EVENT, Some("default")).map(|entry: &std::sync::Arc<Entry>| entry.value());
    let refused = events.filter(|event| event["reason"] == "FailedCreate");
    let summary = |event: &Value| {
        (event["message"].as_str().unwrap_or_default().to_owned(), event["count"].as_u64().unwrap_or(1))
    };
    refused.map(|event| summary(&event)).collect()
}

#[test]
fn webhook_mutation_is_applied_without_extra_pods() {
    let mut world = world(3);
    world.webhook = |change| {
        let Change::Create { key, mut object } = change else { return Some(Ok(change)) };
        object["metadata"]["labels"]["seen"] = "yes".into();
        Some(Ok(Change::Create { key, object }))
    };
    create_reviewed_pods(&mut world);
    pass(&mut world, 1);
    assert!(pods(&world, 1).is_empty(), "the webhook has not answered yet");
    pass(&mut world, 20);
    let pods = pods(&world, 1);
    assert_eq!(pods.len(), 3);
    assert!(pods.iter().all(|pod| pod["metadata"]["labels"]["seen"] == "yes"), "{pods:?}");
    assert_eq!(world.counts()["reviews"], 3, "each pod is reviewed once");
    assert!(refusals(&world, 1).is_empty());
}

#[test]
fn denied_pod_is_reported_and_retried_with_backoff() {
    let mut world = world(1);
    world.webhook = |_| Some(Err("admission webhook \"looks.test.dev\" denied the request: no".into()));
    create_reviewed_pods(&mut world);
    pass(&mut world, 60);
    assert!(pods(&world, 0).is_empty());
    let summary = refusals(&world, 0);
    assert_eq!(summary.len(), 1, "{summary:?}");
    assert_eq!(summary[0].0, "Error creating: admission webhook \"looks.test.dev\" denied the request: no");
    let calls = world.counts()["reviews"];
    assert!((9..=60).contains(&calls), "{calls} webhook calls in a minute");
    world.webhook = |change| Some(Ok(change));
    pass(&mut world, 60);
    assert_eq!(pods(&world, 0).len(), 3, "pods are created once the webhook allows them");
}

#[test]
fn unresponsive_webhook_times_out() {
    let mut world = world(1);
    world.webhook = |_| None;
    create_reviewed_pods(&mut world);
    pass(&mut world, 50);
    assert_eq!(world.counts()["reviews"], 3, "pending reviews should not be repeated");
    world.webhook = |change| Some(Ok(change));
    pass(&mut world, 30);
    assert_eq!(pods(&world, 0).len(), 3);
    assert!(refusals(&world, 0)[0].0.contains("context deadline exceeded"));
}

#[test]
fn review_result_for_former_leader_is_ignored() {
    let mut world = world(3);
    create_reviewed_pods(&mut world);
    pass(&mut world, 1);
    let leader = |world: &World| world.hosts.iter().position(|h| h.node.as_ref().is_some_and(|n| n.leads().is_some()));
    let before = leader(&world).expect("a leader exists");
    assert!(
        world.hosts[before].node.as_ref().is_some_and(Node::can_transfer_leadership) && pods(&world, before).is_empty()
    );
    world.deliver(before, skein_node::Input::Leave).expect("invariants hold");
    pass(&mut world, 30);
    assert_ne!(leader(&world), Some(before));
    assert_eq!(pods(&world, before).len(), 3, "only the next leader's pods should exist");
    assert_eq!(world.counts()["reviews"], 6);
}
