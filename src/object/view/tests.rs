use serde_json::{Value, json};

use crate::kinds::{EVENT, EVENT_V1, HORIZONTAL_POD_AUTOSCALER as V2, HORIZONTAL_POD_AUTOSCALER_V1 as V1};

use super::{from_stored, to_stored};

fn hpa(metrics: &Value) -> Value {
    json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
        "spec": {"maxReplicas": 5, "metrics": metrics, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 5}}},
        "status": {"desiredReplicas": 3, "currentReplicas": 2, "conditions": [{"type": "AbleToScale", "status": "True"}],
            "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7}}}]}})
}

#[test]
fn autoscaler_round_trips_between_versions() {
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": 70}}});
    let old = from_stored(&V1, hpa(&json!([cpu])));
    assert_eq!(
        (&old["apiVersion"], &old["spec"]["targetCPUUtilizationPercentage"]),
        (&json!("autoscaling/v1"), &json!(70))
    );
    assert_eq!(old["status"]["currentCPUUtilizationPercentage"], 7);
    assert_eq!((old["spec"].get("metrics"), old["spec"].get("behavior")), (None, None));
    assert_eq!(to_stored(&V1, old), hpa(&json!([cpu])), "round trip");

    let manifest = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"},
        "spec": {"maxReplicas": 2, "targetCPUUtilizationPercentage": 50}});
    let stored = to_stored(&V1, manifest);
    assert_eq!(stored["apiVersion"], V2.api_version());
    assert_eq!(
        stored["spec"]["metrics"][0]["resource"]["target"],
        json!({"type": "Utilization", "averageUtilization": 50})
    );
}

#[test]
fn absent_metadata_stays_absent() {
    assert_eq!(to_stored(&V1, json!({"spec": {"maxReplicas": 2}})).get("metadata"), None);
}

#[test]
fn v2_only_metrics_are_carried_in_annotations() {
    let metrics = json!([
        {"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "web"},
            "metric": {"name": "hits"}, "target": {"type": "Value", "value": "10"}}},
        {"type": "Pods", "pods": {"metric": {"name": "queue", "selector": {"matchLabels": {"a": "b"}}},
            "target": {"type": "AverageValue", "averageValue": "5"}}},
        {"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c",
            "target": {"type": "Utilization", "averageUtilization": 5}}},
        {"type": "External", "external": {"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "2"}}},
    ]);
    let old = from_stored(&V1, hpa(&metrics));
    let annotation = old["metadata"]["annotations"]["autoscaling.alpha.kubernetes.io/metrics"].as_str().unwrap();
    let parsed: Value = serde_json::from_str(annotation).unwrap();
    assert_eq!(
        parsed[0]["object"],
        json!({"target": {"kind": "Service", "name": "web"}, "metricName": "hits", "targetValue": "10"})
    );
    assert_eq!(parsed[3]["containerResource"]["targetAverageUtilization"], 5);
    assert_eq!(to_stored(&V1, old), hpa(&metrics), "round trip");
    let malformed = json!({"metadata": {"annotations": {"autoscaling.alpha.kubernetes.io/metrics": "{", "keep": "x"}}});
    assert_eq!(to_stored(&V1, malformed)["metadata"]["annotations"], json!({"keep": "x"}));
}

#[test]
fn event_fields_are_renamed_between_groups() {
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "eventTime": null, "reason": "Pulled",
        "involvedObject": {"kind": "Pod", "name": "web"}, "message": "it is here", "source": {"component": "kubelet"},
        "firstTimestamp": "2025-01-01T00:00:00Z", "lastTimestamp": "2025-01-01T00:00:01Z", "count": 2,
        "reportingComponent": "kubelet", "reportingInstance": "n1", "type": "Normal"});
    let converted = from_stored(&EVENT_V1, event.clone());
    assert_eq!((&converted["apiVersion"], &converted["note"]), (&json!("events.k8s.io/v1"), &json!("it is here")));
    assert_eq!((&converted["regarding"]["name"], &converted["deprecatedCount"]), (&json!("web"), &json!(2)));
    assert_eq!((converted.get("message"), &converted["reportingController"]), (None, &json!("kubelet")));
    assert_eq!(to_stored(&EVENT_V1, converted), event);
    assert_eq!(from_stored(&EVENT, event.clone()), event, "the stored kind needs no conversion");
}
