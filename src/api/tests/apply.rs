//! Tests of server-side apply and managed fields.

use axum::http::Method;
use serde_json::json;

use super::*;

const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

impl Cluster {
    async fn apply(&self, path: &str, query: &str, body: &Value) -> (u16, Value) {
        let media = [("content-type", "application/apply-patch+yaml")];
        self.json(Method::PATCH, &format!("{path}?{query}"), &media, &body.to_string()).await
    }
}

fn map(data: &Value) -> Value {
    json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}, "data": data})
}

/// Returns each manager with its operation and subresource, if any.
fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
    entries
        .map(|e| {
            format!("{} {} {}", text(&e["manager"]), text(&e["operation"]), text(&e["subresource"])).trim().to_owned()
        })
        .collect()
}

#[tokio::test]
async fn apply_creates_then_updates_and_is_idempotent() {
    let cluster = Cluster::new().await;
    let (code, created) = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "1", "y": "1"}))).await;
    assert_eq!(
        (code, &created["data"], managers(&created)),
        (201, &json!({"x": "1", "y": "1"}), vec!["me Apply".into()]),
        "{created}"
    );
    let (code, again) = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "1", "y": "1"}))).await;
    assert_eq!((code, &again), (200, &created), "the resourceVersion is unchanged too");
    let (code, less) = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "2"}))).await;
    assert_eq!((code, &less["data"], &less["metadata"]["uid"]), (200, &json!({"x": "2"}), &created["metadata"]["uid"]));
    assert_eq!(cluster.get(MAP).await.1, less);

    let yaml = [("content-type", "application/apply-patch+yaml")];
    let text = "apiVersion: v1\nkind: ConfigMap\ndata:\n  x: '3' # YAML\n";
    let (code, answer) = cluster.json(Method::PATCH, &format!("{MAP}?fieldManager=me"), &yaml, text).await;
    assert_eq!((code, &answer["data"]), (200, &json!({"x": "3"})), "{answer}");
}

#[tokio::test]
async fn a_conflict_names_manager_and_field_and_yields_to_force() {
    let cluster = Cluster::new().await;
    assert_eq!(cluster.post(&format!("{MAPS}?fieldManager=maker"), &map(&json!({"x": "1"}))).await.0, 201);
    let (code, status) = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "2"}))).await;
    assert_eq!((code, &status["reason"]), (409, &json!("Conflict")));
    assert_eq!(status["message"], "Apply failed with 1 conflict: conflict with \"maker\" using v1: .data.x");
    assert_eq!(
        status["details"]["causes"],
        json!([{"reason": "FieldManagerConflict", "message": "conflict with \"maker\" using v1", "field": ".data.x"}])
    );
    let (code, forced) = cluster.apply(MAP, "fieldManager=me&force=true", &map(&json!({"x": "2"}))).await;
    assert_eq!((code, &forced["data"]), (200, &json!({"x": "2"})));
    assert_eq!(managers(&forced), ["me Apply", "maker Update"]);
}

#[tokio::test]
async fn every_write_records_its_manager() {
    let cluster = Cluster::new().await;
    let agent = [("content-type", "application/json"), ("user-agent", "curl/8.1 (linux)")];
    let (_, created) = cluster.json(Method::POST, DEPLOYMENTS, &agent, &deployment("web").to_string()).await;
    assert_eq!(managers(&created), ["curl Update"], "the manager defaults to the user agent");
    let put = |query: &str| format!("{WEB}{query}");
    let mut body = created.clone();
    body["spec"]["template"]["spec"]["containers"][0]["image"] = "nginx:2".into();
    assert_eq!(cluster.put(&put("?fieldManager=putter"), &body).await.0, 200);
    let (code, patched) =
        cluster.patch("merge", &put("?fieldManager=patcher"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!((code, managers(&patched).len()), (200, 3), "{patched}");
    let (code, _) = cluster.patch("merge", &put("/scale?fieldManager=scaler"), &json!({"spec": {"replicas": 9}})).await;
    assert_eq!(code, 200);
    let result = cluster.get(WEB).await.1;
    assert!(managers(&result).contains(&"scaler Update scale".into()), "{:?}", managers(&result));
    let (_, status) = cluster.apply(WEB, "fieldManager=me", &deployment("web")).await;
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains("conflicts with \"scaler\" with subresource \"scale\" using apps/v1:\n- .spec.replicas"),
        "{message}"
    );
    assert!(message.contains("conflicts with \"putter\" using apps/v1:"), "{message}");
}

#[tokio::test]
async fn status_is_applied_separately_with_own_manager() {
    let cluster = Cluster::new().await;
    assert_eq!(cluster.apply(WEB, "fieldManager=me", &deployment("web")).await.0, 201);
    let mut status = deployment("web");
    status["status"] = json!({"replicas": 2});
    let (code, answer) = cluster.apply(&format!("{WEB}/status"), "fieldManager=op", &status).await;
    assert_eq!((code, &answer["status"]["replicas"]), (200, &json!(2)), "{answer}");
    assert_eq!(managers(&answer), ["me Apply", "op Apply status"]);
    let missing = WEB.replace("web", "none");
    assert_eq!(cluster.apply(&format!("{missing}/status"), "fieldManager=op", &status).await.0, 404);
}

#[tokio::test]
async fn a_dry_run_leaves_no_trace() {
    let cluster = Cluster::new().await;
    let (code, result) = cluster.apply(MAP, "fieldManager=me&dryRun=All", &map(&json!({"x": "1"}))).await;
    assert_eq!((code, managers(&result)), (201, vec!["me Apply".into()]));
    assert_eq!(cluster.get(MAP).await.0, 404);
    let created = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "1"}))).await.1;
    let (code, result) = cluster.apply(MAP, "fieldManager=me&dryRun=All", &map(&json!({}))).await;
    assert_eq!((code, result.get("data")), (200, None));
    assert_eq!(cluster.get(MAP).await.1, created);
}

#[tokio::test]
async fn invalid_or_stale_apply_is_rejected() {
    let cluster = Cluster::new().await;
    let (code, status) = cluster.apply(MAP, "", &map(&json!({}))).await;
    let message = "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch";
    assert_eq!((code, &status["message"]), (422, &json!(message)));
    let long = format!("fieldManager={}", "x".repeat(129));
    assert_eq!(cluster.apply(MAP, &long, &map(&json!({}))).await.0, 422);
    assert_eq!(cluster.patch("merge", &format!("{MAP}?force=true"), &json!({})).await.0, 422);

    let created = cluster.apply(MAP, "fieldManager=me", &map(&json!({"x": "1"}))).await.1;
    let with = |name: &str, value: &str| {
        let mut config = map(&json!({"x": "2"}));
        config["metadata"][name] = value.into();
        config
    };
    let version = created["metadata"]["resourceVersion"].as_str().unwrap();
    assert_eq!(cluster.apply(MAP, "fieldManager=me", &with("resourceVersion", "7")).await.0, 409);
    assert_eq!(cluster.apply(MAP, "fieldManager=me", &with("uid", "another")).await.0, 422);
    assert_eq!(cluster.apply(MAP, "fieldManager=me", &with("name", "b")).await.0, 400);
    assert_eq!(cluster.apply(MAP, "fieldManager=me", &with("resourceVersion", version)).await.0, 200);
    let none = MAP.replace("maps/a", "maps/none");
    assert_eq!(cluster.apply(&none, "fieldManager=me", &with("name", "none")).await.0, 201);
    let missing = MAP.replace("default", "nowhere");
    assert_eq!(cluster.apply(&missing, "fieldManager=me", &map(&json!({}))).await.0, 404, "no such namespace");
}

/// Replays kubectl's migration of an object from client-side to server-side apply.
#[tokio::test]
async fn kubectl_migrates_from_client_side_apply() {
    let cluster = Cluster::new().await;
    let mut body = map(&json!({"x": "1", "y": "1"}));
    body["metadata"]["annotations"] =
        json!({"kubectl.kubernetes.io/last-applied-configuration": map(&json!({"x": "1", "y": "1"})).to_string()});
    assert_eq!(cluster.post(&format!("{MAPS}?fieldManager=kubectl-client-side-apply"), &body).await.0, 201);
    let (code, after) = cluster.apply(MAP, "fieldManager=kubectl", &map(&json!({"x": "2"}))).await;
    assert_eq!((code, &after["data"]), (200, &json!({"x": "2", "y": "1"})), "{after}");
    // kubectl rewrites the entries so that its Update fields become Apply fields.
    let mut entries = after["metadata"]["managedFields"].clone();
    entries[1]["operation"] = "Apply".into();
    entries[1]["manager"] = "kubectl".into();
    let merged = json!([{"op": "replace", "path": "/metadata/managedFields", "value": entries},
        {"op": "replace", "path": "/metadata/resourceVersion", "value": after["metadata"]["resourceVersion"]}]);
    let (code, migrated) = cluster.patch("json", MAP, &merged).await;
    assert_eq!((code, managers(&migrated)), (200, vec!["kubectl Apply".to_owned()]), "{migrated}");
    let (code, last) = cluster.apply(MAP, "fieldManager=kubectl", &map(&json!({"x": "2"}))).await;
    assert_eq!((code, &last["data"]), (200, &json!({"x": "2"})), "fields that are no longer applied are removed");
    assert_eq!(managers(&last), ["kubectl Apply"]);
}

#[tokio::test]
async fn applied_scale_conflicts_in_its_own_version_and_records_no_time() {
    let (cluster, path) = (Cluster::new().await, format!("{WEB}/scale"));
    cluster.post(&format!("{DEPLOYMENTS}?fieldManager=first"), &deployment("web")).await;
    let scale =
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"}, "spec": {"replicas": 7}});
    let refusal = cluster.apply(&path, "fieldManager=scaler", &scale).await.1;
    assert_eq!(refusal["details"]["causes"][0]["message"], r#"conflict with "first" using autoscaling/v1"#);
    assert_eq!(cluster.apply(&path, "fieldManager=scaler&force=true", &scale).await.0, 200);
    let scaled = cluster.get(WEB).await.1;
    assert_eq!(managers(&scaled), ["scaler Apply scale", "first Update"]);
    let has_time = |at: usize| scaled["metadata"]["managedFields"][at]["time"].is_string();
    assert_eq!((has_time(0), has_time(1)), (false, true));
}
