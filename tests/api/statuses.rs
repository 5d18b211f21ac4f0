//! Client writes to the status of workloads, as upstream's conformance tests make them.

use serde_json::{Value, json};

use crate::cluster::{Cluster, condition, pod_spec};
use crate::quotas::started;

/// The collection of each workload kind, and the status field that counts its ready pods.
pub const WORKLOADS: [(&str, &str); 5] = [
    ("/apis/apps/v1/namespaces/default/deployments", "readyReplicas"),
    ("/apis/apps/v1/namespaces/default/replicasets", "readyReplicas"),
    ("/apis/apps/v1/namespaces/default/statefulsets", "readyReplicas"),
    ("/apis/apps/v1/namespaces/default/daemonsets", "numberReady"),
    ("/api/v1/namespaces/default/replicationcontrollers", "readyReplicas"),
];

/// Returns a one-pod workload of the kind of `collection`. All have the same selector.
pub fn workload(collection: &str, name: &str) -> Value {
    let labels = json!({"app": "same"});
    let selector = if collection.starts_with("/api/") { labels.clone() } else { json!({"matchLabels": labels}) };
    json!({"metadata": {"name": name}, "spec": {"selector": selector, "template": {"metadata": {"labels": labels}, "spec": pod_spec()}}})
}

/// Patches a status and returns the object from the response.
async fn patch_status(cluster: &Cluster, path: &str, status: Value) -> Value {
    let (code, patched) = cluster.patch("merge", &format!("{path}/status"), &json!({"status": status})).await;
    assert_eq!(code, 200, "{patched}");
    patched
}

#[tokio::test]
async fn client_counts_show_until_corrected_and_conditions_persist() {
    let cluster = started().await;
    for (collection, ready) in WORKLOADS {
        let path = format!("{collection}/web");
        let web = workload(collection, "web");
        cluster.create(collection, &web).await;
        cluster.until(&path, |web| web["status"][ready] == 1).await;

        let count = |web: &Value| web["status"][ready].as_i64().unwrap_or(0);
        let mine = |status: &str| json!([{"type": "Mine", "status": status}]);
        let patched =
            patch_status(&cluster, &path, json!({ready: 0, "availableReplicas": 0, "conditions": mine("True")})).await;
        let conditions = patched["status"]["conditions"].as_array().map(Vec::len);
        assert_eq!((count(&patched), conditions, condition(&patched, "Mine")), (0, Some(1), "True"), "{patched}");
        let counted = cluster.until(&path, |web| web["status"][ready] == 1).await;
        assert_eq!(condition(&counted, "Mine"), "True", "{counted}");

        let patched =
            patch_status(&cluster, &path, json!({ready: null, "availableReplicas": null, "conditions": mine("False")}))
                .await;
        assert_eq!((count(&patched), condition(&patched, "Mine")), (0, "False"), "{patched}");
        cluster.until(&path, |web| web["status"][ready] == 1).await;
        assert_eq!(condition(&patch_status(&cluster, &path, json!({"conditions": null})).await, "Mine"), "");

        // A label patch as Go's client serializes it.
        let label =
            json!({"metadata": {"creationTimestamp": null, "labels": {"a": "b"}}, "spec": {}, "status": {ready: 0}});
        let (code, patched) = cluster.patch("strategic-merge", &path, &label).await;
        assert_eq!((code, count(&patched)), (200, 1), "{patched}");
        cluster.delete(&path).await;
    }
}

#[tokio::test]
async fn job_counts_are_corrected_and_cron_job_keeps_its_schedule_time() {
    const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
    const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
    let cluster = started().await;
    let mut spec = json!({"template": {"spec": pod_spec()}});
    spec["template"]["spec"]["restartPolicy"] = "Never".into();
    cluster.create(JOBS, &json!({"metadata": {"name": "long"}, "spec": spec})).await;
    let path = format!("{JOBS}/long");
    cluster.until(&path, |job| job["status"]["ready"] == 1).await;
    let patched =
        patch_status(&cluster, &path, json!({"ready": 0, "conditions": [{"type": "Mine", "status": "True"}]})).await;
    assert_eq!((&patched["status"]["ready"], condition(&patched, "Mine")), (&json!(0), "True"));
    cluster.until(&path, |job| job["status"]["ready"] == 1).await;
    // The controller rewrites the status, including the condition that it has read.
    cluster.patch("merge", &path, &json!({"spec": {"parallelism": 0}})).await;
    cluster.until(&path, |job| job["status"]["ready"] == 0).await;
    let patched = patch_status(&cluster, &path, json!({"conditions": [{"type": "Mine", "status": "False"}]})).await;
    assert_eq!(condition(&patched, "Mine"), "False");

    let cron = json!({"metadata": {"name": "tidy"}, "spec": {"schedule": "@every 1s", "jobTemplate": {"spec": spec}}});
    cluster.create(CRON_JOBS, &cron).await;
    let path = format!("{CRON_JOBS}/tidy");
    cluster.until(&path, |cron| cron["status"]["lastScheduleTime"].is_string()).await;
    let patched = patch_status(&cluster, &path, json!({"lastScheduleTime": "2100-01-01T00:00:00Z"})).await;
    assert_eq!(patched["status"]["lastScheduleTime"], "2100-01-01T00:00:00Z");
}

#[tokio::test]
async fn a_budgets_false_count_is_answered_then_corrected_and_allows_no_eviction() {
    const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let cluster = started().await;
    cluster.create(PODS, &json!({"metadata": {"name": "p", "labels": {"a": "b"}}, "spec": pod_spec()})).await;
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}});
    cluster.create(BUDGETS, &json!({"metadata": {"name": "b"}, "spec": spec})).await;
    let path = format!("{BUDGETS}/b");
    cluster.until(&path, |budget| budget["status"]["currentHealthy"] == 1).await;

    let mine = json!([{"type": "Mine", "status": "True", "reason": "Because", "message": "m",
        "lastTransitionTime": "2001-01-01T00:00:00Z"}]);
    let written = json!({"currentHealthy": 6, "desiredHealthy": 1, "disruptionsAllowed": 5, "expectedPods": 6,
        "observedGeneration": 1, "conditions": mine, "disruptedPods": {"absent": "2100-01-01T00:00:00Z"}});
    assert_eq!(patch_status(&cluster, &path, written.clone()).await["status"], written);
    let corrected = cluster.until(&path, |budget| budget["status"]["disruptionsAllowed"] == 0).await;
    assert_eq!((condition(&corrected, "Mine"), condition(&corrected, "DisruptionAllowed")), ("True", "False"));
    assert_eq!(corrected["status"].get("disruptedPods"), None);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    assert_eq!(cluster.post(&format!("{PODS}/p/eviction"), &eviction).await.0, 429);

    // A status that does not fit the budget's type must not hide the budget either.
    let mut untyped = cluster.until(&path, |_| true).await;
    untyped["status"]["disruptedPods"] = json!({"absent": null});
    cluster.put(&format!("{path}/status"), &untyped).await;
    assert_eq!(cluster.post(&format!("{PODS}/p/eviction"), &eviction).await.0, 429);

    // An entry for a running pod stays, and counts, until the client removes it.
    let disrupted = json!({"p": "2100-01-01T00:00:00Z"});
    patch_status(&cluster, &path, json!({"disruptedPods": disrupted})).await;
    let counted = cluster.until(&path, |budget| budget["status"]["currentHealthy"] == 0).await;
    assert_eq!(counted["status"]["disruptedPods"], disrupted);
    assert_eq!(
        patch_status(&cluster, &path, json!({"disruptedPods": null})).await["status"].get("disruptedPods"),
        None
    );
    cluster.until(&path, |budget| budget["status"]["currentHealthy"] == 1).await;
}
