//! The RollingUpdate strategy: replaces pods of an older template, a few nodes at a time.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::controllers::deployment::int_or_percent;

use super::{DaemonPod, DaemonSetSync, NodePods};

/// Resolves `maxSurge` and `maxUnavailable` for `nodes` nodes, rounding both up. If both are 0, `maxUnavailable`
/// becomes 1 so that the rollout can progress.
pub fn limits(spec: &DaemonSetSpec, nodes: i32) -> (usize, usize) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let number =
        |value: Option<&IntOrString>| value.map(|v| usize::try_from(int_or_percent(v, nodes, 99)).unwrap_or(0));
    let surge = number(rolling.and_then(|r| r.max_surge.as_ref())).unwrap_or(0);
    let unavailable = number(rolling.and_then(|r| r.max_unavailable.as_ref())).unwrap_or(1);
    if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
}

/// Advances the rollout by one step on the reachable nodes.
pub fn rolling_update(sync: &mut DaemonSetSync<'_>, by_node: &BTreeMap<String, NodePods>) {
    let strategy = sync.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    if strategy == Some("OnDelete") {
        return;
    }
    let nodes = by_node.values().filter(|node_pods| node_pods.eligibility.should_run).count();
    let (surge, unavailable) = limits(sync.spec, i32::try_from(nodes).unwrap_or(i32::MAX));
    let budget = if sync.surges { surge } else { unavailable };
    // Each node with an update in progress uses one unit of the budget. Replacing an unavailable old pod is free.
    let (mut busy, mut broken, mut healthy) = (0, Vec::new(), Vec::new());
    for (name, node_pods) in by_node
        .iter()
        .filter(|(_, node_pods)| node_pods.eligibility.is_settled && node_pods.eligibility.should_continue_running)
    {
        match stage(sync, node_pods) {
            Stage::Done => {}
            Stage::Busy => busy += 1,
            Stage::OldUnavailable(old) => broken.push((name, node_pods, old)),
            Stage::OldAvailable(old) => healthy.push((name, node_pods, old)),
        }
    }
    let remaining = budget.saturating_sub(busy);
    for (name, node_pods, old) in broken.into_iter().chain(healthy.into_iter().take(remaining)) {
        if sync.surges && node_pods.eligibility.should_run {
            sync.create_pod(name, 0);
        } else {
            sync.delete_pod(old);
        }
    }
}

/// Rollout state of one node.
enum Stage<'a> {
    /// The pod is current and available, or the node needs none.
    Done,
    /// The node has no available pod or too many pods, and the necessary changes are already in progress.
    Busy,
    /// The pod is outdated and unavailable.
    OldUnavailable(&'a DaemonPod),
    /// The pod is outdated and available.
    OldAvailable(&'a DaemonPod),
}

fn stage<'a>(sync: &DaemonSetSync<'_>, node_pods: &'a NodePods) -> Stage<'a> {
    let live: Vec<&DaemonPod> = node_pods.pods.iter().filter(|daemon| !daemon.entry.terminating).collect();
    match live[..] {
        [only] if only.entry.is_finished() => Stage::Busy,
        [only] if !sync.is_current(only) && sync.is_available(only) => Stage::OldAvailable(only),
        [only] if !sync.is_current(only) => Stage::OldUnavailable(only),
        [only] if sync.is_available(only) => Stage::Done,
        // With surge, a new pod that has no old pod beside it uses no budget.
        [_] | [] if sync.surges => Stage::Done,
        [] if node_pods.pods.is_empty() && !node_pods.eligibility.should_run => Stage::Done,
        _ => Stage::Busy,
    }
}
