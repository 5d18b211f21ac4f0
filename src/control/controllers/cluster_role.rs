//! Default RBAC roles and bindings, and ClusterRole aggregation.
//!
//! A missing default is created and an incomplete one is repaired, unless its annotation
//! `rbac.authorization.kubernetes.io/autoupdate` is `false`. Additions by users are kept. The rules of a role with an
//! `aggregationRule` are overwritten with those of all roles that its selectors match.

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use serde::Deserialize as _;
use serde_json::{Value, json};

use skein_auth::authorization::defaults;
use skein_base::time::Now;
use skein_object::kinds::{CLUSTER_ROLE, NAMESPACE};
use skein_object::{Key, Selector};
use skein_state::store::{Change, Entry, Precondition, Snapshot, WatchEvent};

use super::Plan;

/// Creates or repairs the default object at `key`, and aggregates its rules if it has an `aggregationRule`.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let mut plan = Plan::default();
    let wanted = defaults::get(key);
    match (view.get(key), wanted) {
        (None, Some(wanted)) if has_namespace(view, key) => {
            plan.changes.push(Change::Create { key: key.clone(), object: wanted });
        }
        (Some(entry), wanted) if !entry.terminating && (wanted.is_some() || is_aggregate(entry)) => {
            let found = entry.value();
            let completed = wanted.and_then(|wanted| defaults::restore_missing(&found, &wanted));
            let object = aggregated(view, entry, completed.unwrap_or_else(|| found.clone()));
            if object != found {
                let when = Precondition::unchanged(entry);
                plan.changes.push(Change::Update { key: key.clone(), object, when });
            }
        }
        _ => {}
    }
    plan
}

/// Returns the keys of the default roles and bindings.
pub fn default_keys() -> Vec<Key> {
    defaults::keys().cloned().collect()
}

/// Returns the default objects in a namespace that has changed, which may have been waiting for it.
pub fn defaults_in_namespace(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    defaults::keys().filter(|key| key.namespace == event.key().name).cloned().collect()
}

fn has_namespace(view: &Snapshot, key: &Key) -> bool {
    let namespace = || view.get(&Key::cluster(&NAMESPACE, key.namespace.as_str()));
    !key.kind.namespaced || namespace().is_some_and(|namespace| !namespace.terminating)
}

/// Returns all aggregated roles, since any of them may need an update when another role changes.
pub fn aggregates(_: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    view.list(&CLUSTER_ROLE, None).filter(|entry| is_aggregate(entry)).map(|entry| entry.key.clone()).collect()
}

fn is_aggregate(entry: &Entry) -> bool {
    const MARK: &[u8] = b"\"aggregationRule\"";
    entry.json.get().windows(MARK.len()).any(|bytes| bytes == MARK)
}

/// Sets the rules of `object` to the deduplicated rules of all roles that its selectors match, in role name order.
fn aggregated(view: &Snapshot, entry: &Entry, mut object: Value) -> Value {
    let role = ClusterRole::deserialize(&object).ok();
    let Some(aggregation) = role.and_then(|role| role.aggregation_rule) else { return object };
    let selectors = aggregation.cluster_role_selectors.unwrap_or_default();
    // An empty selector matches every role.
    let selectors: Vec<_> = selectors.iter().filter_map(|selector| Selector::of_typed(selector).ok()).collect();
    let mut rules: Vec<PolicyRule> = Vec::new();
    for other in view.list(&CLUSTER_ROLE, None) {
        if other.key == entry.key || !selectors.iter().any(|selector| selector.matches(&other.labels)) {
            continue;
        }
        for rule in other.typed().and_then(|role: ClusterRole| role.rules).unwrap_or_default() {
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
    }
    let known: Vec<PolicyRule> = serde_json::from_value(object["rules"].clone()).unwrap_or_default();
    if known != rules {
        object["rules"] = json!(rules);
    }
    object
}
