//! Tests of API priority and fairness.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::stream::FuturesUnordered;

use super::aggregation::{start, until};
use super::*;

const ROOT: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

async fn cluster() -> Cluster {
    let cluster = start().await;
    cluster.role("maps", &json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]}])).await;
    for name in ["flood", "jane"] {
        cluster.bind(name, "maps").await;
    }
    cluster
}

fn user(name: &str) -> User {
    User { name: name.into(), ..User::default() }
}

/// Returns a create whose body never arrives. `started` counts it once the API reads that body.
fn stalled(started: Arc<AtomicUsize>) -> Request<Body> {
    let mut started = Some(started);
    let body = Body::from_stream(futures_util::stream::poll_fn(move |_| {
        started.take().map(|started| started.fetch_add(1, Ordering::Relaxed));
        Poll::<Option<std::io::Result<Bytes>>>::Pending
    }));
    Request::post(MAPS).header("content-type", "application/json").body(body).unwrap()
}

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

#[tokio::test]
async fn flood_is_throttled_and_another_user_is_served_first() {
    let (cluster, flooder, started) = (cluster().await, user("flood"), Arc::<AtomicUsize>::default());
    let send = |_| {
        let (api, flooder, request) = (Arc::clone(&cluster.api), flooder.clone(), stalled(Arc::clone(&started)));
        tokio::spawn(async move { api.handle_as(request, Some(&flooder)).await })
    };
    let mut flood: FuturesUnordered<_> = (0..600).map(send).collect();
    let refused = flood.next().await.unwrap().unwrap();
    assert_eq!((refused.status().as_u16(), refused.headers()["retry-after"].as_bytes()), (429, &b"1"[..]));

    let before = started.load(Ordering::Relaxed);
    assert_eq!(cluster.api.handle_as(get(&format!("{MAPS}?watch=true")), Some(&flooder)).await.status(), 200);
    let response = cluster.api.handle_as(get(MAPS), Some(&user("jane"))).await;
    assert_eq!(response.status(), 200);
    let ahead = started.load(Ordering::Relaxed) - before;
    assert!(ahead <= 2 * 49, "{ahead} of the flood's 300 waiting requests ran first");
    for (header, plural) in [("flowschema", "flowschemas"), ("prioritylevel", "prioritylevelconfigurations")] {
        let (_, object) = cluster.get(&format!("{ROOT}/{plural}/global-default")).await;
        assert_eq!(
            response.headers()[format!("x-kubernetes-pf-{header}-uid")],
            object["metadata"]["uid"].as_str().unwrap()
        );
    }
}

#[tokio::test]
async fn stored_schema_applies_once_its_level_exists() {
    let (cluster, jane) = (cluster().await, user("jane"));
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "jane"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}]});
    let schema = json!({"metadata": {"name": "jane"}, "spec": {"priorityLevelConfiguration": {"name": "tiny"}, "rules": [rule]}});
    assert_eq!(cluster.post(&format!("{ROOT}/flowschemas"), &schema).await.0, 201);
    let path = format!("{ROOT}/flowschemas/jane");
    until(&cluster, &path, |schema| schema["status"]["conditions"][0]["reason"] == "NotFound").await;
    let second_of_two = async || {
        tokio::select! {
            biased;
            _ = cluster.api.handle_as(stalled(Arc::default()), Some(&jane)) => unreachable!("its body never arrives"),
            second = cluster.api.handle_as(get(MAPS), Some(&jane)) => second.status(),
        }
    };
    assert_eq!(second_of_two().await, 200);
    let limited = json!({"nominalConcurrencyShares": 0, "limitResponse": {"type": "Reject"}});
    let level = json!({"metadata": {"name": "tiny"}, "spec": {"type": "Limited", "limited": limited}});
    assert_eq!(cluster.post(&format!("{ROOT}/prioritylevelconfigurations"), &level).await.0, 201);
    until(&cluster, &path, |schema| schema["status"]["conditions"][0]["reason"] == "Found").await;
    assert_eq!(second_of_two().await, 429);
    assert_eq!(cluster.api.handle_as(get(MAPS), Some(&jane)).await.status(), 200, "a cancelled request frees its seat");
}
