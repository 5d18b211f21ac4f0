//! Builds StatefulSet pods.

use serde_json::{Map, Value, json};

use skein_object::hold::{HOLD, PARTITION, holds};
use skein_object::{Key, kinds};
use skein_state::store::Entry;

use super::super::revisions::{POD_LABEL, Revision};
use super::super::{edit, pod};

/// Label with the pod's name, so that a Service can select a single pod.
pub const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// Label with the pod's ordinal.
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// Returns the key of the pod for `ordinal`.
pub fn key(set: &Entry, ordinal: u64) -> Key {
    Key::new(&kinds::POD, set.key.namespace.clone(), format!("{}-{ordinal}", set.key.name))
}

/// Builds the pod for `ordinal` from a revision's template.
///
/// Its hostname and subdomain form its DNS name and never change. A pod that must never run twice holds the slot for
/// its name, which its replacement waits for.
pub fn pod(set: &Entry, ordinal: u64, revision: &Revision) -> Value {
    let (object, template, key) = (set.value(), &revision.template, key(set, ordinal));
    let mut metadata = pod::metadata(template, set, &key);
    identify(&mut metadata["labels"], &key.name, ordinal);
    metadata["labels"][POD_LABEL] = revision.name.clone().into();
    if holds(&object) {
        metadata["annotations"][PARTITION] = HOLD.into();
    }
    let mut spec = edit::map(&template["spec"]);
    spec.insert("hostname".into(), key.name.clone().into());
    spec.remove("subdomain");
    if let Some(service) = object["spec"]["serviceName"].as_str().filter(|name| !name.is_empty()) {
        spec.insert("subdomain".into(), service.into());
    }
    claim(&mut spec, &object["spec"]["volumeClaimTemplates"], &key.name);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// Sets the pod name and index labels.
pub fn identify(labels: &mut Value, name: &str, ordinal: u64) {
    labels[POD_NAME] = name.into();
    labels[POD_INDEX] = ordinal.to_string().into();
}

/// Adds a volume for each claim template, replacing any volume of the same name. Each claim is named after the pod.
fn claim(spec: &mut Map<String, Value>, templates: &Value, pod: &str) {
    let names = templates.as_array().into_iter().flatten().filter_map(|claim| claim["metadata"]["name"].as_str());
    let mut volumes: Vec<Value> = names
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": format!("{name}-{pod}")}}))
        .collect();
    if volumes.is_empty() {
        return;
    }
    let own = spec.get("volumes").and_then(Value::as_array).into_iter().flatten();
    let others: Vec<Value> = own.filter(|own| volumes.iter().all(|v| v["name"] != own["name"])).cloned().collect();
    volumes.extend(others);
    spec.insert("volumes".into(), volumes.into());
}
