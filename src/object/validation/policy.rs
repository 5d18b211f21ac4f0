//! Validation of disruption budgets, RBAC, autoscalers, APIServices, CSRs, and priority and runtime classes
//! (`pkg/apis/{policy,rbac,autoscaling,scheduling,node}/validation`).

use serde_json::Value;

use crate::classes;

use super::field::{Causes, Field, quoted, same};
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

/// Checks a Role or ClusterRole.
pub(super) fn role(root: &Field<'_>, namespaced: bool, causes: &mut Causes) {
    for rule in root.child("rules").items() {
        if rule.child("verbs").len() == 0 {
            causes.required(&rule.child("verbs"), "verbs must contain at least one value");
        }
        let urls = rule.child("nonResourceURLs");
        if urls.len() > 0 {
            if namespaced {
                causes.invalid(&urls, "namespaced rules cannot apply to non-resource URLs");
            }
            if rule.child("apiGroups").len() + rule.child("resources").len() + rule.child("resourceNames").len() > 0 {
                causes.invalid(&urls, "rules cannot apply to both regular resources and non-resource URLs");
            }
            continue;
        }
        if rule.child("apiGroups").len() == 0 {
            causes.required(&rule.child("apiGroups"), "resource rules must supply at least one api group");
        }
        if rule.child("resources").len() == 0 {
            causes.required(&rule.child("resources"), "resource rules must supply at least one resource");
        }
    }
    for term in root.child("aggregationRule").child("clusterRoleSelectors").items() {
        selector::label_selector(&term, causes);
    }
}

const RBAC: &str = "rbac.authorization.k8s.io";

/// Checks a RoleBinding or ClusterRoleBinding.
pub(super) fn binding(root: &Field<'_>, namespaced: bool, causes: &mut Causes) {
    let role = root.child("roleRef");
    if role.child("apiGroup").text() != RBAC {
        causes.not_supported(&role.child("apiGroup"), &[RBAC]);
    }
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    if !kinds.contains(&role.child("kind").text()) {
        causes.not_supported(&role.child("kind"), kinds);
    }
    let name = role.child("name");
    if name.text().is_empty() {
        causes.required(&name, "");
    } else {
        causes.invalid_each(&name, names::path_segment(name.text()));
    }
    for subject in root.child("subjects").items() {
        let (name, group) = (subject.child("name"), subject.child("apiGroup"));
        if name.text().is_empty() {
            causes.required(&name, "");
        }
        match subject.child("kind").text() {
            "ServiceAccount" => {
                if !name.text().is_empty() {
                    causes.invalid_each(&name, names::dns_subdomain(name.text()));
                }
                if !group.text().is_empty() {
                    causes.not_supported(&group, &[""]);
                }
                // In a RoleBinding, the namespace defaults to that of the binding.
                if !namespaced && subject.child("namespace").text().is_empty() {
                    causes.required(&subject.child("namespace"), "");
                }
            }
            "User" | "Group" if group.text() == RBAC => {}
            "User" | "Group" => causes.not_supported(&group, &[RBAC]),
            _ => causes.not_supported(&subject.child("kind"), &["ServiceAccount", "User", "Group"]),
        }
    }
}

/// Checks that `roleRef` is unchanged. Otherwise permission to bind one role would allow binding another.
pub(super) fn binding_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (now, was) = (new.child("roleRef"), old.child("roleRef"));
    if !same(now.value, was.value) {
        let text = |name: &str| quoted(now.child(name).text());
        let shown =
            format!("rbac.RoleRef{{APIGroup:{}, Kind:{}, Name:{}}}", text("apiGroup"), text("kind"), text("name"));
        causes.invalid_as(&now, &shown, "cannot change roleRef");
    }
}

/// Checks a HorizontalPodAutoscaler.
pub(super) fn autoscaler(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let (min, max) = (spec.child("minReplicas"), spec.child("maxReplicas"));
    causes.not_negative(&min);
    let needs_no_pod = |metric: Field<'_>| ["Object", "External"].contains(&metric.child("type").text());
    if min.number() == Some(0) && !spec.child("metrics").items().any(needs_no_pod) {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        causes.forbidden(&spec.child("metrics"), why);
    }
    if max.number().unwrap_or_default() < 1 {
        let shown = max.number().unwrap_or_default().to_string();
        causes.invalid_as(&max, &shown, "must be greater than 0");
    } else if min.number().is_some_and(|n| max.number().is_some_and(|max| max < n)) {
        causes.invalid(&max, "must be greater than or equal to `minReplicas`");
    }
    let target = spec.child("scaleTargetRef");
    for name in ["kind", "name"].map(|name| target.child(name)) {
        if name.text().is_empty() {
            causes.required(&name, "");
        } else {
            causes.invalid_each(&name, names::path_segment(name.text()));
        }
    }
    for metric in spec.child("metrics").items() {
        let types = ["ContainerResource", "External", "Object", "Pods", "Resource"];
        causes.one_of(&metric.child("type"), &types);
        let mut chars = metric.child("type").text().chars();
        let member: String = chars.next().map(|c| c.to_ascii_lowercase()).into_iter().chain(chars).collect();
        if types.contains(&metric.child("type").text()) && !metric.has(&member) {
            causes.required(&metric.child(&member), "must populate information for the given metric source");
        }
    }
}

/// Checks an APIService.
pub(super) fn api_service(root: &Field<'_>, causes: &mut Causes) {
    let (spec, name) = (root.child("spec"), root.child("metadata").child("name"));
    let (version, service, skip_verify) =
        (spec.child("version"), spec.child("service"), spec.child("insecureSkipTLSVerify"));
    let wanted = format!("{}.{}", version.text(), spec.child("group").text());
    if name.text() != wanted {
        causes.invalid(&name, &format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
    }
    causes.invalid_each(&version, names::dns1035_label(version.text()));
    if skip_verify.is_true() && !spec.child("caBundle").text().is_empty() {
        causes.invalid(&skip_verify, "may not be true if caBundle is present");
    }
    if service.is_set() {
        let parts = ["namespace", "name"].map(|part| service.child(part));
        parts.iter().filter(|part| part.text().is_empty()).for_each(|part| causes.required(part, ""));
        let port = service.child("port");
        causes.invalid_each(&port, names::port_number(port.number().unwrap_or_default()));
    }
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

/// Checks a PriorityClass update.
pub(super) fn priority_class_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    if new.child("value").value != old.child("value").value {
        causes.forbidden(&new.child("value"), "may not be changed in an update.");
    }
    causes.immutable(&new.child("preemptionPolicy"), &old.child("preemptionPolicy"));
}

/// Warns that a RuntimeClass's handler is ignored, so that a user who requests a sandbox knows that there is none.
pub(super) fn runtime_class_warnings(object: &Value) -> Vec<String> {
    let handler = object["handler"].as_str().unwrap_or_default();
    if handler == "runc" {
        return Vec::new();
    }
    vec![format!("handler: {handler:?} is ignored: pods of this class run in Docker's default runtime")]
}

/// Checks a CertificateSigningRequest.
pub(super) fn signing_request(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    if spec.child("usages").len() == 0 {
        causes.required(&spec.child("usages"), "");
    }
    let signer = spec.child("signerName");
    if signer.text().is_empty() {
        causes.required(&signer, "");
    } else if signer.text().split_once('/').is_none_or(|(domain, path)| !domain.contains('.') || path.is_empty()) {
        causes.invalid(&signer, "must be a fully qualified domain and path of the form \"example.com/signer-name\"");
    }
    let duration = spec.child("expirationSeconds");
    if duration.number().is_some_and(|n| n < 600) {
        causes.invalid(&duration, "may not specify a duration less than 600 seconds (10 minutes)");
    }
    if spec.child("request").text().is_empty() {
        causes.invalid_as(&spec.child("request"), "\"\"", "PEM block type must be CERTIFICATE REQUEST");
    }
}

/// Checks that a status update keeps the `Approved` or `Denied` condition set through `/approval`.
pub(super) fn signing_request_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let of = |root: &Field<'_>, kind: &str| -> Vec<Value> {
        let conditions = root.child("status").child("conditions");
        conditions.items().filter(|c| c.child("type").text() == kind).map(|c| c.value.clone()).collect()
    };
    let conditions = new.child("status").child("conditions");
    for kind in ["Approved", "Denied"] {
        let (now, was) = (of(new, kind), of(old, kind));
        if !was.is_empty() && now.is_empty() {
            causes.forbidden(&conditions, &format!("updates may not remove a condition of type {kind:?}"));
        }
    }
    if !of(new, "Approved").is_empty() && !of(new, "Denied").is_empty() {
        causes.invalid(&conditions, "Approved and Denied conditions are mutually exclusive");
    }
}
