//! Durability across power failures: every acknowledged write survives unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::cluster::{Cluster, admin, deployment, version};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

#[tokio::test]
async fn acknowledged_writes_survive_an_immediate_crash() {
    let mut cluster = Cluster::new().await;
    let mut acknowledged: BTreeMap<String, Value> = BTreeMap::new();
    let mut newest = 0;
    for round in 0..5 {
        let maps: Vec<_> = (0..10).map(|i| config_map(&format!("m{round}-{i}"))).collect();
        for (code, created) in join_all(maps.iter().map(|map| cluster.post(MAPS, map))).await {
            assert_eq!(code, 201, "{created}");
            acknowledged.insert(created["metadata"]["name"].as_str().unwrap().to_owned(), created);
        }
        let (first, second) = (format!("{MAPS}/m{round}-0"), format!("m{round}-1"));
        let (_, patched) = cluster.patch("merge", &first, &json!({"data": {"k": "w"}})).await;
        acknowledged.insert(format!("m{round}-0"), patched);
        assert_eq!(cluster.delete(&format!("{MAPS}/{second}")).await.0, 200);
        acknowledged.remove(&second);

        cluster.crash(round * 7).await;
        let (_, list) = cluster.get(MAPS).await;
        assert!(version(&list) > newest, "versions keep increasing");
        newest = version(&list);
        let found: BTreeMap<String, Value> = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|o| (o["metadata"]["name"].as_str().unwrap().to_owned(), o.clone()))
            .collect();
        assert_eq!(found.keys().collect::<Vec<_>>(), acknowledged.keys().collect::<Vec<_>>());
        for (name, object) in &acknowledged {
            assert_eq!(found[name]["data"], object["data"]);
            assert_eq!(found[name]["metadata"]["uid"], object["metadata"]["uid"]);
            assert_eq!(found[name]["metadata"]["creationTimestamp"], object["metadata"]["creationTimestamp"]);
        }
    }
}

#[tokio::test]
async fn a_request_that_dies_with_the_agent_is_not_acknowledged() {
    let mut cluster = Cluster::new().await;
    // The request is submitted, but the event loop has not handled it yet.
    let request = Request::post(MAPS).header("content-type", "application/json");
    let request = request.body(Body::from(config_map("lost").to_string())).unwrap();
    let (api, admin) = (Arc::clone(&cluster.api), admin());
    let post = async move { api.handle_as(request, Some(&admin)).await.status().as_u16() };
    let (code, ()) = tokio::join!(post, cluster.crash(0));
    assert_eq!(code, 503);
    assert_eq!(cluster.get(&format!("{MAPS}/lost")).await.0, 404);
}

#[tokio::test]
async fn pods_keep_running_through_an_agent_crash() {
    let mut cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 3)).await;
    let web = format!("{DEPLOYMENTS}/web");
    cluster.until(&web, |d| d["status"]["readyReplicas"] == 3).await;
    let starts = cluster.machine().docker.starts().len();
    let pod_states = |list: &Value| -> Vec<[Value; 4]> {
        let of = |p: &Value| {
            let container = &p["status"]["containerStatuses"][0];
            [&p["metadata"]["uid"], &p["status"]["podIP"], &container["containerID"], &container["restartCount"]]
                .map(Value::clone)
        };
        list["items"].as_array().unwrap().iter().map(of).collect()
    };
    let before = pod_states(&cluster.get(PODS).await.1);
    cluster.crash(0).await;
    cluster.until(&web, |d| d["status"]["readyReplicas"] == 3).await;
    cluster.until(PODS, |list| pod_states(list) == before).await;
    // Still unchanged ten virtual seconds later.
    cluster.sleep(std::time::Duration::from_secs(10)).await;
    assert_eq!(pod_states(&cluster.get(PODS).await.1), before);
    assert_eq!(cluster.machine().docker.starts().len(), starts);
}
