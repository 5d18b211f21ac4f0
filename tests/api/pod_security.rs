//! Pod Security Standards: a namespace rejects violating pods from both clients and controllers.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use skein_object::pod_security::Level;

use crate::cluster::{Cluster, deployment};

const NAMESPACES: &str = "/api/v1/namespaces";

fn path(group: &str, plural: &str) -> String {
    format!("{group}/namespaces/shop/{plural}")
}

/// Creates the namespace `shop` with `pod-security.kubernetes.io/...` labels.
async fn shop(cluster: &Cluster, labels: &[(&str, &str)]) {
    let labels = labels.iter().map(|(name, value)| (format!("pod-security.kubernetes.io/{name}"), json!(value)));
    let labels: serde_json::Map<_, _> = labels.collect();
    cluster.create(NAMESPACES, &json!({"metadata": {"name": "shop", "labels": labels}})).await;
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}})
}

fn on_host(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["hostPID"] = true.into();
    pod
}

/// Sends a POST request, and returns the status code and the warnings.
async fn post_with_warnings(cluster: &Cluster, path: &str, object: &Value) -> (u16, Vec<String>) {
    let request = Request::post(path).header("content-type", "application/json").body(Body::from(object.to_string()));
    let response = cluster.request(request.expect("a request")).await;
    let warnings = response.headers().get_all("warning").iter();
    let warnings = warnings.map(|text| text.to_str().expect("a text").replace('\\', "")).collect();
    (response.status().as_u16(), warnings)
}

#[tokio::test]
async fn pod_violating_the_enforced_level_is_rejected() {
    let cluster = Cluster::new().await;
    shop(&cluster, &[("enforce", "restricted"), ("enforce-version", "v1.30")]).await;
    let pods = path("/api/v1", "pods");
    let (code, status) = cluster.post(&pods, &pod("web")).await;
    let message = "pods \"web\" is forbidden: violates PodSecurity \"restricted:v1.30\": \
        allowPrivilegeEscalation != false (container \"app\" must set securityContext.allowPrivilegeEscalation=false), \
        unrestricted capabilities (container \"app\" must set securityContext.capabilities.drop=[\"ALL\"]), \
        runAsNonRoot != true (pod or container \"app\" must set securityContext.runAsNonRoot=true), \
        seccompProfile (pod or container \"app\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \
        \"Localhost\")";
    assert_eq!((code, &status["reason"], &status["message"]), (403, &json!("Forbidden"), &json!(message)));

    let mut compliant = pod("web");
    compliant["spec"]["securityContext"] =
        json!({"runAsNonRoot": true, "runAsUser": 7, "seccompProfile": {"type": "RuntimeDefault"}});
    compliant["spec"]["containers"][0]["securityContext"] =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    cluster.create(&pods, &compliant).await;
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(cluster.patch("merge", &format!("{pods}/web"), &label).await.0, 200);
    let shell = json!({"spec": {"ephemeralContainers": [{"name": "sh", "image": "app:1"}]}});
    let (code, status) = cluster.patch("strategic-merge", &format!("{pods}/web/ephemeralcontainers"), &shell).await;
    let message = status["message"].as_str().unwrap_or_default();
    assert!(code == 403 && message.contains("container \"sh\" must set"), "{status}");
    let other = "/api/v1/namespaces/default/pods";
    assert_eq!(
        post_with_warnings(&cluster, other, &on_host("free")).await,
        (201, vec![]),
        "without labels every pod is admitted"
    );
}

#[tokio::test]
async fn warn_level_admits_with_a_warning() {
    let cluster = Cluster::new().await;
    shop(&cluster, &[("warn", "baseline")]).await;
    let warning = "299 - \"would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)\"";
    assert_eq!(
        post_with_warnings(&cluster, &path("/api/v1", "pods"), &on_host("a")).await,
        (201, vec![warning.to_owned()])
    );
    assert_eq!(post_with_warnings(&cluster, &path("/api/v1", "pods"), &pod("b")).await, (201, vec![]));
}

#[tokio::test]
async fn controller_pods_are_rejected_but_their_templates_are_admitted() {
    let cluster = Cluster::new().await;
    shop(&cluster, &[("enforce", "baseline")]).await;
    let mut web = deployment("web", 1);
    web["spec"]["template"]["spec"]["hostPID"] = true.into();
    let warning = "299 - \"would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)\"";
    let deployments = path("/apis/apps/v1", "deployments");
    assert_eq!(post_with_warnings(&cluster, &deployments, &web).await, (201, vec![warning.to_owned()]));
    let events = path("/api/v1", "events?fieldSelector=reason=FailedCreate");
    let reported = cluster.until(&events, |events| events["items"][0]["message"].is_string()).await;
    let message = reported["items"][0]["message"].as_str().unwrap_or_default();
    let end = "is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    assert!(message.starts_with("Error creating: pods \"web-") && message.ends_with(end), "{message}");
    assert_eq!(cluster.get(&path("/api/v1", "pods")).await.1["items"], json!([]));

    let fixed = json!({"spec": {"template": {"spec": {"hostPID": null}}}});
    assert_eq!(cluster.patch("merge", &format!("{deployments}/web"), &fixed).await.0, 200);
    cluster.until(&format!("{deployments}/web"), |web| web["status"]["readyReplicas"] == 1).await;
}

#[tokio::test]
async fn labels_are_validated_and_existing_pods_cause_warnings() {
    let cluster = Cluster::new().await;
    shop(&cluster, &[]).await;
    cluster.create(&path("/api/v1", "pods"), &on_host("a")).await;
    cluster.create(&path("/api/v1", "pods"), &on_host("b")).await;
    let label =
        |value: &str| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": value}}}).to_string();
    let set = async |value: &str| {
        let request = Request::patch("/api/v1/namespaces/shop").header("content-type", "application/merge-patch+json");
        cluster.request(request.body(Body::from(label(value))).expect("a request")).await
    };
    assert_eq!(set("strict").await.status(), 422);
    let (code, status) = cluster
        .post(NAMESPACES, &json!({"metadata": {"name": "new", "labels": {"pod-security.kubernetes.io/warn": "x"}}}))
        .await;
    let message = "Namespace \"new\" is invalid: metadata.labels[pod-security.kubernetes.io/warn]: Invalid value: \"x\": \
        must be one of privileged, baseline, restricted";
    assert_eq!((code, &status["message"]), (422, &json!(message)));

    let answer = set("baseline").await;
    let warnings =
        answer.headers().get_all("warning").iter().map(|text| text.to_str().expect("a text").replace('\\', ""));
    let reported = [
        "299 - \"existing pods in namespace \"shop\" violate the new PodSecurity enforce level \"baseline:latest\"\"",
        "299 - \"a (and 1 other pod): host namespaces\"",
    ];
    assert_eq!((answer.status().as_u16(), Vec::from_iter(warnings)), (200, reported.map(str::to_owned).to_vec()));
}

#[tokio::test]
async fn cluster_default_applies_at_once_except_to_system_pods() {
    let cluster = Cluster::new().await;
    let set = |level: &str| json!({"metadata": {"labels": {"skein.dev/default-pod-security": level}}});
    assert_eq!(cluster.patch("merge", "/api/v1/namespaces/kube-system", &set("none")).await.0, 422);
    assert_eq!(cluster.patch("merge", "/api/v1/namespaces/kube-system", &set("baseline")).await.0, 200);
    shop(&cluster, &[("enforce", "privileged")]).await;
    for (namespace, code) in [("default", 403), ("kube-system", 201), ("shop", 201), ("nowhere", 404)] {
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        assert_eq!(cluster.post(&pods, &on_host("a")).await.0, code, "{namespace}");
    }
}

#[tokio::test]
async fn an_agent_raises_the_default_and_never_lowers_it() {
    const SYSTEM: &str = "/api/v1/namespaces/kube-system";
    let mut cluster = Cluster::new().await;
    for (started_with, expected) in
        [(Level::Baseline, "baseline"), (Level::Restricted, "restricted"), (Level::Baseline, "restricted")]
    {
        cluster.machine().pod_security = Some(started_with);
        cluster.crash(0).await;
        let is = |system: &Value| system["metadata"]["labels"]["skein.dev/default-pod-security"] == expected;
        cluster.until(SYSTEM, is).await;
        // In virtual time this is long enough for a wrong write to happen.
        cluster.sleep(Duration::from_secs(25)).await;
        assert!(is(&cluster.get(SYSTEM).await.1), "{started_with}");
    }
    let none = json!({"metadata": {"labels": {"skein.dev/default-pod-security": null}}});
    assert_eq!(cluster.patch("merge", SYSTEM, &none).await.0, 200);
    cluster.sleep(Duration::from_secs(25)).await;
    assert_eq!(
        cluster.post("/api/v1/namespaces/default/pods", &on_host("a")).await.0,
        201,
        "a user who lowers the default is not overruled"
    );
}
