//! The scheduler: filters the nodes, scores the feasible ones, and picks the best.
//!
//! Decisions depend only on a [`View`] of the cluster, so the same view and pod give the same node everywhere. The
//! module also chooses preemption victims (`preempt`). It ignores pods that name another scheduler or have scheduling
//! gates. The order and messages of the filters are upstream's.

mod affinity;
mod architectures;
mod csi_capacity;
mod dry_run;
mod equivalence;
mod filter;
mod following;
mod images;
mod indexes;
mod moves;
mod next_pods;
mod node_images;
mod preempt;
mod queue;
mod rebalance;
mod replacement;
mod score;
mod spread;
mod unschedulable;
mod view;
mod volumes;
mod workers;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest, Sha256};

pub use architectures::Mismatch;
pub use equivalence::equivalence_hash;
pub use following::misfit_after_failover;
pub use moves::misfits_after_move;
pub use preempt::{Preemption, PreemptionError, preempt};
pub use queue::{Rank, is_waiting};
pub use rebalance::{misplaced, replacement_node};
pub use replacement::{Misfits, Replacement};
pub use skein_object::cause::scheduler::Reason;
pub use unschedulable::Unschedulable;
pub use view::View;

use filter::Filter;
use view::NodeView;

/// The name of the only built-in scheduler.
pub const NAME: &str = "default-scheduler";
/// Maximum number of feasible nodes to score. Upstream scores this many in clusters of up to 200 nodes, and 500 of
/// 5,000.
const MAX_FEASIBLE_NODES: usize = 100;

/// Chooses a node for `pod`. To place several pods in one pass, record each choice with [`View::assume`].
///
/// # Errors
/// Returns [`Unschedulable`] with the node count and the reasons why no node fits.
pub fn schedule(view: &View, pod: &Pod) -> Result<String, Unschedulable> {
    if let Some(decision) = moves::schedule(view, pod) {
        return decision;
    }
    let filter = Filter::of(view, pod);
    // Try the node where preemption made room for the pod first.
    let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.as_ref());
    if let Some(node) = nominated.and_then(|name| view.node(name)).filter(|node| filter.fits(node)) {
        return Ok(node.name.clone());
    }
    let mut nodes = match feasible(view, pod, &filter) {
        Ok(nodes) => nodes,
        Err(why) => return following::replica_node(view, pod, filter).ok_or(why),
    };
    // If no node would be left, the kubelet tries again: the tag may have got another build since.
    let may_run = |node: &&NodeView| view.architectures.may_run(pod, &node.node);
    if nodes.iter().any(may_run) {
        nodes.retain(may_run);
    }
    filter.volumes.keep_best_for_move(&mut nodes);
    let scores = score::scores(view, pod, &nodes);
    let best_score = scores.iter().max();
    let best = nodes.iter().zip(&scores).filter(|(_, score)| Some(*score) == best_score).map(|(node, _)| &node.name);
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    Ok(best.max_by_key(|name| tie_break(uid, name)).expect("there is a feasible node").clone())
}

/// Returns between one and [`MAX_FEASIBLE_NODES`] feasible nodes. Each pod starts its search at a different node.
fn feasible<'a>(view: &'a View, pod: &Pod, filter: &Filter<'_>) -> Result<Vec<&'a NodeView>, Unschedulable> {
    let all = view.nodes().len();
    if let Some(why) = &filter.volumes.blocker {
        return Err(Unschedulable { nodes: all, reasons: [(why.clone(), 0)].into(), preemption: None });
    }
    let first = start_index(all, pod);
    let rotated = view.nodes().skip(first).chain(view.nodes().take(first));
    let nodes: Vec<_> = rotated.filter(|node| filter.fits(node)).take(MAX_FEASIBLE_NODES).collect();
    if !nodes.is_empty() {
        return Ok(nodes);
    }
    let mut reasons = BTreeMap::new();
    for reason in view.nodes().flat_map(|node| filter.misfits(node)) {
        *reasons.entry(reason).or_default() += 1;
    }
    Err(Unschedulable { nodes: all, reasons, preemption: None })
}

/// Returns the index at which `pod` starts searching among `nodes` nodes.
fn start_index(nodes: usize, pod: &Pod) -> usize {
    let number = view::uid(pod).map_or(0, |uid| usize::from(u16::from_be_bytes([uid.0[14], uid.0[15]])));
    number.checked_rem(nodes).unwrap_or_default()
}

/// Breaks ties between equal nodes, deterministically but differently for each pod.
fn tie_break(uid: &str, node: &str) -> [u8; 32] {
    Sha256::new().chain_update(uid).chain_update([0]).chain_update(node).finalize().into()
}

#[cfg(test)]
mod tests;
