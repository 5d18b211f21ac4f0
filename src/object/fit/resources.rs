//! What a pod requests.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::api::resource;

use crate::Quantity;

use super::is_sidecar;

/// Amounts by resource name.
pub type Resources = BTreeMap<String, Quantity>;

/// Reads amounts of a Kubernetes resource list. What is no quantity, which validation prevents, counts as nothing.
pub fn amounts(list: Option<&BTreeMap<String, resource::Quantity>>) -> Resources {
    let list = list.into_iter().flatten();
    list.filter_map(|(name, q)| Some((name.clone(), Quantity::try_from(q).ok()?))).collect()
}

pub(super) fn add(sum: &mut Resources, more: &Resources) {
    for (name, amount) in more {
        *sum.entry(name.clone()).or_default() += *amount;
    }
}

fn raise(most: &mut Resources, other: &Resources) {
    for (name, amount) in other {
        let entry = most.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

/// Returns what the pod requests of each resource: the sum of its containers and sidecars, or what an init container
/// needs beside the sidecars started before it, whichever is more; plus the overhead.
pub fn requests(spec: &PodSpec) -> Resources {
    requests_with(spec, &|container| stated(container))
}

/// Returns what a pod takes that is being resized: of what it asks for and what it has the larger, since it may have either. What its
/// node can never give does not count.
pub fn requests_while_resized(spec: &PodSpec, status: &PodStatus) -> Resources {
    let mut conditions = status.conditions.iter().flatten();
    let never = conditions.any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"));
    requests_with(spec, &|container| {
        let mut statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let mut has = amounts(statuses.find(|s| s.name == container.name).and_then(|s| s.allocated_resources.as_ref()));
        if !never {
            raise(&mut has, &stated(container));
        }
        has
    })
}

fn stated(container: &Container) -> Resources {
    amounts(container.resources.as_ref().and_then(|r| r.requests.as_ref()))
}

/// Returns what the pod is limited to of each resource, by the same rule. Where nothing is limited, the overhead is not either.
pub fn limits(spec: &PodSpec) -> Resources {
    let mut sum = of_containers(spec, &limited);
    let mut overhead = amounts(spec.overhead.as_ref());
    overhead.retain(|name, _| sum.contains_key(name));
    add(&mut sum, &overhead);
    sum
}

/// Returns what the containers of a pod request and are limited to, without the overhead.
pub fn without_overhead(spec: &PodSpec) -> [Resources; 2] {
    [of_containers(spec, &stated), of_containers(spec, &limited)]
}

fn limited(container: &Container) -> Resources {
    amounts(container.resources.as_ref().and_then(|r| r.limits.as_ref()))
}

fn requests_with(spec: &PodSpec, of: &dyn Fn(&Container) -> Resources) -> Resources {
    let mut sum = of_containers(spec, of);
    add(&mut sum, &amounts(spec.overhead.as_ref()));
    sum
}

fn of_containers(spec: &PodSpec, of: &dyn Fn(&Container) -> Resources) -> Resources {
    let (mut sum, mut sidecars, mut most) = (Resources::new(), Resources::new(), Resources::new());
    for container in &spec.containers {
        add(&mut sum, &of(container));
    }
    for container in spec.init_containers.iter().flatten() {
        let own = of(container);
        if is_sidecar(container) {
            add(&mut sum, &own);
            add(&mut sidecars, &own);
            raise(&mut most, &sidecars);
        } else {
            let mut beside = sidecars.clone();
            add(&mut beside, &own);
            raise(&mut most, &beside);
        }
    }
    raise(&mut sum, &most);
    sum
}

/// What a container counts for in scoring if it states no request: thousandths of a core, and bytes.
const DEFAULT_MILLI_CPU: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 << 20;

/// Returns the thousandths of a core and the bytes of memory that the pod counts for in scoring: containers that
/// state no request count for a little, so that many of them do not crowd one node.
pub fn scored_requests(spec: &PodSpec) -> (i64, i64) {
    let of = |container: &Container| {
        let mut own = stated(container);
        own.entry("cpu".into()).or_insert(Quantity::millis(DEFAULT_MILLI_CPU));
        own.entry("memory".into()).or_insert(Quantity::binary(DEFAULT_MEMORY));
        own
    };
    let sum = requests_with(spec, &of);
    let amount = |name: &str| sum.get(name).copied().unwrap_or_default();
    (amount("cpu").milli_value(), amount("memory").value())
}
