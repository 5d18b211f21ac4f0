//! ResourceQuota controller: writes `status.hard` and `status.used`. The snapshot maintains the totals
//! (`store::view::tallies`), and quotas are enforced on creation (`api::quota`).

use std::time::Duration;

use k8s_openapi::api::core::v1::ResourceQuota;
use serde_json::{Map, Value, json};

use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_object::quota::{Quota, is_counted, may_grow};
use skein_object::{Key, kinds};
use skein_state::storage::kept::KeptData;
use skein_state::store::{Change, Precondition, Snapshot, WatchEvent};

use super::Plan;

/// Margin added to a requeue so that it fires after the expiry.
const REQUEUE_MARGIN: Duration = Duration::from_millis(1);

/// Updates the status of the quota at `key`.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return Plan::default() };
    let (Some(quota), Some(tally)) = (entry.typed::<ResourceQuota>(), view.tally(&key.namespace)) else {
        return Plan::default();
    };
    let used = Quota::of(quota).used(tally, now.wall);
    let used: Map<String, Value> = used.into_iter().map(|(name, amount)| (name, amount.to_string().into())).into_map();
    let old = entry.value();
    let status = match old["spec"].get("hard").filter(|_| !used.is_empty()) {
        Some(hard) => json!({"hard": hard, "used": used}),
        None => json!({}),
    };
    let mut plan = Plan::default();
    let is_current = status == old["status"] || used.is_empty() && old["status"].is_null();
    if !is_current {
        plan.changes.push(Change::Status { key: key.clone(), status, when: Precondition::same(entry) });
    }
    if let Some(at) = tally.next_expiry(now.wall) {
        plan.requeue_after(Duration::from_micros(at.0.abs_diff(now.wall.0)) + REQUEUE_MARGIN);
    }
    plan
}

/// Returns the quotas of a namespace in which an object was created or deleted, or may have changed its usage, or
/// whose [`KeptData`] has changed.
pub fn quotas_in_namespace(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    let key = event.key();
    if *key.kind == kinds::NODE {
        let [old, new] = [&event.old, &event.new].map(|node| node.as_deref().map(KeptData::of).unwrap_or_default());
        let changed = old.namespaces().chain(new.namespaces()).filter(|it| old.costs(it) != new.costs(it));
        let quotas = changed.flat_map(|namespace| view.list(&kinds::RESOURCE_QUOTA, Some(namespace.as_str())));
        return quotas.map(|quota| quota.key.clone()).collect();
    }
    let counts = event.old.is_some() != event.new.is_some() || may_grow(key.kind);
    if !counts || !is_counted(key.kind) || view.tally(&key.namespace).is_none() {
        return Vec::new();
    }
    view.list(&kinds::RESOURCE_QUOTA, Some(&key.namespace)).map(|quota| quota.key.clone()).collect()
}
