//! A container's resources in the runtime's units, and the pod's quality-of-service class.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource;

use skein_object::Quantity;

use super::action::ResourceSpec;

/// OOM score adjustment of a Guaranteed pod, killed last except for the kubelet itself (upstream's
/// `guaranteedOOMScoreAdj`).
const OOM_GUARANTEED: i64 = -997;
const OOM_BEST_EFFORT: i64 = 1000;

/// The node's capacity as reported by the runtime.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capacity {
    pub cpus: u32,
    pub memory: u64,
}

/// Reads a quantity in `container`'s limits or requests. One that cannot be parsed, which validation prevents,
/// counts as absent.
pub(super) fn amount(map: Option<&BTreeMap<String, resource::Quantity>>, resource: &str) -> Option<Quantity> {
    map?.get(resource)?.0.parse().ok()
}

/// Returns a container's limit.
pub(super) fn limit(container: &Container, resource: &str) -> Option<Quantity> {
    amount(container.resources.as_ref()?.limits.as_ref(), resource)
}

/// Returns a container's request, defaulting to its limit as the API does.
pub(super) fn request(container: &Container, resource: &str) -> Option<Quantity> {
    let requested = amount(container.resources.as_ref()?.requests.as_ref(), resource);
    requested.or_else(|| limit(container, resource))
}

/// Returns the pod-level limit.
pub(super) fn pod_limit(pod: &PodSpec, resource: &str) -> Option<Quantity> {
    amount(pod.resources.as_ref()?.limits.as_ref(), resource)
}

/// Returns the pod-level request, defaulting to the limit.
fn pod_request(pod: &PodSpec, resource: &str) -> Option<Quantity> {
    amount(pod.resources.as_ref()?.requests.as_ref(), resource).or_else(|| pod_limit(pod, resource))
}

/// Returns a container's request plus an equal share of the pod-level request that no container has claimed.
fn request_with_share(pod: &PodSpec, container: &Container, resource: &str, of: fn(Quantity) -> i64) -> i64 {
    let own = |container: &Container| request(container, resource).map_or(0, of);
    let claimed = pod.containers.iter().map(own).fold(0, i64::saturating_add);
    let rest = pod_request(pod, resource).map_or(0, of).saturating_sub(claimed).max(0);
    own(container).saturating_add(rest / i64::try_from(pod.containers.len()).unwrap_or(1).max(1))
}

/// Translates a container's resources for the runtime. The pod's limits apply unless its own are lower.
pub(super) fn resources(pod: &PodSpec, container: &Container, capacity: Capacity) -> ResourceSpec {
    let limit = |resource: &str| {
        let limits = limit(container, resource).into_iter().chain(pod_limit(pod, resource));
        limits.filter(|amount| amount.milli_value() > 0).min_by_key(|amount| amount.milli_value())
    };
    let cpu = limit("cpu").map(Quantity::milli_value).filter(|m| *m > 0);
    let shares = request_with_share(pod, container, "cpu", Quantity::milli_value).saturating_mul(1024) / 1000;
    ResourceSpec {
        memory_limit: limit("memory").map(Quantity::value).filter(|b| *b > 0),
        nano_cpus: cpu.map(|milli| milli.saturating_mul(1_000_000)),
        // 2 is the kernel's minimum, and upstream's value for a container without a CPU request.
        cpu_shares: Some(shares.clamp(2, 262_144)),
        oom_score_adj: Some(oom_score_adj(pod, container, capacity)),
    }
}

/// Follows upstream's `GetContainerOOMScoreAdjust`: the larger a Burstable container's memory request, the later it is
/// killed.
fn oom_score_adj(pod: &PodSpec, container: &Container, capacity: Capacity) -> i64 {
    match qos_class(pod) {
        _ if pod.priority_class_name.as_deref() == Some("system-node-critical") => OOM_GUARANTEED,
        "Guaranteed" => OOM_GUARANTEED,
        "BestEffort" => OOM_BEST_EFFORT,
        _ => {
            let requested = i128::from(request_with_share(pod, container, "memory", Quantity::value));
            let share = 1000 * requested / i128::from(capacity.memory.max(1));
            (1000 - i64::try_from(share).unwrap_or(1000)).clamp(1000 + OOM_GUARANTEED, OOM_BEST_EFFORT - 1)
        }
    }
}

/// Returns `status.qosClass`: Guaranteed if every container has CPU and memory limits equal to its requests, BestEffort
/// if none has any requests or limits, otherwise Burstable. Pod-level resources, if any, decide alone.
pub(super) fn qos_class(pod: &PodSpec) -> &'static str {
    let own = ["cpu", "memory"].map(|name| (pod_request(pod, name), pod_limit(pod, name).filter(|q| !q.is_zero())));
    if own.iter().any(|(request, limit)| limit.is_some() || request.is_some_and(|q| !q.is_zero())) {
        let is_guaranteed = own.iter().all(|(request, limit)| limit.is_some() && request == limit);
        return if is_guaranteed { "Guaranteed" } else { "Burstable" };
    }
    let all = || pod.init_containers.iter().flatten().chain(&pod.containers);
    let is_set = |c: &Container, r: &str| [limit(c, r), request(c, r)].into_iter().flatten().any(|q| !q.is_zero());
    if !all().any(|c| is_set(c, "cpu") || is_set(c, "memory")) {
        return "BestEffort";
    }
    let is_guaranteed = |c: &Container, r: &str| limit(c, r).is_some_and(|l| !l.is_zero() && request(c, r) == Some(l));
    if all().all(|c| is_guaranteed(c, "cpu") && is_guaranteed(c, "memory")) { "Guaranteed" } else { "Burstable" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(resources: &Value) -> PodSpec {
        serde_json::from_value(json!({"containers": [{"name": "web", "resources": resources}]})).unwrap()
    }

    #[test]
    fn qos_classes() {
        let cases = [
            (json!({}), "BestEffort"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed"),
            (
                json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1Gi"}}),
                "Guaranteed",
            ),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}), "Burstable"),
            (json!({"limits": {"cpu": "1"}}), "Burstable"),
            (json!({"requests": {"memory": "64Mi"}}), "Burstable"),
        ];
        for (resources, class) in cases {
            assert_eq!(qos_class(&pod(&resources)), class, "{resources}");
        }
    }

    #[test]
    fn pod_level_resources_apply_where_a_container_has_none() {
        let spec = json!({"resources": {"limits": {"cpu": "2", "memory": "1Gi"}}, "containers": [
            {"name": "web"}, {"name": "log", "resources": {"limits": {"cpu": "1", "memory": "64Mi"}}}]});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let [web, log] = [0, 1].map(|i| resources(&spec, &spec.containers[i], Capacity::default()));
        assert_eq!((web.memory_limit, web.nano_cpus, web.cpu_shares), (Some(1 << 30), Some(2_000_000_000), Some(512)));
        assert_eq!((log.memory_limit, log.cpu_shares, qos_class(&spec)), (Some(64 << 20), Some(1536), "Guaranteed"));
    }

    #[test]
    fn resources_come_out_in_the_runtimes_units() {
        let spec = pod(&json!({"limits": {"cpu": "250m", "memory": "64Mi"}, "requests": {"cpu": "100m"}}));
        let capacity = Capacity { cpus: 2, memory: 1 << 30 };
        let given = resources(&spec, &spec.containers[0], capacity);
        assert_eq!(given.nano_cpus, Some(250_000_000));
        assert_eq!(given.memory_limit, Some(64 << 20));
        assert_eq!(given.cpu_shares, Some(102));
        assert_eq!(given.oom_score_adj, Some(938));
        let nothing = pod(&json!({}));
        let given = resources(&nothing, &nothing.containers[0], capacity);
        assert_eq!((given.cpu_shares, given.oom_score_adj, given.memory_limit), (Some(2), Some(1000), None));
        let critical = PodSpec { priority_class_name: Some("system-node-critical".into()), ..nothing };
        assert_eq!(resources(&critical, &critical.containers[0], capacity).oom_score_adj, Some(-997));
    }
}
