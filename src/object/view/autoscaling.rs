//! Conversion of HorizontalPodAutoscalers between autoscaling/v2 and v1 (`pkg/apis/autoscaling/v1/conversion.go`). The
//! only metric in v1 is CPU utilization; other metrics and v2-only fields are carried as JSON in annotations.

use serde_json::{Map, Value, json};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

pub(super) fn from_stored(hpa: &mut Value) {
    let mut carried = Map::new();
    let metrics = take_list(&mut hpa["spec"], "metrics");
    let (cpu, others) = split_cpu(metrics);
    if let Some(target) = cpu.and_then(|m| m["resource"]["target"]["averageUtilization"].as_i64()) {
        hpa["spec"]["targetCPUUtilizationPercentage"] = target.into();
    }
    put_annotation(&mut carried, METRICS, &others.iter().map(v1_target).collect());
    if let Some(behavior) = take(&mut hpa["spec"], "behavior") {
        carried.insert(BEHAVIOR.into(), behavior.to_string().into());
    }
    let current = take_list(&mut hpa["status"], "currentMetrics");
    let (cpu, _) = split_cpu(current.clone());
    if let Some(now) = cpu.and_then(|m| m["resource"]["current"]["averageUtilization"].as_i64()) {
        hpa["status"]["currentCPUUtilizationPercentage"] = now.into();
    }
    put_annotation(&mut carried, CURRENT_METRICS, &current.iter().map(v1_current).collect());
    let conditions = take_list(&mut hpa["status"], "conditions");
    put_annotation(&mut carried, CONDITIONS, &conditions);
    for count in ["currentReplicas", "desiredReplicas"] {
        if hpa["status"][count].is_null() {
            hpa["status"][count] = 0.into();
        }
    }
    if !carried.is_empty() {
        match hpa["metadata"]["annotations"].as_object_mut() {
            Some(annotations) => annotations.extend(carried),
            None => hpa["metadata"]["annotations"] = carried.into(),
        }
    }
}

pub(super) fn to_stored(hpa: &mut Value) {
    let mut metrics: Vec<Value> = list(&take_annotation(hpa, METRICS)).iter().map(v2_target).collect();
    if let Some(target) = take(&mut hpa["spec"], "targetCPUUtilizationPercentage") {
        let target = json!({"type": "Utilization", "averageUtilization": target});
        metrics.insert(0, json!({"type": "Resource", "resource": {"name": "cpu", "target": target}}));
    }
    if !metrics.is_empty() {
        hpa["spec"]["metrics"] = metrics.into();
    }
    if let Some(behavior) = take_annotation(hpa, BEHAVIOR) {
        hpa["spec"]["behavior"] = behavior;
    }
    let mut current: Vec<Value> = list(&take_annotation(hpa, CURRENT_METRICS)).iter().map(v2_current).collect();
    let utilization = take(&mut hpa["status"], "currentCPUUtilizationPercentage");
    if let (Some(now), None) = (utilization, split_cpu(current.clone()).0) {
        let now = json!({"averageUtilization": now});
        current.insert(0, json!({"type": "Resource", "resource": {"name": "cpu", "current": now}}));
    }
    if !current.is_empty() {
        hpa["status"]["currentMetrics"] = current.into();
    }
    if let Some(conditions) = take_annotation(hpa, CONDITIONS) {
        hpa["status"]["conditions"] = conditions;
    }
    let annotations = hpa["metadata"]["annotations"].as_object();
    if annotations.is_some_and(Map::is_empty) {
        take(&mut hpa["metadata"], "annotations");
    }
}

/// Splits the first CPU utilization metric from the other metrics.
fn split_cpu(mut metrics: Vec<Value>) -> (Option<Value>, Vec<Value>) {
    let is_cpu = |m: &Value| {
        let values = [&m["resource"]["target"], &m["resource"]["current"]];
        m["type"] == "Resource"
            && m["resource"]["name"] == "cpu"
            && values.iter().any(|value| value["averageUtilization"].is_i64())
    };
    let cpu = metrics.iter().position(is_cpu).map(|at| metrics.remove(at));
    (cpu, metrics)
}

/// A metric type: its name, its field in both versions, and pairs of a v2 path and a v1 field name. `value_names`
/// covers the values.
type MetricType = (&'static str, &'static str, &'static [(&'static str, &'static str)]);
const METRIC_TYPES: [MetricType; 5] = [
    (
        "Object",
        "object",
        &[("describedObject", "target"), ("metric.name", "metricName"), ("metric.selector", "selector")],
    ),
    ("Pods", "pods", &[("metric.name", "metricName"), ("metric.selector", "selector")]),
    ("Resource", "resource", &[("name", "name")]),
    ("ContainerResource", "containerResource", &[("name", "name"), ("container", "container")]),
    ("External", "external", &[("metric.name", "metricName"), ("metric.selector", "metricSelector")]),
];

/// Maps v2's `value`, `averageValue` and `averageUtilization` to their v1 names, for a target or a current value.
fn value_names(metric_type: &str, is_target: bool) -> [(&'static str, &'static str); 3] {
    let (value, average, utilization) = match (metric_type, is_target) {
        ("Object", true) => ("targetValue", "averageValue", ""),
        ("Object", false) => ("currentValue", "averageValue", ""),
        (_, true) => ("targetValue", "targetAverageValue", "targetAverageUtilization"),
        (_, false) => ("currentValue", "currentAverageValue", "currentAverageUtilization"),
    };
    [("value", value), ("averageValue", average), ("averageUtilization", utilization)]
}

fn v1_target(metric: &Value) -> Value {
    to_v1(metric, "target")
}

fn v1_current(metric: &Value) -> Value {
    to_v1(metric, "current")
}

fn v2_target(metric: &Value) -> Value {
    to_v2(metric, "target")
}

fn v2_current(metric: &Value) -> Value {
    to_v2(metric, "current")
}

/// Converts a v2 metric to v1. A metric of an unknown type is left unchanged.
fn to_v1(metric: &Value, values: &str) -> Value {
    let Some((metric_type, member, names)) =
        METRIC_TYPES.iter().find(|(metric_type, ..)| metric["type"] == *metric_type)
    else {
        return metric.clone();
    };
    let from = &metric[*member];
    let mut to = Map::new();
    for (path, name) in *names {
        let value = path.split('.').fold(from, |at, step| &at[step]);
        put(&mut to, name, value);
    }
    for (new, old) in value_names(metric_type, values == "target") {
        put(&mut to, old, &from[values][new]);
    }
    json!({"type": metric_type, *member: to})
}

/// Converts a v1 metric to v2.
fn to_v2(metric: &Value, values: &str) -> Value {
    let Some((metric_type, member, names)) =
        METRIC_TYPES.iter().find(|(metric_type, ..)| metric["type"] == *metric_type)
    else {
        return metric.clone();
    };
    let from = &metric[*member];
    let mut to = json!({});
    for (path, name) in *names {
        if !from[*name].is_null() {
            *path.split('.').fold(&mut to, |at, step| &mut at[step]) = from[*name].clone();
        }
    }
    let mut given = Map::new();
    for (new, old) in value_names(metric_type, values == "target") {
        put(&mut given, new, &from[old]);
    }
    if values == "target" {
        let kinds = [("averageUtilization", "Utilization"), ("averageValue", "AverageValue"), ("value", "Value")];
        let kind = kinds.iter().find(|(name, _)| given.contains_key(*name)).map_or("Value", |(_, kind)| kind);
        given.insert("type".into(), kind.into());
    }
    to[values] = given.into();
    json!({"type": metric_type, *member: to})
}

fn put(to: &mut Map<String, Value>, name: &str, value: &Value) {
    if !name.is_empty() && !value.is_null() {
        to.insert(name.to_owned(), value.clone());
    }
}

fn take(object: &mut Value, name: &str) -> Option<Value> {
    object.as_object_mut()?.remove(name).filter(|value| !value.is_null())
}

fn take_list(object: &mut Value, name: &str) -> Vec<Value> {
    list(&take(object, name))
}

fn list(value: &Option<Value>) -> Vec<Value> {
    value.as_ref().and_then(Value::as_array).cloned().unwrap_or_default()
}

/// Removes an annotation and parses it as JSON. As upstream, invalid JSON is dropped.
fn take_annotation(object: &mut Value, name: &str) -> Option<Value> {
    let annotations = object.pointer_mut("/metadata/annotations")?.as_object_mut()?;
    serde_json::from_str(annotations.remove(name)?.as_str()?).ok()
}

fn put_annotation(annotations: &mut Map<String, Value>, name: &str, list: &Vec<Value>) {
    if !list.is_empty() {
        annotations.insert(name.to_owned(), json!(list).to_string().into());
    }
}
