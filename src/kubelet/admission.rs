//! Kubelet admission: rechecks that a bound pod fits this node, since it may have been bound on incomplete information.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod};

use skein_base::ids::Uid;
use skein_object::cause::kubelet::Rejection;
use skein_object::fit::{self, Misfit, Resources, Usage};
use skein_object::{Key, Quantity, kinds, sysctl};
use skein_state::store::Snapshot;

use super::Config;
use super::device_plugins::DevicePlugins;
use super::pod::{Refusal, Worker};
use super::resources::Capacity;
use super::sandbox::sysctls;

/// Checks a new pod against the pods already admitted. Returns the rejection, if any.
pub(super) fn refusal(
    view: &Snapshot,
    config: &Config,
    plugins: &DevicePlugins,
    workers: &BTreeMap<Uid, Worker>,
    pod: &Pod,
) -> Option<Refusal> {
    if let Some(entry) =
        sysctls(pod.spec.as_ref()?).find(|entry| !sysctl::is_allowed(&entry.name, &config.options.sysctls))
    {
        return Some((Rejection::Sysctl.reason(), format!("forbidden sysctl: {:?} not allowlisted", entry.name)));
    }
    let mut node: Node = view.get(&Key::cluster(&kinds::NODE, &config.node))?.typed()?;
    // Taints and cordons, including the not-ready taints, only affect scheduling. They do not reject a bound pod.
    node.spec = None;
    let status = node.status.as_mut()?;
    status.conditions = Some(vec![ready()]);
    let allocatable = fit::amounts(status.allocatable.as_ref());
    if allocatable.is_empty() {
        return None;
    }
    let usage = usage_of(workers.values());
    // A pod waits for a plugin that is restarting, as every plugin does with the agent.
    let can_wait = |misfit: &Misfit| matches!(misfit, Misfit::Insufficient(name) if plugins.is_disconnected(name));
    let misfit = fit::misfits(pod, &node, &usage).into_iter().find(|misfit| !can_wait(misfit))?;
    let requested = pod.spec.as_ref().map(fit::requests).unwrap_or_default();
    Some(to_refusal(&misfit, &requested, &usage, &allocatable))
}

/// Checks a running pod's resize. Returns `Infeasible` if it can never fit, `Deferred` if it does not fit beside the
/// other pods.
pub(super) fn resize_refusal(capacity: Capacity, workers: &BTreeMap<Uid, Worker>, uid: Uid) -> Option<Refusal> {
    let worker = workers.get(&uid)?;
    let (wanted, has) = (fit::requests(worker.spec()?), fit::requests(&*worker.allocated()?));
    let others = usage_of(workers.values().filter(|other| other.pod.uid != uid)).requested;
    let all =
        [("cpu", i64::from(capacity.cpus) * 1_000), ("memory", i64::try_from(capacity.memory).unwrap_or(i64::MAX))];
    let refusals = all.into_iter().filter_map(|(name, all)| {
        let [wanted, has, used] =
            [&wanted, &has, &others].map(|of| upstream_units(name, of.get(name).copied().unwrap_or_default()));
        if wanted > all {
            return Some((
                "Infeasible",
                format!("Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {all}"),
            ));
        }
        (wanted > has && wanted > all - used).then(|| ("Deferred", insufficient(name, wanted, used, all).1))
    });
    refusals.max_by_key(|(reason, _)| *reason == "Infeasible")
}

fn usage_of<'a>(workers: impl Iterator<Item = &'a Worker>) -> Usage {
    let mut usage = Usage::default();
    for spec in workers.filter(|worker| worker.holds_resources()).filter_map(Worker::allocated) {
        usage.add(&fit::requests(&spec), &fit::host_ports(&spec));
    }
    usage
}

fn ready() -> NodeCondition {
    NodeCondition { status: "True".into(), type_: "Ready".into(), ..NodeCondition::default() }
}

fn to_refusal(misfit: &Misfit, requested: &Resources, usage: &Usage, allocatable: &Resources) -> Refusal {
    let predicate = match misfit {
        Misfit::Insufficient(name) => {
            let of = |amounts: &Resources| upstream_units(name, amounts.get(name).copied().unwrap_or(Quantity::ZERO));
            return insufficient(name, of(requested), of(&usage.requested), of(allocatable));
        }
        Misfit::TooManyPods => {
            let used = i64::try_from(usage.pods).unwrap_or(i64::MAX);
            return insufficient("pods", 1, used, allocatable.get("pods").map_or(0, |q| q.value()));
        }
        Misfit::HostPorts => Rejection::HostPorts,
        Misfit::Affinity => Rejection::Affinity,
        Misfit::Unschedulable => Rejection::Cordon,
        Misfit::Taint { .. } => Rejection::Taint,
    };
    let predicate = predicate.reason();
    (predicate, format!("Predicate {predicate} failed: {misfit}"))
}

fn insufficient(resource: &str, requested: i64, used: i64, capacity: i64) -> Refusal {
    let numbers = format!("requested: {requested}, used: {used}, capacity: {capacity}");
    let rejection = match resource {
        "cpu" => Rejection::Cpu,
        "memory" => Rejection::Memory,
        "ephemeral-storage" => Rejection::Storage,
        "pods" => Rejection::Pods,
        _ => Rejection::OtherResource,
    };
    (rejection.reason(), format!("Node didn't have enough resource: {resource}, {numbers}"))
}

/// Converts an amount to upstream's unit: millicores for CPU, whole units otherwise.
fn upstream_units(resource: &str, amount: Quantity) -> i64 {
    if resource == "cpu" { amount.milli_value() } else { amount.value() }
}
