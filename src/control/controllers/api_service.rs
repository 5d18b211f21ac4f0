//! APIService controller: sets the `Available` condition and creates the RBAC objects that metrics adapters expect.

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::adapter::{self, CUSTOM, EXTERNAL, NOT_SERVED, Server};
use skein_object::{Key, kinds};
use skein_state::store::{Change, Precondition, Snapshot, WatchEvent};

use super::Plan;

const METRICS_READER: &str = "system:controller:horizontal-pod-autoscaler";
/// The Role that adapters bind themselves to. They work without the ConfigMap it covers, but exit if they are forbidden
/// to read it.
const SETTINGS_READER: &str = "extension-apiserver-authentication-reader";

/// Reconciles the APIService at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let mut plan = Plan::default();
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return plan };
    let object = entry.value();
    let (status, reason, message) = match adapter::server(&object) {
        Server::Local => ("True", "Local", "Local APIServices are always available".to_owned()),
        Server::Unsupported => ("False", "NotServed", NOT_SERVED.to_owned()),
        Server::Adapter(service) => {
            let missing = required_objects().into_iter().filter(|(key, _)| view.get(key).is_none());
            plan.changes.extend(missing.map(|(key, object)| Change::Create { key, object }));
            availability(view, &service)
        }
    };
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    if !conditions.any(|condition| condition["type"] == "Available" && condition["message"] == message) {
        let condition = json!({"type": "Available", "status": status, "reason": reason, "message": message,
            "lastTransitionTime": now.wall.to_string()});
        plan.changes.push(Change::Status {
            key: key.clone(),
            status: json!({"conditions": [condition]}),
            when: Precondition::same(entry),
        });
    }
    plan
}

fn availability(view: &Snapshot, service: &Key) -> (&'static str, &'static str, String) {
    let which = format!("service/{} in {:?}", service.name, service.namespace);
    if view.get(service).is_none() {
        return ("False", "ServiceNotFound", format!("{which} is not present"));
    }
    let endpoints = view
        .get(&Key::new(&kinds::ENDPOINTS, &*service.namespace, &*service.name))
        .map(|e| e.value())
        .unwrap_or_default();
    if endpoints["subsets"].as_array().into_iter().flatten().any(|subset| subset["addresses"][0].is_object()) {
        return ("True", "Passed", format!("{which} has a ready endpoint"));
    }
    ("False", "MissingEndpoints", format!("endpoints for {which} have no addresses"))
}

fn required_objects() -> [(Key, Value); 4] {
    let account = adapter::account();
    let metrics = json!({"apiGroups": [CUSTOM, EXTERNAL], "resources": ["*"], "verbs": ["get", "list"]});
    let settings = json!({"apiGroups": [""], "resources": ["configmaps"],
        "resourceNames": ["extension-apiserver-authentication"], "verbs": ["get", "list", "watch"]});
    let binding = json!({"roleRef": {"apiGroup": kinds::ROLE.group, "kind": "ClusterRole", "name": METRICS_READER},
        "subjects": [{"kind": "ServiceAccount", "namespace": account.namespace, "name": account.name}]});
    let all = [
        (Key::cluster(&kinds::CLUSTER_ROLE, METRICS_READER), json!({"rules": [metrics]})),
        (Key::cluster(&kinds::CLUSTER_ROLE_BINDING, METRICS_READER), binding),
        (Key::new(&kinds::ROLE, &*account.namespace, SETTINGS_READER), json!({"rules": [settings]})),
        (account, json!({})),
    ];
    all.map(|(key, mut object)| {
        object["apiVersion"] = key.kind.api_version().into();
        object["kind"] = key.kind.kind.into();
        object["metadata"] = json!({"name": key.name});
        (key, object)
    })
}

/// Returns the APIServices whose Service or Endpoints changed, or all of them if a required object was deleted. A
/// cluster has only two or three.
pub fn affected_keys(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let key = event.key();
    let is_required_deleted =
        event.new.is_none() && [METRICS_READER, SETTINGS_READER, &adapter::account().name].contains(&&*key.name);
    if !is_required_deleted && ![&kinds::SERVICE, &kinds::ENDPOINTS].contains(&key.kind) {
        return Vec::new();
    }
    let changed_adapter = Server::Adapter(Key::new(&kinds::SERVICE, &*key.namespace, &*key.name));
    let all = view.list(&kinds::API_SERVICE, None);
    all.filter(|entry| is_required_deleted || adapter::server(&entry.value()) == changed_adapter)
        .map(|entry| entry.key.clone())
        .collect()
}
