//! Failover of a local volume: detects that its primary node cannot serve it, and promotes a replica.
//!
//! A synchronous replica that is recorded as in sync is promoted at once, if the pods can follow. Any other
//! promotion loses writes, so it happens only on the user's request or, for an asynchronous replica, after the claim's
//! `promote-after` delay. The leader names the replica in the volume binding, and that node then takes over. Until
//! then, an Event on the claim explains the options.

use std::time::Duration;

use skein_base::time::Wall;
use skein_object::NoteType::Warning;
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::pins::{self, Pin};
use skein_state::storage::replicas::{self, ReplicaStatus};
use skein_state::storage::{Claim, PROMOTE, VolumeBinding};
use skein_state::store::Snapshot;
use skein_updates::checkpoint::replicas::is_outdated;

use super::super::volumes::{plan_changes, plan_event};
use super::super::{Plan, edit};

/// Interval at which a pinned workload is looked at again. An edit of its template need not change any pod.
const PIN_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A state in which the primary node cannot serve a volume.
#[derive(Default)]
pub struct Outage {
    /// Completes the message "The volume is on node N, which". `None` while it is too early to warn.
    state: Option<&'static str>,
    /// Whether the volume is known to have stopped there.
    is_certain: bool,
    /// The time at which `promote-after` takes effect.
    due: Option<Wall>,
    /// The time at which the outage changes without a watch event.
    changes_at: Option<Wall>,
    /// Whether the node can still send a final sync, so that a drain loses nothing.
    pub can_hand_over: bool,
}

impl Outage {
    /// Returns the outage of a volume's primary node, if there is one.
    pub fn of(
        view: &Snapshot,
        binding: &VolumeBinding,
        claim: &Claim,
        primary: Option<&StorageNode>,
        now: Wall,
    ) -> Option<Self> {
        let after = |since: Option<Wall>| Some(since? + claim.replica_policy(view).promote_after?);
        let Some(primary) = primary else {
            // A live machine recreates its Node. Once it is presumed dead, there is nothing to wait for.
            let gone = disk::presumed_alive_until(view, &binding.primary);
            let (state, due) =
                ((gone <= now).then_some("is lost"), claim.replica_policy(view).promote_after.map(|_| gone));
            return Some(Self { state, is_certain: gone <= now, due, changes_at: Some(gone), can_hand_over: false });
        };
        if !primary.is_reachable() {
            let since = primary.lost_since();
            return Some(Self {
                state: since.map(|_| "is lost"),
                is_certain: since.is_some(),
                due: after(since),
                ..Self::default()
            });
        }
        let damage = damage::of(claim, primary, &binding.volume);
        // A node that has just returned may hold the record that clears the condition.
        let settled = damage.filter(|_| !primary.is_returning());
        // Without Docker the pod usually keeps running and nothing is synced, so only the user may decide to discard
        // those writes.
        let since = settled.filter(|damage| damage.cause != Cause::Runtime).map(|damage| damage.since);
        let state = match damage.map(|damage| damage.cause) {
            Some(Cause::Runtime) => Some("has no container runtime"),
            Some(_) => Some("cannot use it"),
            None if primary.wal_failure().is_some() => Some("cannot write to its data directory"),
            None if primary.runtime_failure().is_some() => None,
            None => return None,
        };
        let can_hand_over =
            primary.wal_failure().is_none() && damage.is_none_or(|damage| damage.cause == Cause::Runtime);
        Some(Self { state, is_certain: since.is_some(), due: after(since), changes_at: None, can_hand_over })
    }
}

/// Plans the promotion of a replica, if that loses nothing, the user requested it, or `promote-after` has elapsed.
pub fn promote(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, outage: &Outage, now: Wall) -> Option<Plan> {
    let is_wanted = request(claim).is_some() || outage.due.is_some_and(|due| due <= now);
    let is_fit = |node: &String| {
        let is_missing = replicas::known(claim).iter().any(|replica| replica.node == *node && replica.is_missing);
        let can_run = |host: StorageNode| host.can_take_volumes() && host.runtime_failure().is_none();
        let is_allowed = request(claim).is_none_or(|request| request == "true" || request == node);
        is_allowed && !is_missing && StorageNode::of(view, node).is_some_and(can_run)
    };
    // The pod would wait for good, also once its own node is back.
    if request(claim).is_none() && pinned(view, binding, claim).is_some() {
        return binding
            .forced
            .then(|| plan_changes([VolumeBinding { forced: false, to: None, ..binding.clone() }.write()]));
    }
    let lossless = binding.sync.in_sync.clone().filter(|node| (outage.is_certain || is_wanted) && is_fit(node));
    let best = || best_replica(view, binding, claim, request(claim).is_some()).map(|(node, _)| node);
    let to = lossless.or_else(|| is_wanted.then(best).flatten());
    let is_recorded = binding.forced && binding.to == to;
    (to.is_some() || binding.forced).then(|| {
        plan_changes((!is_recorded).then(|| VolumeBinding { forced: to.is_some(), to, ..binding.clone() }.write()))
    })
}

/// Plans an Event that lists the user's options, and a requeue for the next change of the outage.
pub fn warn(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, outage: &Outage, now: Wall) -> Plan {
    let pinned = pinned(view, binding, claim);
    let mut plan = outage.state.map_or_else(Plan::default, |state| {
        let key = &claim.entry.key;
        let remedy = match (best_replica(view, binding, claim, true), request(claim).filter(|node| *node != "true")) {
            _ if let Some((node, Pin::Placement(user))) = &pinned => format!(
                "Node {node} has every synced write, and takes over once {} {} may run there",
                user.kind.kind, user.name
            ),
            _ if let Some((node, Pin::Claim(other))) = &pinned => {
                format!("Node {node} has every synced write, and takes over once claim {} is there too", other.name)
            }
            (Some((node, of)), _) => format!(
                "Node {node} has a copy of {of}. To promote it and discard later writes: kubectl annotate -n {} \
                 pvc {} {PROMOTE}=true",
                key.namespace, key.name
            ),
            (None, Some(node)) => format!("Node {node:?} is unreachable or has no copy"),
            (None, None) if replicas::known(claim).iter().any(|it| it.as_of.is_some() && is_outdated(binding, &it.node)) => format!(
                "No reachable copy was synced since the last rollback, so each may hold the failed version's data. To \
                 promote one anyway: kubectl annotate --overwrite -n {} pvc {} {PROMOTE}=NODE",
                key.namespace, key.name
            ),
            (None, None) => "No reachable node has a copy".into(),
        };
        let drain = if outage.can_hand_over { ". Draining the node loses no data" } else { "" };
        let message = format!("The volume is on node {}, which {state}. {remedy}{drain}", binding.primary);
        plan_event(&claim.entry, Warning, "VolumeUnavailable", message)
    });
    if pinned.is_some() {
        plan.requeue_after(PIN_POLL_INTERVAL);
    }
    for at in [outage.due, outage.changes_at].into_iter().flatten().filter(|at| *at > now) {
        plan.requeue_after(Duration::from_micros(at.0.abs_diff(now.0)));
    }
    plan
}

/// Returns the node of the replica that is in sync, and what keeps the claim's pods from it.
fn pinned<'a>(view: &Snapshot, binding: &'a VolumeBinding, claim: &Claim) -> Option<(&'a str, Pin)> {
    let node = binding.sync.in_sync.as_deref()?;
    let host = StorageNode::of(view, node).filter(StorageNode::can_take_volumes)?;
    Some((node, pins::on(view, claim, &host)?))
}

/// Returns the user's promotion request: `true` or a node name.
fn request(claim: &Claim) -> Option<&str> {
    edit::annotation(&claim.object, PROMOTE).filter(|request| *request != "false")
}

/// Finds the newest replica on a node that can take the volume. One whose node cannot run the pod is promoted only on request.
/// So is a synchronous one that may be stale, which counts only `with_stale`.
fn best_replica(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, with_stale: bool) -> Option<(String, Wall)> {
    let request = request(claim);
    let is_candidate = |replica: &ReplicaStatus| {
        // A replica with the data of a rolled back update must be asked for by name.
        let named = request.filter(|it| *it != "true");
        replica.node != binding.primary
            && (with_stale || !replica.is_synchronous)
            && named.map_or_else(|| !is_outdated(binding, &replica.node), |it| it == replica.node)
    };
    let ranked = replicas::known(claim).into_iter().filter(is_candidate).filter_map(|replica| {
        let lacks_runtime =
            StorageNode::of(view, &replica.node).filter(StorageNode::can_take_volumes)?.runtime_failure().is_some();
        (!lacks_runtime || request.is_some()).then_some((
            (replica.is_missing, lacks_runtime),
            replica.node,
            replica.as_of?,
        ))
    });
    ranked.min_by_key(|(rank, ..)| *rank).map(|(_, node, of)| (node, of))
}
