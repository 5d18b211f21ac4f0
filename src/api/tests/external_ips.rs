//! Tests that only admins can add external IPs to a Service.

use serde_json::json;

use super::*;

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, addresses: &[&str]) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}], "externalIPs": addresses}})
}

/// Creates a cluster in which `jane` may write Services, as the role `edit` allows.
async fn with_editor() -> Cluster {
    let cluster = Cluster::new().await;
    cluster.role("own", &json!([{"apiGroups": [""], "resources": ["services"], "verbs": ["*"]}])).await;
    cluster.bind("jane", "own").await;
    cluster
}

async fn as_jane(cluster: &Cluster, method: &str, path: &str, media: &str, body: &Value) -> (u16, Value) {
    let request = Request::builder().method(method).uri(format!("{SERVICES}{path}"));
    let request = request.header("content-type", format!("application/{media}")).body(Body::from(body.to_string()));
    cluster.send_as(Some(&User { name: "jane".into(), ..User::default() }), request.unwrap()).await
}

#[tokio::test]
async fn an_editor_keeps_and_removes_external_ips_but_adds_none() {
    let cluster = with_editor().await;
    let new = service("new", &["192.0.2.7"]);
    let (code, refusal) = as_jane(&cluster, "POST", "", "json", &new).await;
    let message = "services \"new\" is forbidden: Use of external IPs is denied by admission control";
    assert_eq!((code, &refusal["message"]), (403, &json!(message)));
    assert_eq!(as_jane(&cluster, "PATCH", "/new?fieldManager=m", "apply-patch+yaml", &new).await.0, 403);

    assert_eq!(cluster.post(SERVICES, &service("old", &["192.0.2.7", "192.0.2.8"])).await.0, 201);
    for (patch, expected) in [
        (json!({"metadata": {"labels": {"a": "b"}}}), 200),
        (json!({"spec": {"externalIPs": ["192.0.2.8"]}}), 200),
        (json!({"spec": {"externalIPs": ["192.0.2.8", "192.0.2.7"]}}), 403),
    ] {
        assert_eq!(as_jane(&cluster, "PATCH", "/old", "merge-patch+json", &patch).await.0, expected, "{patch}");
    }

    let resources = ["services", "services/externalips"];
    cluster.role("own", &json!([{"apiGroups": [""], "resources": resources, "verbs": ["create"]}])).await;
    assert_eq!(as_jane(&cluster, "POST", "", "json", &new).await.0, 201);
}

#[tokio::test]
async fn an_editor_cannot_put_an_address_into_the_status() {
    let cluster = with_editor().await;
    let (status, mut new) = (json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}), service("new", &[]));
    new["status"] = status.clone();
    let patch = json!({"status": status});
    for (method, path, media, body, expected) in [
        ("POST", "", "json", &new, 201),
        ("PATCH", "/new", "merge-patch+json", &patch, 200),
        ("PATCH", "/new?fieldManager=m", "apply-patch+yaml", &new, 200),
        ("PATCH", "/new/status", "merge-patch+json", &patch, 403),
    ] {
        assert_eq!(as_jane(&cluster, method, path, media, body).await.0, expected, "{method} {path}");
        let stored = cluster.get(&format!("{SERVICES}/new")).await.1;
        assert_eq!(stored["status"]["loadBalancer"]["ingress"], Value::Null, "{method} {path}");
    }
}
