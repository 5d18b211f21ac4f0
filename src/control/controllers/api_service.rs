//! APIService controller: marks local APIServices available, and creates the RBAC objects that metrics adapters expect.
//! The availability of extension servers takes I/O, so the leader's API server reports it.

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::adapter::{self, CUSTOM, EXTERNAL, LOCAL_MESSAGE, Registration};
use skein_object::{Key, kinds};
use skein_state::store::{Change, Precondition, Snapshot, WatchEvent};

use super::Plan;

const METRICS_READER: &str = "system:controller:horizontal-pod-autoscaler";

/// Reconciles the APIService at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let mut plan = Plan::default();
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return plan };
    let object = entry.value();
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    if let Some(registration) = Registration::of(&object) {
        let missing = required_objects().into_iter().filter(|(key, _)| view.get(key).is_none());
        let missing = missing.filter(|_| registration.is_adapter());
        plan.changes.extend(missing.map(|(key, object)| Change::Create { key, object }));
    } else if !conditions.any(|condition| condition["type"] == "Available" && condition["message"] == LOCAL_MESSAGE) {
        let condition = json!({"type": "Available", "status": "True", "reason": "Local", "message": LOCAL_MESSAGE,
            "lastTransitionTime": now.wall.to_string()});
        let status = json!({"conditions": [condition]});
        plan.changes.push(Change::Status { key: key.clone(), status, when: Precondition::same(entry) });
    }
    plan
}

fn required_objects() -> [(Key, Value); 3] {
    let account = adapter::account();
    let metrics = json!({"apiGroups": [CUSTOM, EXTERNAL], "resources": ["*"], "verbs": ["get", "list"]});
    let binding = json!({"roleRef": {"apiGroup": kinds::ROLE.group, "kind": "ClusterRole", "name": METRICS_READER},
        "subjects": [{"kind": "ServiceAccount", "namespace": account.namespace, "name": account.name}]});
    let all = [
        (Key::cluster(&kinds::CLUSTER_ROLE, METRICS_READER), json!({"rules": [metrics]})),
        (Key::cluster(&kinds::CLUSTER_ROLE_BINDING, METRICS_READER), binding),
        (account, json!({})),
    ];
    all.map(|(key, mut object)| {
        object["apiVersion"] = key.kind.api_version().into();
        object["kind"] = key.kind.kind.into();
        object["metadata"] = json!({"name": key.name});
        (key, object)
    })
}

/// Returns all APIServices if an object that adapters require was deleted.
pub fn affected_keys(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    if event.new.is_some() || ![METRICS_READER, &adapter::account().name].contains(&&*event.key().name) {
        return Vec::new();
    }
    view.list(&kinds::API_SERVICE, None).map(|entry| entry.key.clone()).collect()
}
