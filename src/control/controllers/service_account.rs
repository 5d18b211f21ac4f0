//! ServiceAccount controller: creates the account `default` in every namespace, for pods that name none.

use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_state::store::{Change, Snapshot, WatchEvent};

use super::{Plan, is_namespace_active};

/// Name of the default ServiceAccount.
pub const DEFAULT: &str = "default";

/// Creates the default ServiceAccount of the namespace at `key` if it is missing.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let mut plan = Plan::default();
    let account = Key::new(&kinds::SERVICE_ACCOUNT, key.name.clone(), DEFAULT);
    if is_namespace_active(view, &key.name) && view.get(&account).is_none() {
        let metadata = json!({"name": DEFAULT, "namespace": key.name});
        let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
        plan.changes.push(Change::Create { key: account, object });
    }
    plan
}

/// Returns the namespace of a deleted ServiceAccount.
pub fn namespace_of_deleted(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    if event.new.is_some() { Vec::new() } else { vec![Key::cluster(&kinds::NAMESPACE, &event.key().namespace)] }
}
