//! Frozen validation of disruption budgets and priority classes.

use crate::classes;
use crate::validation::field::{Causes, Field};

use super::{apps, names, selector};

/// Checks a PodDisruptionBudget.
pub(super) fn budget(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let (min, max) = (spec.child("minAvailable"), spec.child("maxUnavailable"));
    if min.is_set() && max.is_set() {
        causes.invalid_as(&spec, &spec.value.to_string(), "minAvailable and maxUnavailable cannot be both set");
    }
    for amount in [&min, &max] {
        apps::number_or_percent(amount, causes);
        if names::percent_value(amount.text()).is_some_and(|percent| percent > 100) {
            causes.invalid(amount, "must not be greater than 100%");
        }
    }
    let unhealthy = spec.child("unhealthyPodEvictionPolicy");
    if unhealthy.is_set() && !["AlwaysAllow", "IfHealthyBudget"].contains(&unhealthy.text()) {
        causes.not_supported(&unhealthy, &["AlwaysAllow", "IfHealthyBudget"]);
    }
    selector::label_selector(&spec.child("selector"), causes);
}

/// Checks a PriorityClass.
pub(super) fn priority_class(root: &Field<'_>, causes: &mut Causes) {
    const MAX_USER_PRIORITY: i64 = 1_000_000_000;
    let (name, value) = (root.child("metadata").child("name"), root.child("value"));
    if name.text().starts_with("system-") {
        if let Some(mismatch) = built_in_mismatch(root, name.text()) {
            let why = "priority class names with 'system-' prefix are reserved for system use only. error: ";
            causes.forbidden(&name, &format!("{why}{mismatch}"));
        }
    } else if value.number().is_some_and(|n| n > MAX_USER_PRIORITY) {
        let why = format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}");
        causes.forbidden(&value, &why);
    }
    let policy = root.child("preemptionPolicy");
    if policy.is_set() {
        causes.one_of(&policy, &["PreemptLowerPriority", "Never"]);
    }
}

/// Returns how a `system-` class differs from the built-in class of that name, if it does.
fn built_in_mismatch(root: &Field<'_>, name: &str) -> Option<String> {
    let Some((_, value, _)) = classes::BUILT_IN.iter().find(|(known, ..)| *known == name) else {
        return Some(format!("{name} is not a known system priority class"));
    };
    if root.child("value").number() != Some(*value) {
        return Some(format!("value of {name} PriorityClass must be {value}"));
    }
    root.child("globalDefault").is_true().then(|| format!("globalDefault of {name} PriorityClass must be false"))
}
