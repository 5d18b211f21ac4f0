//! StatefulSets, from the API request to the containers on the host: names, revision history, scaling and unprovisioned
//! claims.

use serde_json::{Value, json};

use skein_kubelet::fake::Image;

use crate::cluster::{Cluster, pod_spec};

const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const DB: &str = "/apis/apps/v1/namespaces/default/statefulsets/db";
const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn stateful_set(replicas: u32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"replicas": replicas, "serviceName": "peers", "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod_spec()}}})
}

fn items(list: &Value) -> &Vec<Value> {
    list["items"].as_array().expect("a list")
}

fn is_ready(set: &Value, replicas: i64) -> bool {
    let status = &set["status"];
    status["observedGeneration"] == set["metadata"]["generation"]
        && ["replicas", "readyReplicas", "updatedReplicas"].iter().all(|count| status[count] == replicas)
}

#[tokio::test]
async fn pods_have_stable_names_published_by_a_headless_service() {
    let cluster = Cluster::new().await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "peers"},
        "spec": {"clusterIP": "None", "selector": {"app": "db"}, "ports": [{"port": 5432}]}});
    cluster.create("/api/v1/namespaces/default/services", &service).await;
    cluster.create(SETS, &stateful_set(2)).await;
    cluster.until(DB, |set| is_ready(set, 2)).await;
    let hosts = |list: &Value| {
        let endpoints = list["items"][0]["endpoints"].as_array().into_iter().flatten();
        let mut hosts: Vec<Value> = endpoints.map(|endpoint| endpoint["hostname"].clone()).collect();
        hosts.sort_by_key(Value::to_string);
        hosts
    };
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let slices = format!("{slices}?labelSelector=kubernetes.io%2Fservice-name%3Dpeers");
    cluster.until(&slices, |list| hosts(list) == ["db-0", "db-1"]).await;

    let old = cluster.get(&format!("{PODS}/db-0")).await.1["metadata"]["uid"].clone();
    assert_eq!(cluster.delete(&format!("{PODS}/db-0")).await.0, 200);
    cluster.until(&format!("{PODS}/db-0"), |pod| pod["kind"] == "Pod" && pod["metadata"]["uid"] != old).await;
    cluster.until(DB, |set| is_ready(set, 2)).await;
}

#[tokio::test]
async fn stateful_set_scales_and_is_deleted_with_its_dependents() {
    let cluster = Cluster::new().await;
    cluster.create(SETS, &stateful_set(1)).await;
    for replicas in [3, 0, 1] {
        let scale = json!({"spec": {"replicas": replicas}});
        let (code, answer) = cluster.patch("merge", &format!("{DB}/scale"), &scale).await;
        assert_eq!((code, &answer["status"]["selector"]), (200, &json!("app=db")));
        let count = usize::try_from(replicas).unwrap();
        cluster.until(PODS, |list| items(list).len() == count).await;
        cluster.until(DB, |set| set["status"]["readyReplicas"].as_i64().unwrap_or(0) == replicas).await;
    }
    assert_eq!(cluster.delete(DB).await.0, 200);
    cluster.until(PODS, |list| items(list).is_empty()).await;
    cluster.until(REVISIONS, |list| items(list).is_empty()).await;
}

/// `kubectl rollout undo` sends the data of a revision verbatim.
#[tokio::test]
async fn a_revision_undoes_a_rollout() {
    let cluster = Cluster::new().await;
    cluster.machine().docker.set_image("app:2", Image::default());
    let created = cluster.create(SETS, &stateful_set(2)).await;
    cluster.until(DB, |set| is_ready(set, 2)).await;
    let first = items(&cluster.get(REVISIONS).await.1)[0].clone();
    let image = json!({"spec": {"template": {"spec": {"containers": [{"name": "main", "image": "app:2"}]}}}});
    assert_eq!(cluster.patch("strategic-merge", DB, &image).await.0, 200);
    let is_done = |set: &Value| is_ready(set, 2) && set["status"]["currentRevision"] == set["status"]["updateRevision"];
    cluster.until(DB, |set| is_done(set) && set["status"]["updateRevision"] != first["metadata"]["name"]).await;

    let (code, back) = cluster.patch("strategic-merge", DB, &first["data"]).await;
    assert_eq!((code, &back["spec"]["template"]), (200, &created["spec"]["template"]));
    cluster.until(DB, |set| is_done(set) && set["status"]["updateRevision"] == first["metadata"]["name"]).await;
    let list = cluster.get(REVISIONS).await.1;
    let mut numbers: Vec<i64> = items(&list).iter().map(|revision| revision["revision"].as_i64().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [2, 3]);
}

#[tokio::test]
async fn pod_reports_insufficient_storage_for_its_claim() {
    let cluster = Cluster::new().await;
    let mut set = stateful_set(1);
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
    cluster.create(SETS, &set).await;
    let is_reported =
        |pod: &Value| pod["status"]["conditions"].to_string().contains("did not have enough free storage");
    let pod = cluster.until(&format!("{PODS}/db-0"), is_reported).await;
    let path = "/api/v1/namespaces/default/persistentvolumeclaims/data-db-0";
    assert_eq!(cluster.get(path).await.1["spec"]["storageClassName"], "local");
    for (name, value) in [("copies", "two"), ("when-lost", "promote"), ("copy-every", "0s"), ("copies-on", "a b")] {
        let name = format!("skein.dev/{name}");
        let (code, answer) = cluster.patch("merge", path, &json!({"metadata": {"annotations": {&name: value}}})).await;
        let words = format!("metadata.annotations[{name}]: Invalid value: {value:?}: must be");
        assert!(code == 422 && answer["message"].as_str().unwrap().contains(&words), "{answer}");
    }
    assert_eq!(pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-db-0");
}
