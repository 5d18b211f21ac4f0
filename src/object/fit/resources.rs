//! Effective resource requests and limits of a pod.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::api::resource;
use serde_json::Value;

use skein_base::order::IntoMap as _;

use crate::Quantity;

use super::is_sidecar;

/// Quantities by resource name.
pub type Resources = BTreeMap<String, Quantity>;

/// Parses a Kubernetes resource list. Invalid quantities, which validation prevents, are skipped.
pub fn amounts(list: Option<&BTreeMap<String, resource::Quantity>>) -> Resources {
    let list = list.into_iter().flatten();
    list.filter_map(|(name, q)| Some((name.clone(), Quantity::try_from(q).ok()?))).into_map()
}

pub(super) fn add(sum: &mut Resources, more: &Resources) {
    for (name, amount) in more {
        *sum.entry(name.clone()).or_default() += *amount;
    }
}

fn raise(peak: &mut Resources, other: &Resources) {
    for (name, amount) in other {
        let entry = peak.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

/// Returns the pod's effective requests: the larger of the sum over containers and sidecars, and any init container
/// plus the sidecars started before it. Pod-level requests replace these, and pod overhead is added.
pub fn requests(spec: &PodSpec) -> Resources {
    requests_with(spec, &|container| container_requests(container))
}

/// Returns the effective requests of a pod during an in-place resize: the larger of its desired and allocated
/// resources, since it may have either. The desired resources of an infeasible resize are ignored.
pub fn requests_while_resized(spec: &PodSpec, status: &PodStatus) -> Resources {
    let mut conditions = status.conditions.iter().flatten();
    let infeasible = conditions.any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"));
    requests_with(spec, &|container| {
        let mut statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let mut allocated =
            amounts(statuses.find(|s| s.name == container.name).and_then(|s| s.allocated_resources.as_ref()));
        if !infeasible {
            raise(&mut allocated, &container_requests(container));
        }
        allocated
    })
}

fn container_requests(container: &Container) -> Resources {
    amounts(container.resources.as_ref().and_then(|r| r.requests.as_ref()))
}

/// Returns the pod's effective limits, computed like [`requests`]. Overhead is added only to resources that have a
/// limit.
pub fn limits(spec: &PodSpec) -> Resources {
    let [_, mut sum] = without_overhead(spec);
    let mut overhead = amounts(spec.overhead.as_ref());
    overhead.retain(|name, _| sum.contains_key(name));
    add(&mut sum, &overhead);
    sum
}

/// Returns the pod's effective requests and limits, without the overhead.
pub fn without_overhead(spec: &PodSpec) -> [Resources; 2] {
    let [mut requests, mut limits] = [of_containers(spec, &container_requests), of_containers(spec, &container_limits)];
    override_with(&mut requests, spec.resources.as_ref().and_then(|own| own.requests.as_ref()));
    override_with(&mut limits, spec.resources.as_ref().and_then(|own| own.limits.as_ref()));
    [requests, limits]
}

/// Returns whether the resource `name` can be set for a whole pod.
pub fn is_pod_level(name: &str) -> bool {
    name == "cpu" || name == "memory" || name.starts_with("hugepages-")
}

fn override_with(sum: &mut Resources, of_pod: Option<&BTreeMap<String, resource::Quantity>>) {
    sum.extend(amounts(of_pod).into_iter().filter(|(name, _)| is_pod_level(name)));
}

/// Returns the effective `requests` or `limits`, as `part` says, of the containers in a pod spec.
pub fn container_totals(spec: &Value, part: &str) -> Resources {
    let containers = |list: &str| spec[list].as_array().into_iter().flatten();
    let of = |container: &Value| {
        let own = container["resources"][part].as_object().into_iter().flatten();
        own.filter_map(|(name, amount)| Some((name.clone(), Quantity::of(amount).ok()?))).into_map()
    };
    let mut init = containers("initContainers").map(|own| (of(own), own["restartPolicy"] == "Always"));
    total(&mut containers("containers").map(of), &mut init)
}

fn container_limits(container: &Container) -> Resources {
    amounts(container.resources.as_ref().and_then(|r| r.limits.as_ref()))
}

fn requests_with(spec: &PodSpec, of: &dyn Fn(&Container) -> Resources) -> Resources {
    let mut sum = of_containers(spec, of);
    override_with(&mut sum, spec.resources.as_ref().and_then(|own| own.requests.as_ref()));
    add(&mut sum, &amounts(spec.overhead.as_ref()));
    sum
}

fn of_containers(spec: &PodSpec, of: &dyn Fn(&Container) -> Resources) -> Resources {
    let mut init = spec.init_containers.iter().flatten().map(|container| (of(container), is_sidecar(container)));
    total(&mut spec.containers.iter().map(of), &mut init)
}

/// Combines the amounts of the regular containers and of the init containers, each with whether it is a sidecar.
fn total(main: &mut dyn Iterator<Item = Resources>, init: &mut dyn Iterator<Item = (Resources, bool)>) -> Resources {
    let (mut sum, mut sidecars, mut peak) = (Resources::new(), Resources::new(), Resources::new());
    for own in main {
        add(&mut sum, &own);
    }
    for (own, is_sidecar) in init {
        if is_sidecar {
            add(&mut sum, &own);
            add(&mut sidecars, &own);
            raise(&mut peak, &sidecars);
        } else {
            let mut with_sidecars = sidecars.clone();
            add(&mut with_sidecars, &own);
            raise(&mut peak, &with_sidecars);
        }
    }
    raise(&mut sum, &peak);
    sum
}

/// Requests assumed in scoring for a container that sets none, in millicores and bytes.
const DEFAULT_MILLI_CPU: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 << 20;

/// Returns the pod's CPU (millicores) and memory (bytes) for scoring. Containers without requests count with small
/// defaults, so that they do not pile up on one node.
pub fn scored_requests(spec: &PodSpec) -> (i64, i64) {
    let of = |container: &Container| {
        let mut own = container_requests(container);
        own.entry("cpu".into()).or_insert(Quantity::millis(DEFAULT_MILLI_CPU));
        own.entry("memory".into()).or_insert(Quantity::binary(DEFAULT_MEMORY));
        own
    };
    let sum = requests_with(spec, &of);
    let amount = |name: &str| sum.get(name).copied().unwrap_or_default();
    (amount("cpu").milli_value(), amount("memory").value())
}
