//! Keeps a replicated volume on a node where its pods fit.
//!
//! Invariants:
//! * *No volume fails over to a node that its pods do not fit*, unless it can go on from there to one that they do.
//! * *No volume takes the place of a pod whose own volume is on that node*, even while that pod is being replaced.
//! * *A volume leaves a working node for want of room only if a pod will not fit there, and all fit the other node.* The
//!   same [`DryRun`] judges both nodes, so nothing sends the volume back while the cluster stays as it is.

use k8s_openapi::api::core::v1::Pod;

use skein_state::storage::disk::StorageNode;
use skein_state::storage::pins::{Group, Pin, Trigger};
use skein_state::storage::{Claim, replicas, users};
use skein_state::store::Snapshot;

use super::dry_run::DryRun;
use super::filter::Filter;
use super::next_pods::{self, NextPods};
use super::view::View;

/// Returns the rule that would keep a pod of `group` pending after its volume has failed over from `primary` to `host`.
/// This completes [`Group::follows`], which knows only the rules that do not depend on other pods.
pub fn misfit_after_failover(cluster: &Snapshot, group: &Group<'_>, primary: &str, host: &StorageNode) -> Option<Pin> {
    // The other pods of a node with a damaged volume go on.
    let is_damaged = |it: StorageNode| it.is_reachable() && it.damaged_volumes().is_some();
    let lost = Some(primary).filter(|node| !StorageNode::of(cluster, node).is_some_and(is_damaged));
    let next = NextPods::of(cluster, group);
    let dry_run = DryRun { cluster, lost, replaced: &next.replaced };
    let pin = misfit(dry_run, group, &next, primary, host.name())?;
    let mut onward = onward_nodes(cluster, group, host).filter(|it| it.name() != primary);
    onward.all(|it| misfit(dry_run, group, &next, primary, it.name()).is_some()).then_some(pin)
}

/// Lists the nodes to which the scheduler could take the volume after a failover to `host`: any if that is cordoned, and
/// else those of the pods' other volumes. A node with a replica of its own is a candidate by itself.
fn onward_nodes(cluster: &Snapshot, group: &Group<'_>, host: &StorageNode) -> impl Iterator<Item = StorageNode> {
    let has_replica =
        |claim: &Claim, node: &str| replicas::known(claim).iter().any(|it| it.node == node && it.has_data());
    let gathers = move |node: &str| {
        let has_other = group.others.iter().any(|(other, binding)| binding.primary == node || has_replica(other, node));
        has_other && !has_replica(group.claim(), node)
    };
    StorageNode::eligible(cluster).filter(move |it| {
        it.name() != host.name() && (host.is_cordoned() || gathers(it.name())) && group.exclusion(it).is_none()
    })
}

fn misfit(dry_run: DryRun<'_>, group: &Group<'_>, next: &NextPods, primary: &str, node: &str) -> Option<Pin> {
    if next.pods.is_empty() {
        return None;
    }
    // Finding the expected pods is the costly part, and most pods ask for nothing that those could take.
    let expected = if next.compete() { next_pods::expected_on(dry_run.cluster, node, group) } else { Vec::new() };
    let mut reasons = dry_run.misfits(&expected, &next.pods, node);
    // A pod that cannot run beside the primary either must not keep down those that can.
    if reasons.iter().any(Option::is_some) && reasons.iter().any(Option::is_none) {
        let at_home = dry_run.misfits(&[], &next.pods, primary);
        reasons.iter_mut().zip(at_home).filter(|(_, at_home)| at_home.is_some()).for_each(|(it, _)| *it = None);
    }
    next.sources.iter().zip(reasons).find_map(|(source, reason)| Some(Pin::Misfit(source.clone(), reason?)))
}

/// Returns the node of a replica for a pod that fits no node because of its volumes. They follow it, losing nothing.
pub(super) fn replica_node(view: &View, pod: &Pod, mut filter: Filter<'_>) -> Option<String> {
    let cluster = view.cluster();
    let home = StorageNode::of(cluster, filter.volumes.gathering_node()?)?;
    let target = filter.volumes.alternatives().into_iter().find(|node| {
        filter.volumes.gather_on(node);
        let fits = view.node(node).is_some_and(|it| filter.fits(it));
        fits && filter.volumes.leaving(node).all(|(claim, primary)| all_follow(cluster, claim, primary, node))
    })?;
    // A node that restarts or whose pods are ending is worth the wait, and preemption needs no move.
    let is_selected = users::selects(pod.spec.as_ref()?, &home);
    let dry_run = DryRun { cluster, lost: None, replaced: &[] };
    let will_fit = is_selected && dry_run.misfits(&[], std::slice::from_ref(pod), home.name()) == [None];
    (!will_fit).then_some(target)
}

/// Returns whether all users of a claim could run on `node`. Otherwise two of them would take the volume from each other.
fn all_follow(cluster: &Snapshot, claim: &Claim, primary: &str, node: &str) -> bool {
    let group = Group::of(cluster, claim);
    let next = NextPods::of(cluster, &group);
    let dry_run = DryRun { cluster, lost: None, replaced: &next.replaced };
    StorageNode::of(cluster, node).is_some_and(|host| group.follows(&host, Trigger::Request, |_, _| false).is_ok())
        && misfit(dry_run, &group, &next, primary, node).is_none()
}
