//! The `/scale` subresource: the replica count as an autoscaling/v1 Scale, through which `kubectl scale` and
//! autoscalers see any workload.

use serde_json::{Map, Value, json};

use crate::decode::Target;
use crate::validation::{Cause, CauseReason};
use crate::{Kind, Selector, kinds, schema};

use super::error::WriteError;

/// Returns the decode target for a Scale.
pub(super) fn target() -> Target {
    let shape =
        schema::definition("io.k8s.api.autoscaling.v1.Scale").expect("Scale is in the schema; a test checks this");
    Target { group: "autoscaling", version: "v1", kind: "Scale", shape }
}

/// Returns the Scale of `object`, which has `spec.replicas` and `spec.selector`.
pub fn scale(object: &Value) -> Value {
    let mut meta = Map::new();
    for name in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(name) {
            meta.insert(name.into(), value.clone());
        }
    }
    let mut status = json!({"replicas": object["status"]["replicas"].as_i64().unwrap_or_default()});
    let selector = &object["spec"]["selector"];
    // A ReplicationController's selector is a plain map of labels.
    let plain = selector.as_object().filter(|_| object["kind"] == kinds::REPLICATION_CONTROLLER.kind);
    let plain = plain.map(|map| Selector::of_labels(map.iter().filter_map(|(k, v)| Some((k, v.as_str()?)))));
    if let Some(selector) = plain.or_else(|| Selector::of_object(selector).ok()) {
        status["selector"] = selector.to_string().into();
    }
    let replicas = object["spec"]["replicas"].as_i64().filter(|replicas| *replicas != 0);
    json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": meta,
        "spec": spec(replicas),
        "status": status,
    })
}

/// Converts an applied Scale to the equivalent partial object of `kind`.
pub(super) fn as_object(kind: &Kind, scale: &Value) -> Value {
    json!({
        "apiVersion": kind.api_version(),
        "kind": kind.kind,
        "metadata": {"name": scale["metadata"]["name"], "namespace": scale["metadata"]["namespace"]},
        "spec": spec(scale["spec"]["replicas"].as_i64()),
    })
}

fn spec(replicas: Option<i64>) -> Value {
    replicas.map_or_else(|| json!({}), |replicas| json!({"replicas": replicas}))
}

/// Returns the replica count that `scale` requests for `current`, and rejects a negative one.
fn replicas(current: &Value, scale: &Value) -> Result<i64, WriteError> {
    // An absent count means zero, as in upstream's type.
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or_default();
    if replicas < 0 {
        let name = current["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let message = format!("Invalid value: {replicas}: must be greater than or equal to 0");
        let cause = Cause { reason: CauseReason::FieldValueInvalid, field: "spec.replicas".into(), message };
        return Err(WriteError::Invalid { group: "autoscaling", kind: "Scale", name, causes: vec![cause] });
    }
    Ok(replicas)
}

/// Returns `current` with the replica count of `scale`.
pub(super) fn apply(current: &Value, scale: &Value) -> Result<Value, WriteError> {
    let replicas = replicas(current, scale)?;
    let mut after = current.clone();
    match after.get_mut("spec").and_then(Value::as_object_mut) {
        Some(spec) => spec.insert("replicas".into(), replicas.into()),
        None => return Err(WriteError::BadRequest("the object has no replicas".into())),
    };
    Ok(after)
}
