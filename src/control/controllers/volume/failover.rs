//! Failover of a local volume: detects that its primary node cannot serve it, and promotes a replica.
//!
//! A synchronous replica that is recorded as in sync is promoted at once. Any other
//! promotion loses writes, so it happens only on the user's request or, for an asynchronous replica, after the claim's
//! `promote-after` delay. The leader names the replica in the volume binding, and that node then takes over. Until
//! then, an Event on the claim explains the options. No replica is promoted before the pods can follow it.

use std::time::Duration;

use skein_app::candidates::{Candidate, candidates};
use skein_base::time::Wall;
use skein_object::NoteType::Warning;
use skein_object::keys::PROMOTE;
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::pins::Pin;
use skein_state::storage::requests::Promotion;
use skein_state::storage::{Claim, VolumeBinding, replicas};
use skein_state::store::Snapshot;
use skein_update_policy::checkpoint::replicas::is_outdated;

use super::super::Plan;
use super::super::volumes::{plan_changes, plan_event};

/// Interval at which a pinned workload is looked at again. Neither an edit of its template nor room on
/// the replica's node need change any of its pods.
const PIN_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A state in which the primary node cannot serve a volume.
#[derive(Default)]
pub struct Outage {
    /// Completes the message "The volume is on node N, which". `None` while it is too early to warn.
    state: Option<&'static str>,
    /// Whether the volume is known to have stopped there.
    is_certain: bool,
    /// The time from which delays count. `None` if there is nothing to wait for, or it is not certain.
    since: Option<Wall>,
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
            return Some(Self {
                state,
                is_certain: gone <= now,
                since: None,
                due,
                changes_at: Some(gone),
                can_hand_over: false,
            });
        };
        if !primary.is_reachable() {
            let since = primary.lost_since();
            return Some(Self {
                state: since.map(|_| "is lost"),
                is_certain: since.is_some(),
                since,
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
        // A repair usually keeps the writes that an asynchronous replica lacks.
        let due = after(since).filter(|_| damage.is_none_or(|damage| damage.cause != Cause::FileSystem));
        Some(Self { state, is_certain: since.is_some(), since, due, changes_at: None, can_hand_over })
    }

    /// Returns the best replica if it would be promoted by now, were it not for the pods and their other volumes.
    fn called_for(&self, view: &Snapshot, binding: &VolumeBinding, claim: &Claim, now: Wall) -> Option<Candidate> {
        let request = claim.promotion();
        let takes_any = request.is_some() || self.due.is_some_and(|due| due <= now);
        let takes_in_sync = self.is_certain && binding.sync.in_sync.is_some();
        // The ranking tries the pods on the node of each replica, which is costly.
        if !takes_any && !takes_in_sync {
            return None;
        }
        candidates(view, binding, claim, request).into_iter().next().filter(|best| takes_any || best.as_of.is_none())
    }

    /// Returns the time at which the pods' other volumes fail over too.
    fn others_due(&self, replica: &Candidate) -> Option<Wall> {
        Some(self.since? + *replica.follows.as_ref().ok().filter(|delay| !delay.is_zero())?)
    }
}

/// Plans the promotion of a replica, if that loses nothing, the user requested it, or `promote-after` has elapsed.
pub fn promote(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, outage: &Outage, now: Wall) -> Option<Plan> {
    let request = claim.promotion();
    let can_follow = |it: &Candidate| it.follows.is_ok() && outage.others_due(it).is_none_or(|due| due <= now);
    // Once the node has been removed, the pods have nothing to go back to.
    let is_overruled = request.is_some_and(|it| it.ignores_pins || StorageNode::of(view, &binding.primary).is_none());
    let best = outage.called_for(view, binding, claim, now);
    let to = best.filter(|it| can_follow(it) || is_overruled).map(|it| it.node);
    let is_recorded = binding.forced && binding.to == to;
    (to.is_some() || binding.forced).then(|| {
        plan_changes((!is_recorded).then(|| VolumeBinding { forced: to.is_some(), to, ..binding.clone() }.write()))
    })
}

/// Plans an Event, with the user's options if it `advises`, and a requeue for the next change of the outage.
pub fn warn(
    view: &Snapshot,
    binding: &VolumeBinding,
    claim: &Claim,
    outage: &Outage,
    now: Wall,
    advises: bool,
) -> Plan {
    let held_back = outage.called_for(view, binding, claim, now);
    let mut plan = outage.state.map_or_else(Plan::default, |state| {
        let remedy = if advises { remedy(view, binding, claim, held_back.clone()) } else { String::new() };
        let drain = if outage.can_hand_over { ". Draining the node loses no data" } else { "" };
        let message = format!("The volume is on node {}, which {state}. {remedy}{drain}", binding.primary);
        plan_event(&claim.entry, Warning, "VolumeUnavailable", message)
    });
    if held_back.as_ref().is_some_and(|it| it.follows.is_err()) {
        plan.requeue_after(PIN_POLL_INTERVAL);
    }
    let others_due = held_back.and_then(|it| outage.others_due(&it));
    for at in [outage.due, outage.changes_at, others_due].into_iter().flatten().filter(|at| *at > now) {
        plan.requeue_after(Duration::from_micros(at.0.abs_diff(now.0)));
    }
    plan
}

/// Says what the user can do. `held_back` is the replica that waits only for the pods to be able to follow.
fn remedy(view: &Snapshot, binding: &VolumeBinding, claim: &Claim, held_back: Option<Candidate>) -> String {
    let (key, request) = (&claim.entry.key, claim.promotion().unwrap_or(Promotion { node: None, ignores_pins: false }));
    let effect = if held_back.is_some() { "takes over" } else { "can be promoted" };
    let Some(best) = held_back.or_else(|| candidates(view, binding, claim, Some(request)).into_iter().next()) else {
        let has_outdated = replicas::known(claim).iter().any(|it| it.as_of.is_some() && is_outdated(binding, &it.node));
        return match request.node {
            Some(node) => format!("Node {node:?} is unreachable or has no copy"),
            None if has_outdated => format!(
                "No reachable copy was synced since the last rollback, so each may hold the failed version's data. To \
                 promote one anyway: kubectl annotate --overwrite -n {} pvc {} {PROMOTE}=NODE",
                key.namespace, key.name
            ),
            None => "No reachable node has a copy".into(),
        };
    };
    let data = best.as_of.map_or_else(|| "every synced write".into(), |of| format!("a copy of {of}"));
    let has = format!("Node {} has {data}", best.node);
    match best.follows {
        Err(Pin::Placement(user)) => format!("{has}, and {effect} once {} {} may run there", user.kind.kind, user.name),
        Err(Pin::Misfit(user, reason)) => {
            format!("{has}, and {effect} once {} {} fits there ({reason})", user.kind.kind, user.name)
        }
        Err(Pin::Claim(other)) => format!("{has}, and {effect} once claim {} is there too", other.name),
        Ok(_) => format!(
            "{has}. To promote it and discard later writes: kubectl annotate -n {} pvc {} {PROMOTE}=true",
            key.namespace, key.name
        ),
    }
}
