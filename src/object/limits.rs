//! The `LimitRanger` admission plugin, with upstream's rules and messages. It applies a namespace's default requests
//! and limits, and enforces its minimums and maximums on containers, pods and claims.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, LimitRange, LimitRangeItem, PersistentVolumeClaim, Pod};
use serde_json::{Value, json};

use super::fit::{Resources, amounts, without_overhead};
use super::{Kind, Quantity, kinds};

/// Annotation that lists the defaults applied to a pod.
const LIMIT_RANGER_ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Returns whether LimitRanges apply to objects of `kind`.
pub fn applies_to(kind: &Kind) -> bool {
    *kind == kinds::POD || *kind == kinds::PERSISTENT_VOLUME_CLAIM
}

/// Applies the default requests and limits of `range` to a new pod. Returns whether the pod changed.
pub fn apply_defaults(range: &LimitRange, pod: &mut Value) -> bool {
    let (mut requests, mut limits) = (Resources::new(), Resources::new());
    for item in items(range, "Container") {
        requests.extend(amounts(item.default_request.as_ref()));
        limits.extend(amounts(item.default.as_ref()));
    }
    let mut applied = Vec::new();
    for (list, what) in [("containers", "container"), ("initContainers", "init container")] {
        // Use `get_mut`, because mutable indexing would insert the missing list.
        for container in pod["spec"].get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            for (part, defaults) in [("requests", &requests), ("limits", &limits)] {
                let given = fill(container, part, defaults);
                if !given.is_empty() {
                    let name = container["name"].as_str().unwrap_or_default();
                    let part = part.trim_end_matches('s');
                    applied.push(format!("{} {part} for {what} {name}", given.join(", ")));
                }
            }
        }
    }
    if applied.is_empty() {
        return false;
    }
    if !pod["metadata"]["annotations"].is_object() {
        pod["metadata"]["annotations"] = json!({});
    }
    pod["metadata"]["annotations"][LIMIT_RANGER_ANNOTATION] =
        format!("LimitRanger plugin set: {}", applied.join("; ")).into();
    true
}

fn fill(container: &mut Value, part: &str, defaults: &Resources) -> Vec<String> {
    let stated = |name: &String| container["resources"][part].get(name).is_some();
    let missing: Vec<String> = defaults.keys().filter(|name| !stated(name)).cloned().collect();
    for name in &missing {
        container["resources"][part][name] = defaults[name].to_string().into();
    }
    missing
}

/// Returns the error message if `new` violates `range`. `old` is the previous object, or null on creation; unchanged
/// requests stay allowed.
pub fn violation(range: &LimitRange, kind: &Kind, new: &Value, old: &Value) -> Option<String> {
    let mut errors = Vec::new();
    if *kind == kinds::POD && old.is_null() {
        check_pod(range, &crate::json::typed::<Pod>(new)?, &mut errors);
    } else if *kind == kinds::PERSISTENT_VOLUME_CLAIM && !old["metadata"]["deletionTimestamp"].is_string() {
        let requests_of = |object: &Value| {
            let claim = crate::json::typed::<PersistentVolumeClaim>(object).unwrap_or_default();
            amounts(claim.spec.and_then(|spec| spec.resources?.requests).as_ref())
        };
        let (new, old) = (requests_of(new), requests_of(old));
        if new != old {
            items(range, "PersistentVolumeClaim").for_each(|item| check_claim(item, &new, &mut errors));
        }
    }
    let mut seen = BTreeSet::new();
    errors.retain(|error| seen.insert(error.clone()));
    match errors.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        many => Some(format!("[{}]", many.join(", "))),
    }
}

fn items<'a>(range: &'a LimitRange, of: &'a str) -> impl Iterator<Item = &'a LimitRangeItem> {
    range.spec.iter().flat_map(|spec| &spec.limits).filter(move |item| item.type_ == of)
}

fn check_pod(range: &LimitRange, pod: &Pod, errors: &mut Vec<String>) {
    let Some(spec) = &pod.spec else { return };
    for item in range.spec.iter().flat_map(|spec| &spec.limits) {
        match item.type_.as_str() {
            "Container" => {
                for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
                    check_item(item, &container_resources(container), errors);
                }
            }
            "Pod" => check_item(item, &without_overhead(spec), errors),
            _ => {}
        }
    }
}

fn container_resources(container: &Container) -> [Resources; 2] {
    let resources = container.resources.as_ref();
    [resources.and_then(|r| r.requests.as_ref()), resources.and_then(|r| r.limits.as_ref())].map(amounts)
}

fn check_item(item: &LimitRangeItem, [requests, limits]: &[Resources; 2], errors: &mut Vec<String>) {
    for (name, min) in amounts(item.min.as_ref()) {
        errors.extend(min_constraint(item, &name, min, requests.get(&name), limits.get(&name)));
    }
    for (name, max) in amounts(item.max.as_ref()) {
        errors.extend(max_constraint(item, &name, max, requests.get(&name), limits.get(&name)));
    }
    for (name, max) in amounts(item.max_limit_request_ratio.as_ref()) {
        errors.extend(ratio_constraint(item, &name, max, requests.get(&name), limits.get(&name)));
    }
}

/// Checks a claim against `item`. Only its requests count.
fn check_claim(item: &LimitRangeItem, requests: &Resources, errors: &mut Vec<String>) {
    for (name, min) in amounts(item.min.as_ref()) {
        errors.extend(min_constraint(item, &name, min, requests.get(&name), None));
    }
    for (name, max) in amounts(item.max.as_ref()) {
        let limit = format!("maximum {name} usage per {} is {max}", item.type_);
        match requests.get(&name) {
            None => errors.push(format!("{limit}.  No request is specified")),
            Some(request) if *request > max => errors.push(format!("{limit}, but request is {request}")),
            Some(_) => {}
        }
    }
}

type Amount<'a> = Option<&'a Quantity>;

fn min_constraint(item: &LimitRangeItem, name: &str, min: Quantity, request: Amount, limit: Amount) -> Option<String> {
    let text = format!("minimum {name} usage per {} is {min}", item.type_);
    match (request, limit) {
        (None, _) => Some(format!("{text}.  No request is specified")),
        (Some(request), _) if *request < min => Some(format!("{text}, but request is {request}")),
        (_, Some(limit)) if *limit < min => Some(format!("{text}, but limit is {limit}")),
        _ => None,
    }
}

fn max_constraint(item: &LimitRangeItem, name: &str, max: Quantity, request: Amount, limit: Amount) -> Option<String> {
    let text = format!("maximum {name} usage per {} is {max}", item.type_);
    match (request, limit) {
        (_, None) => Some(format!("{text}.  No limit is specified")),
        (_, Some(limit)) if *limit > max => Some(format!("{text}, but limit is {limit}")),
        (Some(request), _) if *request > max => Some(format!("{text}, but request is {request}")),
        _ => None,
    }
}

fn ratio_constraint(
    item: &LimitRangeItem,
    name: &str,
    max: Quantity,
    request: Amount,
    limit: Amount,
) -> Option<String> {
    let text = format!("{name} max limit to request ratio per {} is {max}", item.type_);
    let Some(request) = request.filter(|request| !request.is_zero()) else {
        return Some(format!("{text}, but no request is specified or request is 0"));
    };
    let Some(limit) = limit.filter(|limit| !limit.is_zero()) else {
        return Some(format!("{text}, but no limit is specified or limit is 0"));
    };
    let ratio = limit.as_f64() / request.as_f64();
    (ratio > max.as_f64()).then(|| format!("{text}, but provided ratio is {ratio:.6}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(items: &Value) -> LimitRange {
        serde_json::from_value(json!({"metadata": {"name": "l"}, "spec": {"limits": items}})).unwrap()
    }

    fn pod(containers: &[Value]) -> Value {
        let container = |(n, resources): (usize, &Value)| json!({"name": format!("c{n}"), "resources": resources});
        json!({"metadata": {}, "spec": {"containers": containers.iter().enumerate().map(container).collect::<Vec<_>>()}})
    }

    #[test]
    fn pod_gets_default_requests_and_limits() {
        let item = json!({"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
            "defaultRequest": {"cpu": "100m", "memory": "512Mi"}});
        let range = range(&json!([item]));
        let mut some = pod(&[json!({}), json!({"requests": {"cpu": "200m"}, "limits": {"cpu": "1", "memory": "2Gi"}})]);
        assert!(apply_defaults(&range, &mut some));
        let containers = &some["spec"]["containers"];
        assert_eq!(
            containers[0]["resources"],
            json!({"requests": {"cpu": "100m", "memory": "512Mi"}, "limits": {"cpu": "500m", "memory": "1Gi"}})
        );
        assert_eq!(
            containers[1]["resources"],
            json!({"requests": {"cpu": "200m", "memory": "512Mi"}, "limits": {"cpu": "1", "memory": "2Gi"}})
        );
        assert_eq!(
            some["metadata"]["annotations"][LIMIT_RANGER_ANNOTATION],
            "LimitRanger plugin set: cpu, memory request for container c0; cpu, memory limit for container c0; \
             memory request for container c1"
        );
        assert!(some["spec"].get("initContainers").is_none());
        let before = some.clone();
        assert!(!apply_defaults(&range, &mut some) && some == before, "defaulting is idempotent");
    }

    #[test]
    fn violation_messages_match_upstream() {
        let one = |part: &str, cpu: &str, kind: &str| json!([{"type": kind, part: {"cpu": cpu}}]);
        let resources = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
        let table = [
            (one("min", "100m", "Container"), vec![resources("100m", "1")], None),
            (
                one("min", "100m", "Container"),
                vec![json!({})],
                Some("minimum cpu usage per Container is 100m.  No request is specified"),
            ),
            (
                one("min", "100m", "Container"),
                vec![resources("50m", "1"), resources("60m", "1")],
                Some(
                    "[minimum cpu usage per Container is 100m, but request is 50m, \
                     minimum cpu usage per Container is 100m, but request is 60m]",
                ),
            ),
            (
                one("max", "1", "Container"),
                vec![json!({"requests": {"cpu": "1"}})],
                Some("maximum cpu usage per Container is 1.  No limit is specified"),
            ),
            (
                one("max", "1", "Pod"),
                vec![resources("100m", "600m"), resources("100m", "600m")],
                Some("maximum cpu usage per Pod is 1, but limit is 1200m"),
            ),
            (
                one("maxLimitRequestRatio", "2", "Container"),
                vec![resources("200m", "500m")],
                Some("cpu max limit to request ratio per Container is 2, but provided ratio is 2.500000"),
            ),
            (
                one("maxLimitRequestRatio", "2", "Pod"),
                vec![json!({"limits": {"cpu": "1"}})],
                Some("cpu max limit to request ratio per Pod is 2, but no request is specified or request is 0"),
            ),
        ];
        for (items, containers, text) in table {
            let found = violation(&range(&items), &kinds::POD, &pod(&containers), &Value::Null);
            assert_eq!(found.as_deref(), text, "{items}");
        }
    }

    #[test]
    fn claim_is_checked_only_if_requests_change() {
        let range =
            range(&json!([{"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}]));
        let claim = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
        let found = |new: &str, old: Value| violation(&range, &kinds::PERSISTENT_VOLUME_CLAIM, &claim(new), &old);
        assert_eq!(found("2Gi", Value::Null), None);
        let less = "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 500Mi";
        assert_eq!(found("500Mi", Value::Null).as_deref(), Some(less));
        let more = "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi";
        assert_eq!(found("3Gi", claim("2Gi")).as_deref(), Some(more));
        assert_eq!(found("3Gi", claim("3Gi")), None);
    }
}
