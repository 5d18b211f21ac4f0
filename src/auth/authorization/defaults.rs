//! The default roles and bindings.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use skein_object::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE, ROLE_BINDING};
use skein_object::{Key, Kind};

/// The annotation that, when `false`, stops missing parts of a default role or binding from being restored.
pub const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

const GROUP: &str = "rbac.authorization.k8s.io";
const VERSION: &str = "rbac.authorization.k8s.io/v1";

/// The objects as JSON text, which takes far less memory than their parsed form.
static DEFAULTS: LazyLock<BTreeMap<Key, Box<str>>> = LazyLock::new(|| {
    let all: Value = serde_yaml_ng::from_str(include_str!("defaults.yaml")).expect("the file is part of the program");
    let list = |name: &str| all[name].as_array().cloned().unwrap_or_default();
    let roles = list("roles").into_iter().map(|given| role(&given));
    let bindings = list("bindings").into_iter().map(|given| binding(&given));
    roles.chain(bindings).map(|(key, object)| (key, object.to_string().into())).collect()
});

/// Lists the keys of all default objects.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    DEFAULTS.keys()
}

/// Returns the default object at `key`.
pub fn get(key: &Key) -> Option<Value> {
    DEFAULTS.get(key).map(|json| json.parse().expect("it was serialized from a value"))
}

fn role(given: &Value) -> (Key, Value) {
    let key = key(if given["namespace"].is_string() { &ROLE } else { &CLUSTER_ROLE }, given);
    let mut object = object(&key, given);
    object["rules"] = given.get("rules").cloned().unwrap_or_else(|| json!([]));
    if let Some(to) = given["aggregate"].as_str() {
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{to}");
        object["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
    }
    (key, object)
}

fn binding(given: &Value) -> (Key, Value) {
    let (kind, role_kind) =
        if given["namespace"].is_string() { (&ROLE_BINDING, &ROLE) } else { (&CLUSTER_ROLE_BINDING, &CLUSTER_ROLE) };
    let key = key(kind, given);
    let mut object = object(&key, given);
    let role = given.get("role").unwrap_or(&given["name"]);
    object["roleRef"] = json!({"apiGroup": GROUP, "kind": role_kind.kind, "name": role});
    let names = |list: &str| given[list].as_array().into_iter().flatten();
    let groups = names("groups").map(|name| json!({"apiGroup": GROUP, "kind": "Group", "name": name}));
    let users = names("users").map(|name| json!({"apiGroup": GROUP, "kind": "User", "name": name}));
    let accounts =
        names("accounts").map(|name| json!({"kind": "ServiceAccount", "name": name, "namespace": key.namespace}));
    object["subjects"] = groups.chain(users).chain(accounts).collect();
    (key, object)
}

fn key(kind: &'static Kind, given: &Value) -> Key {
    let text = |name: &str| given[name].as_str().unwrap_or_default();
    Key::new(kind, text("namespace"), text("name"))
}

fn object(key: &Key, given: &Value) -> Value {
    let mut labels = given.get("labels").cloned().unwrap_or_else(|| json!({}));
    labels["kubernetes.io/bootstrapping"] = "rbac-defaults".into();
    let mut metadata = json!({"name": key.name, "labels": labels, "annotations": {AUTOUPDATE: "true"}});
    if key.kind.namespaced {
        metadata["namespace"] = key.namespace.as_str().into();
    }
    json!({"apiVersion": VERSION, "kind": key.kind.kind, "metadata": metadata})
}

/// Restores whatever `found` lacks of the default `wanted`: labels, annotations, rules, subjects and aggregation
/// selectors. Additions are kept. Returns `None` if nothing is missing, [`AUTOUPDATE`] forbids it, or the `roleRef`
/// differs.
pub fn restore_missing(found: &Value, wanted: &Value) -> Option<Value> {
    if found["metadata"]["annotations"][AUTOUPDATE] == "false" || found.get("roleRef") != wanted.get("roleRef") {
        return None;
    }
    let mut object = found.clone();
    for part in ["labels", "annotations"] {
        for (name, value) in wanted["metadata"][part].as_object().into_iter().flatten() {
            object["metadata"][part][name] = value.clone();
        }
    }
    if wanted.get("aggregationRule").is_some() {
        if object.get("aggregationRule").is_none() {
            object["aggregationRule"] = wanted["aggregationRule"].clone();
        }
    } else {
        add(&mut object, wanted, "rules");
    }
    add(&mut object, wanted, "subjects");
    (object != *found).then_some(object)
}

fn add(object: &mut Value, wanted: &Value, list: &str) {
    let Some(wanted) = wanted[list].as_array() else { return };
    let mut all = object[list].as_array().cloned().unwrap_or_default();
    all.extend(wanted.iter().filter(|one| !has(&all, one)).cloned().collect::<Vec<_>>());
    object[list] = all.into();
}

/// Returns whether `list` contains `one`.
fn has(list: &[Value], one: &Value) -> bool {
    list.contains(one)
}
