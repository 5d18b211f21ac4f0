//! Volume migration: moves a local volume to its pod's node, aborts a failing move, and deletes pods on nodes that do
//! not have the volume.

use std::time::Duration;

use skein_base::time::Wall;
use skein_object::NoteType::{Normal, Warning};
use skein_object::keys;
use skein_object::keys::PROMOTE;
use skein_object::kinds;
use skein_object::time::KubeTime;
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::requests::Move;
use skein_state::storage::{Claim, VolumeBinding, damage, replicas};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use super::super::volumes::{plan_changes, plan_event};
use super::super::{Plan, edit};
use super::failover::{self, Outage};

/// The age at which a pod that waits for a failing move is rescheduled, if another node may do better. The scheduler
/// may choose the same node again, so this also limits the retry rate.
const REDIRECT_AFTER: Duration = Duration::from_secs(15);
/// Used instead of `REDIRECT_AFTER` if the syncs to all other nodes have failed too.
const RETRY_OTHERS_AFTER: Duration = Duration::from_secs(120);

/// Takes the next step for a local volume that is bound.
pub fn next(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, now: Wall, advises: bool) -> Plan {
    let primary = StorageNode::of(view, &binding.primary);
    if let Some(change) = primary.as_ref().and_then(|primary| damage::relay(claim, primary, &binding.volume, now)) {
        return plan_changes([change]);
    }
    if let Some(outage) = Outage::of(view, binding, claim, primary.as_ref(), now) {
        return failover::promote(view, binding, claim, &outage, now).unwrap_or_else(|| {
            let mut plan = failover::warn(view, binding, claim, &outage, now, advises);
            if outage.can_hand_over {
                let Plan { changes, notes, requeue, .. } = follow_pods(view, binding, claim, now);
                plan.changes = changes;
                plan.notes.extend(notes);
                requeue.into_iter().for_each(|wait| plan.requeue_after(wait));
            }
            plan
        });
    }
    let mut object = claim.object.clone();
    if edit::annotation(&object, keys::PROMOTE).is_some() {
        // If left in place, the annotation would trigger a promotion the next time the primary is briefly unreachable.
        edit::remove_annotation(&mut object, keys::PROMOTE);
        let message =
            format!("The volume is on node {}, which is reachable: removed the annotation {PROMOTE}", binding.primary);
        return Plan {
            changes: vec![edit::update(&claim.entry, object)],
            ..plan_event(&claim.entry, Normal, "AtHome", message)
        };
    }
    follow_pods(view, binding, claim, now)
}

/// Requests a move to the node where a pod is waiting, and deletes pods on other nodes.
fn follow_pods(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, now: Wall) -> Plan {
    let requested = Move::of_claim(view, &claim.entry).and_then(Move::destination).filter(|to| *to != binding.primary);
    let to = destination(view, binding, claim, requested.as_deref());
    if to != binding.to.as_deref() || binding.forced {
        return plan_changes([VolumeBinding { to: to.map(str::to_owned), forced: false, ..binding.clone() }.write()]);
    }
    let mut plan = to.and_then(|to| abort_move(view, binding, claim, to, now)).unwrap_or_default();
    let strays = claim
        .users(view)
        .filter(|(_, node)| *node != binding.primary && ![to, requested.as_deref()].contains(&Some(*node)));
    plan.changes.extend(strays.filter_map(|(pod, node)| delete_stray(view, pod, node)));
    plan
}

/// Returns the `requested` node or the one on which a pod is waiting for the volume, if the volume may move there.
fn destination<'a>(
    view: &'a Snapshot,
    binding: &VolumeBinding,
    claim: &'a Claim,
    requested: Option<&'a str>,
) -> Option<&'a str> {
    let is_movable =
        || requested.is_some() || binding.handed_over_by.is_some() || claim.replica_policy(view).replicas > 0;
    if claim.users(view).any(|(_, node)| node == binding.primary) || !is_movable() {
        return None;
    }
    let waiting = claim.users(view).filter(|(pod, _)| !pod.terminating && !has_started(pod)).map(|(_, node)| node);
    let able = requested
        .into_iter()
        .chain(waiting)
        .filter(|node| StorageNode::of(view, node).is_some_and(|disk| disk.can_take_volumes()));
    able.min_by_key(|node| Some(*node) != binding.to.as_deref())
}

/// Deletes the pods waiting on node `to` if the final sync to it is failing, so that their replacements are scheduled
/// to the primary or elsewhere.
fn abort_move(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, to: &str, now: Wall) -> Option<Plan> {
    let known = replicas::known(claim);
    let is_failing = |node: &str| known.iter().any(|replica| replica.node == node && replica.is_failing);
    if !is_failing(to) {
        return None;
    }
    let is_able = |disk: &StorageNode| disk.runtime_failure().is_none();
    let wait =
        if StorageNode::of(view, &binding.primary).is_some_and(|primary| !primary.is_cordoned() && is_able(&primary)) {
            Duration::ZERO
        } else {
            let others = StorageNode::eligible(view)
                .filter(|disk| disk.name() != to && disk.name() != binding.primary && is_able(disk));
            let others = others.filter(|disk| disk::free(view, &disk.node) >= claim.size());
            others.map(|disk| if is_failing(disk.name()) { RETRY_OTHERS_AFTER } else { REDIRECT_AFTER }).min()?
        };
    let mut plan = Plan::default();
    for (pod, _) in claim.users(view).filter(|(pod, node)| *node == to && !pod.terminating && is_rescheduled(view, pod))
    {
        let created = serde_json::from_value(pod.value()["metadata"]["creationTimestamp"].take());
        let due = created.map_or(now, |created| Wall::of(&created) + wait);
        if due > now && !wait.is_zero() {
            plan.requeue_after(Duration::from_micros(due.0.abs_diff(now.0)));
        } else {
            let message = format!("Node {to} cannot take the last sync of the volume: the pod is scheduled again");
            plan.notes = plan_event(&claim.entry, Warning, "MoveGivenUp", message).notes;
            plan.changes.extend(delete_stray(view, pod, to));
        }
    }
    Some(plan)
}

/// Returns whether any container of the pod has started.
fn has_started(pod: &Entry) -> bool {
    pod.phase.as_deref() != Some("Pending")
        || pod.value()["status"]["initContainerStatuses"][0]["containerID"].is_string()
}

/// Returns whether the pod's controller would replace it with a pod that the scheduler places.
fn is_rescheduled(view: &Snapshot, pod: &Entry) -> bool {
    pod.controller.and_then(|uid| view.by_uid(uid)).is_some_and(|owner| {
        [&kinds::REPLICA_SET, &kinds::STATEFUL_SET].contains(&owner.key.kind)
            && owner.value()["spec"]["template"]["spec"]["nodeName"].is_null()
    })
}

/// Deletes a pod that ran on a former primary, or whose replacement would be scheduled to the right node. For other
/// pods, their node reports why they are waiting.
fn delete_stray(view: &Snapshot, pod: &Entry, node: &str) -> Option<Change> {
    // A started pod is writing to a superseded volume, and an unhealthy node would never report that the pod stopped.
    let is_healthy =
        StorageNode::of(view, node).is_some_and(|disk| disk.can_take_volumes() && disk.runtime_failure().is_none());
    let grace_seconds = (has_started(pod) || !is_healthy).then_some(0);
    let is_done =
        pod.terminating && (grace_seconds.is_none() || pod.value()["metadata"]["deletionGracePeriodSeconds"] == 0);
    let options = DeleteOptions { when: Precondition::same(pod), grace_seconds, propagation: None };
    (!is_done && (has_started(pod) || is_rescheduled(view, pod)))
        .then(|| Change::Delete { key: pod.key.clone(), options })
}
