//! Frozen defaults of RBAC, webhook, admission policy, autoscaler, limit and quota kinds.

use serde_json::{Value, json};

use super::fill::{each, ensure_object, fill, fill_text, object_mut, resources, text_of};

const RBAC: &str = "rbac.authorization.k8s.io";

/// Sets the default API groups in a RoleBinding or ClusterRoleBinding.
pub(super) fn binding(object: &mut Value) {
    let Some(binding) = object.as_object_mut() else { return };
    if let Some(role) = object_mut(binding, "roleRef") {
        fill_text(role, "apiGroup", RBAC);
    }
    for subject in each(binding, "subjects") {
        if matches!(text_of(subject, "kind"), "User" | "Group") {
            fill_text(subject, "apiGroup", RBAC);
        }
    }
}

/// Sets the defaults of a HorizontalPodAutoscaler in its storage version.
pub(super) fn autoscaler(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    fill(spec, "minReplicas", 1);
    if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        let target = json!({"type": "Utilization", "averageUtilization": 80});
        spec.insert("metrics".into(), json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
    }
    let Some(behavior) = object_mut(spec, "behavior") else { return };
    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    let (up, down) = (json!([pods, percent]), json!([percent]));
    if let Some(rules) = ensure_object(behavior, "scaleUp") {
        fill(rules, "stabilizationWindowSeconds", 0);
        fill(rules, "selectPolicy", "Max");
        fill(rules, "policies", up);
    }
    if let Some(rules) = ensure_object(behavior, "scaleDown") {
        fill(rules, "selectPolicy", "Max");
        fill(rules, "policies", down);
    }
}

/// Sets the defaults of a LimitRange. For containers, `default` falls back to `max`, and `defaultRequest` to `default`
/// and then `min`.
pub(super) fn limit_range(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    for item in each(spec, "limits") {
        for list in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
            resources(item, list);
        }
        if text_of(item, "type") != "Container" {
            continue;
        }
        for (from, to) in [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")] {
            let given = item.get(from).and_then(Value::as_object).cloned().unwrap_or_default();
            if let Some(to) = ensure_object(item, to).filter(|_| !given.is_empty()) {
                given.into_iter().for_each(|(name, amount)| fill(to, &name, amount));
            }
        }
        item.retain(|name, value| {
            !name.starts_with("default") || value.as_object().is_none_or(|list| !list.is_empty())
        });
    }
}

/// Sets the defaults of a PriorityClass.
pub(super) fn priority_class(object: &mut Value) {
    if let Some(class) = object.as_object_mut() {
        fill(class, "preemptionPolicy", "PreemptLowerPriority");
    }
}

/// Canonicalizes the quantities of a ResourceQuota.
pub(super) fn quota(object: &mut Value) {
    for part in ["spec", "status"] {
        if let Some(part) = object.as_object_mut().and_then(|o| object_mut(o, part)) {
            resources(part, "hard");
            resources(part, "used");
        }
    }
}
