//! HorizontalPodAutoscaler tests.

use serde_json::json;

use crate::cluster::{Cluster, condition, deployment};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";

#[tokio::test]
async fn deployment_scales_up_with_load_and_back_down() {
    let cluster = Cluster::new().await;
    let mut web = deployment("web", 1);
    web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "500m"}});
    cluster.create(DEPLOYMENTS, &web).await;
    let scaler = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 7,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    cluster.create(SCALERS, &scaler).await;
    cluster.set_load(2_000);
    let (deployment, scaler) = (format!("{DEPLOYMENTS}/web"), format!("{SCALERS}/web"));
    // The default target is 80 % of the CPU request.
    cluster.until(&deployment, |web| web["status"]["readyReplicas"] == 5).await;
    let is_stable = |scaler: &serde_json::Value| {
        let utilization = &scaler["status"]["currentMetrics"][0]["resource"]["current"]["averageUtilization"];
        scaler["status"]["currentReplicas"] == 5 && *utilization == 80
    };
    let observed = cluster.until(&scaler, is_stable).await;
    assert_eq!(observed["status"]["desiredReplicas"], 5);
    assert_eq!(
        (condition(&observed, "ScalingActive"), condition(&observed, "ScalingLimited")),
        ("True", "False"),
        "{observed}"
    );
    let events = "/api/v1/namespaces/default/events?fieldSelector=reason=SuccessfulRescale";
    let why = "New size: 5; reason: cpu resource utilization (percentage of request) above target";
    assert_eq!(cluster.until(events, |list| list["items"][0].is_object()).await["items"][0]["message"], why);

    cluster.set_load(100);
    cluster.until(&deployment, |web| web["spec"]["replicas"] == 1).await;
    cluster.until(&scaler, |scaler| scaler["status"]["currentReplicas"] == 1).await;
}

#[tokio::test]
async fn autoscaler_reports_missing_requests_and_targets() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    for name in ["web", "none"] {
        let scaler = json!({"metadata": {"name": name}, "spec": {"maxReplicas": 7,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}}});
        cluster.create(SCALERS, &scaler).await;
    }
    let why = "the HPA was unable to compute the replica count: failed to get cpu utilization: missing request for cpu in \
        container main of Pod web-";
    let has_message = |scaler: &serde_json::Value, why: &str| {
        let all = scaler["status"]["conditions"].as_array().into_iter().flatten();
        all.filter_map(|condition| condition["message"].as_str()).any(|message| message.starts_with(why))
    };
    cluster.until(&format!("{SCALERS}/web"), |scaler| has_message(scaler, why)).await;
    let why = "the HPA controller was unable to get the target's current scale: deployments.apps \"none\" not found";
    cluster.until(&format!("{SCALERS}/none"), |scaler| has_message(scaler, why)).await;
    assert_eq!(cluster.get(&format!("{DEPLOYMENTS}/web")).await.1["spec"]["replicas"], 2);
}

#[tokio::test]
async fn two_autoscalers_of_the_same_pods_do_nothing() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 2)).await;
    for name in ["a", "b"] {
        let scaler = json!({"metadata": {"name": name}, "spec": {"maxReplicas": 7,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
        cluster.create(SCALERS, &scaler).await;
    }
    for name in ["a", "b"] {
        cluster.until(&format!("{SCALERS}/{name}"), |scaler| scaler.to_string().contains("AmbiguousSelector")).await;
    }
}

#[tokio::test]
async fn a_custom_resource_is_scaled_where_its_definition_says() {
    let cluster = Cluster::new().await;
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.geese", "statusReplicasPath": ".status.geese"}}});
    let definition = json!({"metadata": {"name": "flocks.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"plural": "flocks", "kind": "Flock"}, "versions": [version]}});
    cluster.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
    let collection = "/apis/example.com/v1/namespaces/default/flocks";
    cluster
        .create(
            collection,
            &json!({"apiVersion": "example.com/v1", "kind": "Flock", "metadata": {"name": "f"}, "spec": {"geese": 9}}),
        )
        .await;
    let target = json!({"apiVersion": "example.com/v1", "kind": "Flock", "name": "f"});
    cluster
        .create(SCALERS, &json!({"metadata": {"name": "f"}, "spec": {"maxReplicas": 7, "scaleTargetRef": target}}))
        .await;
    cluster.until(&format!("{collection}/f"), |object| object["spec"] == json!({"geese": 7})).await;
}

#[tokio::test]
async fn a_metric_without_an_adapter_is_named() {
    let cluster = Cluster::new().await;
    cluster.create(DEPLOYMENTS, &deployment("web", 1)).await;
    let metric = json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": {"type": "AverageValue", "averageValue": "1"}}});
    let scaler = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 7, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    cluster.create(SCALERS, &scaler).await;
    let why = "unable to get pods metric hits: no APIService for custom.metrics.k8s.io is registered";
    let observed = cluster.until(&format!("{SCALERS}/web"), |scaler| scaler.to_string().contains(why)).await;
    assert!(observed.to_string().contains("FailedGetPodsMetric"), "{observed}");
}
