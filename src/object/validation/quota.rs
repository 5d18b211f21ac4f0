//! Validation of ResourceQuotas and LimitRanges. These rules are newer than the kinds, so they apply only to client
//! writes and never to merges.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Quantity;

use super::field::{Causes, Field, quoted};
use super::frozen::pod;
use super::names;

/// Standard quota resources, whose names have no domain prefix.
const QUOTA_RESOURCES: [&str; 19] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
/// The standard resources that a scoped quota may limit.
const SCOPED_RESOURCES: [&str; 7] =
    ["pods", "cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];

fn is_limited(name: &str) -> bool {
    QUOTA_RESOURCES.contains(&name) || name.starts_with("hugepages-") || name.starts_with("requests.hugepages-")
}

/// Checks a resource name.
fn resource(name: &str, amount: &Field<'_>, causes: &mut Causes) {
    let errors = names::qualified_name(name);
    if errors.is_empty() && !name.contains('/') && !is_limited(name) && name != "storage" {
        causes.invalid_as(amount, &quoted(name), "must be a standard resource type or fully qualified");
    }
    for error in errors {
        causes.invalid_as(amount, &quoted(name), &error);
    }
}

/// Checks a ResourceQuota.
pub(super) fn quota(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let hard = spec.child("hard");
    resource_list(&hard, causes);
    let scopes = spec.child("scopes");
    let given: Vec<&str> = scopes.items().map(|scope| scope.text()).collect();
    check_scopes(&scopes, None, &given, &hard, causes);
    let expressions = spec.child("scopeSelector").child("matchExpressions");
    let given: Vec<&str> = expressions.items().map(|scope| scope.child("scopeName").text()).collect();
    check_scopes(&expressions, Some(&expressions.child("scopeName")), &given, &hard, causes);
    expressions.items().for_each(|scope| expression(&expressions, &scope, causes));
}

fn resource_list(list: &Field<'_>, causes: &mut Causes) {
    for (name, amount) in list.entries() {
        resource(name, &amount, causes);
        if !name.contains('/') && !is_limited(name) {
            causes.invalid_as(&amount, &quoted(name), "must be a standard resource for quota");
        }
        pod::resource_value(name, &amount, causes);
        let counts = QUOTA_RESOURCES[10..].contains(&name);
        if counts && name != "pods" && Quantity::of(amount.value).is_ok_and(|amount| !amount.is_integer()) {
            causes.invalid(&amount, "must be an integer");
        }
    }
}

/// Checks the status of a ResourceQuota.
pub(super) fn quota_status(root: &Field<'_>, causes: &mut Causes) {
    for list in ["hard", "used"] {
        resource_list(&root.child("status").child(list), causes);
    }
}

/// Checks that scopes are known, compatible with each other, and applicable to the resources in `hard`. An unknown
/// scope is reported on `name` if given, and otherwise on `all`.
fn check_scopes(all: &Field<'_>, name: Option<&Field<'_>>, given: &[&str], hard: &Field<'_>, causes: &mut Causes) {
    for scope in given {
        if !SCOPES.contains(scope) {
            match name {
                Some(name) => causes.invalid_as(name, &quoted(scope), "unsupported scope"),
                None => causes.invalid(all, "unsupported scope"),
            }
            continue;
        }
        let fits = |name: &str| match *scope {
            "BestEffort" => name == "pods",
            "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&name),
            _ => SCOPED_RESOURCES.contains(&name),
        };
        if hard.entries().any(|(name, _)| is_limited(name) && !fits(name)) {
            causes.invalid(all, "unsupported scope applied to resource");
        }
    }
    for [one, other] in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if given.contains(&one) && given.contains(&other) {
            causes.invalid(all, "conflicting scopes");
        }
    }
}

fn expression(all: &Field<'_>, scope: &Field<'_>, causes: &mut Causes) {
    let (name, operator, values) = (scope.child("scopeName"), scope.child("operator"), scope.child("values"));
    if SCOPES.contains(&name.text())
        && !["PriorityClass", "VolumeAttributesClass"].contains(&name.text())
        && operator.text() != "Exists"
    {
        let why = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                   ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort \
                   or ResourceQuotaScopeCrossNamespacePodAffinity";
        causes.invalid_as(&all.child("operator"), &quoted(operator.text()), why);
    }
    match operator.text() {
        "In" | "NotIn" if values.len() == 0 => {
            let why = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
            causes.required(&all.child("values"), why);
        }
        "Exists" | "DoesNotExist" if values.len() > 0 => {
            let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            causes.invalid_as(&all.child("values"), &values.value.to_string(), why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => causes.invalid_as(&all.child("operator"), &quoted(other), "not a valid selector operator"),
    }
}

/// Checks a ResourceQuota update. Its scopes are immutable.
pub(super) fn quota_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let [new, old] = [new, old].map(|quota| quota.child("spec").child("scopes"));
    let [after, before] = [&new, &old].map(|scopes| scopes.items().map(|scope| scope.text()).collect::<BTreeSet<_>>());
    if after != before {
        causes.invalid(&new, "field is immutable");
    }
}

/// Checks a LimitRange.
pub(super) fn limit_range(root: &Field<'_>, causes: &mut Causes) {
    let mut types = Vec::new();
    for item in root.child("spec").child("limits").items() {
        let kind = item.child("type");
        let errors = names::qualified_name(kind.text());
        let is_known =
            kind.text().contains('/') || ["Pod", "Container", "PersistentVolumeClaim"].contains(&kind.text());
        if errors.is_empty() && !is_known {
            causes.invalid_as(&kind, &quoted(kind.text()), "must be a standard limit type or fully qualified");
        }
        causes.invalid_each(&kind, errors);
        if types.contains(&kind.text()) {
            causes.duplicate(&kind);
        }
        types.push(kind.text());
        if kind.text() == "Pod" {
            for list in ["default", "defaultRequest"].map(|list| item.child(list)).iter().filter(|list| list.len() > 0)
            {
                causes.forbidden(list, "may not be specified when `type` is 'Pod'");
            }
        }
        let has_storage = |list: &str| item.child(list).has("storage");
        if kind.text() == "PersistentVolumeClaim" && !has_storage("min") && !has_storage("max") {
            let why = "either minimum or maximum storage value is required, but neither was provided";
            causes.required(&item.child("limits"), why);
        }
        for list in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
            for (name, amount) in item.child(list).entries() {
                if let Err(why) = Quantity::of(amount.value) {
                    causes.invalid(&amount, &why.to_string());
                }
                match kind.text() {
                    "Pod" | "Container" => pod::container_resource(name, &amount, causes),
                    _ => resource(name, &amount, causes),
                }
            }
        }
        amounts(&item, causes);
    }
}

/// Checks that the bounds and defaults of each resource are consistent.
fn amounts(item: &Field<'_>, causes: &mut Causes) {
    // Each row: the lower and the higher field, the field to report, and the two names used in the message.
    const ORDER: [(&str, &str, &str, &str, &str); 6] = [
        ("min", "max", "min", "min value", "max value"),
        ("min", "defaultRequest", "defaultRequest", "min value", "default request value"),
        ("defaultRequest", "max", "defaultRequest", "default request value", "max value"),
        ("defaultRequest", "default", "defaultRequest", "default request value", "default limit value"),
        ("min", "default", "default", "min value", "default value"),
        ("default", "max", "default", "default value", "max value"),
    ];
    let amount = |list: &str, name: &str| -> Option<Quantity> {
        let value: &Value = item.child(list).value.get(name)?;
        Quantity::of(value).ok()
    };
    for (lower, higher, reported, less_name, more_name) in ORDER {
        // For an invalid default limit, upstream shows the violated bound as the value.
        let shown = if reported != "default" {
            reported
        } else if lower == "default" {
            higher
        } else {
            lower
        };
        for (name, _) in item.child(lower).entries() {
            let (Some(less), Some(more)) = (amount(lower, name), amount(higher, name)) else { continue };
            if less > more {
                let shown = amount(shown, name).unwrap_or_default().to_string();
                let why = format!("{less_name} {less} is greater than {more_name} {more}");
                causes.invalid_as(&item.child(reported).key(name), &quoted(&shown), &why);
            }
        }
    }
    for (name, field) in item.child("defaultRequest").entries().filter(|(name, _)| !pod::may_be_overcommitted(name)) {
        let (Some(limit), Some(request)) = (amount("default", name), amount("defaultRequest", name)) else { continue };
        if limit != request {
            let why = format!("default value {limit} must equal to defaultRequest value {request} in {name}");
            causes.invalid_as(&field, &quoted(&request.to_string()), &why);
        }
    }
    for (name, field) in item.child("maxLimitRequestRatio").entries() {
        let Some(ratio) = amount("maxLimitRequestRatio", name) else { continue };
        if ratio < Quantity::units(1) {
            causes.invalid_as(&field, &quoted(&ratio.to_string()), &format!("ratio {ratio} is less than 1"));
        }
        if let (Some(min), Some(max)) = (amount("min", name), amount("max", name)) {
            let widest = max.as_f64() / min.as_f64();
            if ratio.as_f64() > widest {
                let why = format!("ratio {ratio} is greater than max/min = {widest:.6}");
                causes.invalid_as(&field, &quoted(&ratio.to_string()), &why);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_client_create, on_client_update, on_update};
    use crate::{Kind, kinds};

    fn errors(kind: &'static Kind, spec: &Value) -> Vec<String> {
        on_client_create(kind, &json!({"metadata": {"name": "x"}, "spec": spec}))
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn quota_resources_and_scopes_are_checked() {
        let good = json!({"hard": {"pods": "1", "requests.nvidia.com/gpu": "2", "count/widgets.example.com": "3",
            "gold.storageclass.storage.k8s.io/requests.storage": "5Gi", "services.nodeports": "0"}});
        assert_eq!(errors(&kinds::RESOURCE_QUOTA, &good), Vec::<String>::new());
        let table = [
            (
                json!({"hard": {"pods": "-1"}}),
                "spec.hard[pods]: Invalid value: \"-1\": must be greater than or equal to 0",
            ),
            (json!({"hard": {"secrets": "1500m"}}), "spec.hard[secrets]: Invalid value: \"1500m\": must be an integer"),
            (
                json!({"hard": {"services": "1"}, "scopes": ["Terminating"]}),
                "spec.scopes: Invalid value: [\"Terminating\"]: unsupported scope applied to resource",
            ),
            (
                json!({"hard": {"requests.memory": "1", "requests.storage": "1"}, "scopes": ["CrossNamespacePodAffinity"]}),
                "spec.scopes: Invalid value: [\"CrossNamespacePodAffinity\"]: unsupported scope applied to resource",
            ),
            (json!({"scopes": ["Often"]}), "spec.scopes: Invalid value: [\"Often\"]: unsupported scope"),
            (
                json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}]}}),
                "spec.scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is \
                 'In' or 'NotIn' for scope selector",
            ),
        ];
        for (spec, text) in table {
            assert_eq!(errors(&kinds::RESOURCE_QUOTA, &spec), [text], "{spec}");
        }
        let messages = ["must be a standard resource type or fully qualified", "must be a standard resource for quota"];
        let messages = messages.map(|why| format!("spec.hard[podz]: Invalid value: \"podz\": {why}"));
        assert_eq!(errors(&kinds::RESOURCE_QUOTA, &json!({"hard": {"podz": "1"}})), messages);
        let [old, new] = ["BestEffort", "Terminating"].map(|scope| json!({"spec": {"scopes": [scope]}}));
        assert_eq!(on_update(&kinds::RESOURCE_QUOTA, &old, &old), []);
        let messages = on_update(&kinds::RESOURCE_QUOTA, &new, &old);
        assert_eq!(messages[0].to_string(), "spec.scopes: Invalid value: [\"Terminating\"]: field is immutable");
    }

    #[test]
    fn existing_invalid_quota_can_be_updated() {
        let old = json!({"metadata": {"name": "x"}, "spec": {"hard": {"podz": "1"}}});
        let mut new = old.clone();
        new["metadata"]["labels"] = json!({"a": "b"});
        new["spec"]["hard"]["pods"] = "2".into();
        assert_eq!(on_client_update(&kinds::RESOURCE_QUOTA, &new, &old), []);
        assert_eq!(on_update(&kinds::RESOURCE_QUOTA, &new, &old), [], "merges skip these rules");
        new["spec"]["hard"]["pods"] = "-2".into();
        assert_eq!(on_client_update(&kinds::RESOURCE_QUOTA, &new, &old).len(), 1);
    }

    #[test]
    fn limit_range_bounds_must_be_consistent() {
        let items = |item: Value| json!({"limits": [item]});
        let good = json!({"type": "Container", "min": {"cpu": "1"}, "max": {"cpu": "4"}, "default": {"cpu": "3"},
            "defaultRequest": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "4"}});
        assert_eq!(errors(&kinds::LIMIT_RANGE, &items(good)), Vec::<String>::new());
        let table = [
            (
                json!({"type": "Pod", "min": {"cpu": "2"}, "max": {"cpu": "1"}}),
                "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
            ),
            (
                json!({"type": "Container", "max": {"cpu": "1"}, "default": {"cpu": "2"}}),
                "spec.limits[0].default[cpu]: Invalid value: \"1\": default value 2 is greater than max value 1",
            ),
            (
                json!({"type": "Container", "default": {"a.com/gpu": "2"}, "defaultRequest": {"a.com/gpu": "1"}}),
                "spec.limits[0].defaultRequest[a.com/gpu]: Invalid value: \"1\": default value 2 must equal to defaultRequest \
                 value 1 in a.com/gpu",
            ),
            (
                json!({"type": "Pod", "max": {"storage": "1Gi"}}),
                "spec.limits[0].max[storage]: Invalid value: \"storage\": must be a standard resource for containers",
            ),
            (
                json!({"type": "Pod", "default": {"cpu": "2"}}),
                "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'",
            ),
            (
                json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "500m"}}),
                "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"500m\": ratio 500m is less than 1",
            ),
            (
                json!({"type": "PersistentVolumeClaim"}),
                "spec.limits[0].limits: Required value: either minimum or maximum storage value is required, but neither was \
                 provided",
            ),
            (
                json!({"type": "Cup"}),
                "spec.limits[0].type: Invalid value: \"Cup\": must be a standard limit type or fully qualified",
            ),
        ];
        for (item, text) in table {
            assert_eq!(errors(&kinds::LIMIT_RANGE, &items(item)), [text]);
        }
    }
}
