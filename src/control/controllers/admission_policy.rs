//! ValidatingAdmissionPolicy status controller: reports the observed generation and the type errors of its expressions.

use serde_json::json;

use skein_base::time::Now;
use skein_object::Key;
use skein_object::admission::status::type_checking;
use skein_state::store::{Change, Precondition, Snapshot};

use super::Plan;

/// Type-checks the policy at `key`, once for each generation.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let mut plan = Plan::default();
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return plan };
    let policy = entry.value();
    let generation = &policy["metadata"]["generation"];
    if policy["status"]["observedGeneration"].as_i64() < generation.as_i64() {
        let mut status = json!({"observedGeneration": generation, "typeChecking": type_checking(&policy["spec"])});
        if let Some(conditions) = policy["status"].get("conditions") {
            status["conditions"] = conditions.clone();
        }
        plan.changes.push(Change::Status { key: key.clone(), status, when: Precondition::same(entry) });
    }
    plan
}
