//! Priority classes, runtime classes and preemption.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{Cluster, deployment};

const CLASSES: &str = "/apis/scheduling.k8s.io/v1/priorityclasses";
const RUNTIMES: &str = "/apis/node.k8s.io/v1/runtimeclasses";
const PODS: &str = "/api/v1/namespaces/default/pods";
const EVENTS: &str = "/api/v1/namespaces/default/events";

fn class(name: &str, value: i64) -> Value {
    json!({"metadata": {"name": name}, "value": value})
}

/// Returns a pod of a priority class with a CPU request. The node has four CPUs.
fn pod(name: &str, class: &str, cpu: &str) -> Value {
    let resources = json!({"requests": {"cpu": cpu}});
    json!({"metadata": {"name": name}, "spec": {"priorityClassName": class, "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "app", "image": "app:1", "resources": resources}]}})
}

async fn post_for_error(cluster: &Cluster, path: &str, object: &Value) -> (u16, String) {
    let (code, status) = cluster.post(path, object).await;
    (code, status["message"].as_str().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn pods_get_values_from_their_classes() {
    let cluster = Cluster::new().await;
    let critical = format!("{CLASSES}/system-node-critical");
    cluster.until(&critical, |class| class["value"] == 2_000_001_000).await;
    let (code, status) = cluster.delete(&critical).await;
    let why = "priorityclasses.scheduling.k8s.io \"system-node-critical\" is forbidden: this is a system priority class \
        and cannot be deleted";
    assert_eq!((code, &status["message"]), (403, &json!(why)));
    let created = cluster.create(PODS, &pod("plain", "", "0")).await;
    assert_eq!((&created["spec"]["priority"], &created["spec"]["priorityClassName"]), (&json!(0), &Value::Null));

    let mut usual = class("usual", 5);
    usual["globalDefault"] = true.into();
    cluster.create(CLASSES, &usual).await;
    let mut second = class("second", 6);
    second["globalDefault"] = true.into();
    let why = "priorityclasses.scheduling.k8s.io \"second\" is forbidden: PriorityClass usual is already marked as \
        default. Only one default can exist";
    assert_eq!(post_for_error(&cluster, CLASSES, &second).await, (403, why.to_owned()));
    usual["description"] = "for all".into();
    assert_eq!(cluster.put(&format!("{CLASSES}/usual"), &usual).await.0, 200);
    let created = cluster.create(PODS, &pod("usual", "", "0")).await;
    assert_eq!((&created["spec"]["priority"], &created["spec"]["priorityClassName"]), (&json!(5), &json!("usual")));
    let why = "pods \"none\" is forbidden: no PriorityClass with name none was found";
    assert_eq!(post_for_error(&cluster, PODS, &pod("none", "none", "0")).await, (403, why.to_owned()));

    cluster
        .create(
            RUNTIMES,
            &json!({"metadata": {"name": "dear"}, "handler": "x", "overhead": {"podFixed": {"cpu": "10m"}}}),
        )
        .await;
    let mut dear = pod("dear", "", "0");
    dear["spec"]["runtimeClassName"] = "dear".into();
    assert_eq!(cluster.create(PODS, &dear).await["spec"]["overhead"], json!({"cpu": "10m"}));
    dear["spec"]["runtimeClassName"] = "none".into();
    let why = "pods \"dear\" is forbidden: pod rejected: RuntimeClass \"none\" not found";
    assert_eq!(post_for_error(&cluster, PODS, &dear).await, (403, why.to_owned()));
}

#[tokio::test]
async fn controllers_pods_get_their_class_too() {
    let cluster = Cluster::new().await;
    let mut web = deployment("web", 1);
    web["spec"]["template"]["spec"]["priorityClassName"] = "late".into();
    cluster.create("/apis/apps/v1/namespaces/default/deployments", &web).await;
    let why = "no PriorityClass with name late was found";
    cluster.until(EVENTS, |list| list.to_string().contains(why)).await;
    cluster.create(CLASSES, &class("late", 7)).await;
    cluster.until(PODS, |list| list["items"][0]["spec"]["priority"] == 7).await;
}

#[tokio::test]
async fn lower_priority_pod_is_preempted_with_an_event() {
    let cluster = Cluster::new().await;
    cluster.create(CLASSES, &class("high", 100)).await;
    for name in ["a", "b"] {
        cluster.create(PODS, &pod(name, "", "1500m")).await;
        cluster.until(&format!("{PODS}/{name}"), |pod| pod["status"]["phase"] == "Running").await;
    }
    cluster.create(PODS, &pod("urgent", "high", "2")).await;
    let urgent = cluster.until(&format!("{PODS}/urgent"), |pod| pod["status"]["phase"] == "Running").await;
    assert_eq!(urgent["status"]["nominatedNodeName"], Value::Null, "the pod is bound");
    let left = cluster.get(PODS).await.1;
    assert_eq!(left["items"].as_array().map(Vec::len), Some(2), "one victim was enough");
    let events = cluster.until(EVENTS, |list| list.to_string().contains("\"Preempted\"")).await;
    let uid = urgent["metadata"]["uid"].as_str().unwrap_or_default();
    assert!(events.to_string().contains(&format!("Preempted by pod {uid} on node n1")), "{events}");

    cluster.create(PODS, &pod("more", "", "2")).await;
    let why = "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 No preemption victims \
        found for incoming pod.";
    cluster.until(&format!("{PODS}/more"), |pod| pod["status"]["conditions"][0]["message"] == why).await;
}

#[tokio::test]
async fn kubelet_rejects_an_oversized_pod_and_recreation_backs_off() {
    let cluster = Cluster::new().await;
    let mut web = deployment("web", 1);
    web["spec"]["template"]["spec"]["nodeName"] = "n1".into();
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "5"}});
    cluster.create("/apis/apps/v1/namespaces/default/deployments", &web).await;
    let failed = |list: &Value| {
        list["items"].as_array().map_or(0, |pods| pods.iter().filter(|p| p["status"]["reason"] == "OutOfcpu").count())
    };
    let list = cluster.until(PODS, |list| failed(list) == 2).await;
    let status = &list["items"][0]["status"];
    assert_eq!((&status["phase"], &status["containerStatuses"]), (&json!("Failed"), &Value::Null));
    let why = "Pod was rejected: Node didn't have enough resource: cpu, requested: 5000, used: 0, capacity: 4000";
    assert_eq!(status["message"], why);
    // Fifty seconds of virtual time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let created = failed(&cluster.get(PODS).await.1);
    assert!(created <= 4, "{created}");
}
