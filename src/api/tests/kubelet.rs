//! Tests of the kubelet's endpoints.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use skein_auth::trust::User;
use skein_base::time::Wall;
use skein_io::stats::{CgroupStats, ContainerStats, Detail, InterfaceStats, NodeStats, Page, PodStats};
use skein_io::{LogOptions, LogStream, Logs, Meters, Session, SessionChannel, Sessions};

use crate::{Api, Relay};

use super::{Cluster, PODS, admin, pod};

/// A node with one pod, and the only peer that it can reach.
struct Machine {
    pod: &'static str,
    peer: Option<Arc<Api>>,
}

impl Logs for Machine {
    fn open(&self, _: &str, _: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
        ready(Err("meters only".into())).boxed()
    }
}

impl Sessions for Machine {
    fn start_session(&self, _: &str, _: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
        ready(Err("meters only".into())).boxed()
    }
}

impl Meters for Machine {
    fn stats(&self, detail: Detail) -> BoxFuture<'static, Result<NodeStats, String>> {
        let stats = CgroupStats { cpu: 1_500_000_000, working_set: 70, memory_limit: Some(100), ..Default::default() };
        let container = |name: &str, image: &str| ContainerStats {
            name: name.into(),
            id: format!("id{name}"),
            image: image.into(),
            cgroup: format!("/docker/id{name}"),
            stats: stats.clone(),
            ..ContainerStats::default()
        };
        let eth0 = (detail == Detail::Full).then(|| InterfaceStats { name: "eth0".into(), ..Default::default() });
        let pod = PodStats {
            namespace: "default".into(),
            name: self.pod.into(),
            uid: "u".into(),
            started: Wall(0),
            total: stats.clone(),
            sandbox: Some(container("", "pause")),
            containers: vec![container("main", "a\"b")],
            interfaces: eth0.into_iter().collect(),
        };
        ready(Ok(NodeStats { machine: stats.clone(), pods: vec![pod], ..NodeStats::default() })).boxed()
    }

    fn scrape(&self, node: &str, page: Page) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        match (self.peer.clone(), node) {
            (Some(peer), "n2") => async move { Ok(peer.answer_scrape(page).await) }.boxed(),
            (_, "garbled") => ready(Ok(b"<html>".to_vec())).boxed(),
            _ => ready(Err(format!("node {node} does not answer"))).boxed(),
        }
    }
}

/// Returns a cluster served by n1, where `web` runs. `far` runs on n2.
async fn cluster() -> Cluster {
    let mut cluster = Cluster::new().await;
    let api =
        |name, machine| Api::new(cluster.handle.clone(), Arc::new(machine), cluster.shutdown.clone()).with_node(name);
    let peer = Some(Arc::new(api("n2", Machine { pod: "far", peer: None })));
    cluster.api = Arc::new(api("n1", Machine { pod: "web", peer }));
    for name in ["n1", "n2", "down", "garbled"] {
        let status = json!({"daemonEndpoints": {"kubeletEndpoint": {"Port": 6443}}});
        let node = json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": name}, "status": status});
        assert_eq!(cluster.post("/api/v1/nodes", &node).await.0, 201);
    }
    cluster
}

async fn get(cluster: &Cluster, user: Option<&User>, worker: Option<&str>, path: &str) -> (u16, String) {
    let mut request = Request::get(path).body(Body::empty()).unwrap();
    if let Some(worker) = worker {
        request.extensions_mut().insert(Relay { worker: worker.into(), address: None });
    }
    let response = cluster.api.handle_as(request, user).await;
    let code = response.status().as_u16();
    (code, String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap())
}

async fn text(cluster: &Cluster, path: &str) -> String {
    let (code, text) = get(cluster, Some(&admin()), None, path).await;
    assert_eq!(code, 200, "{path}: {text}");
    text
}

#[tokio::test]
async fn series_have_upstreams_names_and_labels() {
    let cluster = cluster().await;
    let page = text(&cluster, "/metrics/cadvisor").await + &text(&cluster, "/metrics/resource").await;
    for series in [
        r#"container_cpu_usage_seconds_total{container="",cpu="total",id="/",image="",name="",namespace="",pod=""} 1.5"#,
        r#"working_set_bytes{container="",id="/kubepods/podu",image="",name="",namespace="default",pod="web"} 70"#,
        r#"working_set_bytes{container="main",id="/docker/idmain",image="a\"b",name="idmain",namespace="default",pod="web"} 70"#,
        r#"receive_bytes_total{container="",id="/docker/id",image="pause",interface="eth0",name="id",namespace="default",pod="web"} 0"#,
        r#"container_cpu_usage_seconds_total{container="main",namespace="default",pod="web"} 1.5"#,
        r#"pod_memory_working_set_bytes{namespace="default",pod="web"} 70"#,
        "\nnode_cpu_usage_seconds_total 1.5",
    ] {
        assert!(page.contains(series), "{series}\n{page}");
    }
}

#[tokio::test]
async fn the_summary_can_be_cut_to_cpu_and_memory() {
    let cluster = cluster().await;
    let full: Value = serde_json::from_str(&text(&cluster, "/stats/summary").await).unwrap();
    let memory = json!({"time": "1970-01-01T00:00:00Z", "availableBytes": 30, "usageBytes": 0, "workingSetBytes": 70});
    assert_eq!((&full["node"]["nodeName"], &full["pods"][0]["containers"][0]["memory"]), (&json!("n1"), &memory));
    assert_eq!(full["pods"][0]["network"]["name"], "eth0");
    let short = text(&cluster, "/api/v1/nodes/n2/proxy/stats/summary?only_cpu_and_memory=true").await;
    assert!(short.contains("usageCoreNanoSeconds") && !short.contains("network"), "{short}");
}

#[tokio::test]
async fn the_addressed_node_answers() {
    let cluster = cluster().await;
    for name in ["n2", "n2:10250", "https:n2:10250", "https:n2:"] {
        let page = text(&cluster, &format!("/api/v1/nodes/{name}/proxy/metrics/cadvisor")).await;
        assert!(page.contains("pod=\"far\"") && !page.contains("pod=\"web\""), "{name}");
    }
    for (worker, node) in [(None, "n1"), (Some("n1"), "n1"), (Some("n2"), "n2")] {
        let page = get(&cluster, Some(&admin()), worker, "/metrics").await.1;
        assert!(page.contains(&format!("kubelet_node_name{{node=\"{node}\"}} 1")), "{worker:?}");
    }
    let mut far = pod("far");
    far["spec"]["nodeName"] = "n2".into();
    assert_eq!(cluster.post(PODS, &far).await.0, 201);
    assert_eq!(cluster.get("/api/v1/nodes/n2/proxy/pods").await.1["items"][0]["metadata"]["name"], "far");
    assert_eq!(cluster.get("/api/v1/nodes/n1/proxy/pods").await.1["items"], json!([]));
    assert_eq!(text(&cluster, "/api/v1/nodes/n2/proxy/healthz").await, "ok");
    for (path, code) in
        [("down/proxy/healthz", 503), ("garbled/proxy/metrics", 503), ("no/proxy/metrics", 404), ("n1/proxy/x", 404)]
    {
        assert_eq!(cluster.get(&format!("/api/v1/nodes/{path}")).await.0, code, "{path}");
    }
}

#[tokio::test]
async fn each_path_needs_upstreams_right() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let cluster = cluster().await;
    let paths =
        ["/metrics", "/metrics/cadvisor", "/metrics/probes", "/stats/summary", "/api/v1/nodes/n1/proxy/metrics"];
    let on_n1 =
        |resource| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource], "resourceNames": ["n1"]});
    for (name, rule, expected) in [
        ("metrics", on_n1("nodes/metrics"), [200, 200, 200, 403, 403]),
        ("stats", on_n1("nodes/stats"), [403, 403, 403, 200, 403]),
        ("proxy", on_n1("nodes/proxy"), [403, 403, 403, 403, 200]),
        ("path", json!({"verbs": ["get"], "nonResourceURLs": ["*"]}), [200, 403, 403, 403, 403]),
    ] {
        let (version, metadata) = ("rbac.authorization.k8s.io/v1", json!({"name": name}));
        let role = json!({"kind": "ClusterRole", "apiVersion": version, "metadata": metadata, "rules": [rule]});
        let binding = json!({
            "kind": "ClusterRoleBinding", "apiVersion": version, "metadata": metadata,
            "roleRef": {"kind": "ClusterRole", "name": name, "apiGroup": "rbac.authorization.k8s.io"},
            "subjects": [{"kind": "User", "name": name}],
        });
        assert_eq!(cluster.post(&format!("{RBAC}/clusterroles"), &role).await.0, 201);
        assert_eq!(cluster.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.0, 201);
        let user = User { name: name.into(), ..User::default() };
        for (path, code) in paths.into_iter().zip(expected) {
            assert_eq!(get(&cluster, Some(&user), None, path).await.0, code, "{name} {path}");
        }
        assert_eq!(get(&cluster, Some(&user), Some("n2"), "/metrics/cadvisor").await.0, 403, "{name} on another node");
    }
    for path in paths {
        assert!([401, 403].contains(&get(&cluster, None, None, path).await.0), "{path}");
    }
}
