//! Client-only validation of disruption budgets, and of priority and runtime classes.

use std::collections::BTreeSet;

use serde_json::json;

use super::field::{Causes, Field};
use super::frozen::pod;
use super::{frozen, meta, names};

/// Checks the status of a PodDisruptionBudget.
pub(super) fn budget_status(root: &Field<'_>, causes: &mut Causes) {
    let status = root.child("status");
    meta::conditions(&status.child("conditions"), causes);
    for count in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        causes.not_negative(&status.child(count));
    }
}

/// Checks a PriorityClass update.
pub(super) fn priority_class_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    if new.child("value").number().unwrap_or_default() != old.child("value").number().unwrap_or_default() {
        causes.forbidden(&new.child("value"), "may not be changed in an update.");
    }
    causes.immutable(&new.child("preemptionPolicy"), &old.child("preemptionPolicy"));
}

/// Checks a RuntimeClass.
pub(super) fn runtime_class(root: &Field<'_>, causes: &mut Causes) {
    causes.each(&root.child("handler"), names::dns_label);
    let overhead = root.child("overhead").child("podFixed");
    let requirements = json!({"limits": overhead.value});
    pod::requirements(&Field::root(&requirements).named("overhead"), causes);
    let scheduling = root.child("scheduling");
    frozen::meta::labels(&scheduling.child("nodeSelector"), causes);
    let tolerations = scheduling.child("tolerations");
    pod::tolerations(&tolerations.named(tolerations.child("tolerations").path), causes);
    let mut seen = BTreeSet::new();
    for toleration in tolerations.items() {
        if !seen.insert(["key", "operator", "value", "effect"].map(|name| toleration.child(name).text())) {
            causes.duplicate(&toleration);
        }
    }
}
