//! Explains a volume that has no current replica: one is on its way, or its node cannot keep it.

use std::time::Duration;

use skein_app::parts::{Parts, Volume};
use skein_app::{Scope, candidates, explain_pin};
use skein_object::typed::{Condition, Object};
use skein_state::storage::conversion::{self, Stage};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::pins::{self, Pin};
use skein_state::storage::replicas::{self, ReplicaStatus};
use skein_state::storage::requests::Move;
use skein_state::storage::{VolumeBinding, synchronous};
use skein_update_policy::checkpoint::replicas::is_outdated;

use super::answer::{in_progress, sentence};
use crate::Finding;
use crate::why::support;

/// The cause of a replica that its node cannot keep, or that a volume cannot be converted for.
const REPLICA_FAILING: &str = "ReplicaFailing";

/// Returns the reason why a volume lacks its replica, or waits for another volume's. Without a leader after the loss, a
/// replica that is on its way would not help.
pub(super) fn shortfall(scope: &Scope<'_>, parts: &Parts<'_>, volume: &Volume, has_leader: bool) -> Option<Finding> {
    let progress = |it: Shortfall<'_>| it.progress().filter(|_| has_leader);
    if let Some(shortfall) = Shortfall::of(scope, volume) {
        return shortfall.failure().or_else(|| progress(shortfall));
    }
    if !is_automatic(scope, volume) {
        return None;
    }
    // A pod's volumes fail over together or not at all.
    let shared = Vec::from_iter(volume.claim.users(scope.snapshot).flat_map(|(pod, _)| pod.ties.iter()));
    let others = parts.volumes.iter().filter(|it| shared.is_empty() || shared.contains(&&it.claim.entry.key.name));
    others.filter_map(|it| Shortfall::of(scope, it)).find_map(progress)
}

/// Describes the conversion of a volume, which restarts its containers.
pub(super) fn conversion(scope: &Scope<'_>, volume: &Volume) -> Option<Finding> {
    Shortfall::of(scope, volume).filter(Shortfall::is_converting)?.progress()
}

/// Describes a synchronous replica that the claim no longer asks for. The conversion may drop it at any moment.
pub(super) fn departure(scope: &Scope<'_>, volume: &Volume, binding: &VolumeBinding) -> Option<Finding> {
    if binding.sync.in_sync.is_none() || synchronous::is_wanted(scope.snapshot, &volume.claim) {
        return None;
    }
    let key = &volume.claim.entry.key;
    let start = format!("Volume {} is losing its synchronous replica, as its settings ask", volume.name);
    Some(match is_automatic(scope, volume) {
        true => in_progress(key, format!("{start}.")),
        false => Finding::problem("VolumeNeedsPromotion", key, format!("{start}, and will not fail over by itself.")),
    })
}

/// Returns the reason why `standby`, which would take over, is not as current as the claim asks.
pub(super) fn lag(scope: &Scope<'_>, volume: &Volume, standby: &ReplicaStatus) -> Option<String> {
    let own = standby.is_failing.then(|| quote_failure(volume, &standby.node));
    // An asynchronous replica may stand in for the synchronous one.
    own.or_else(|| Shortfall::of(scope, volume)?.failure()).map(|it| it.summary)
}

/// Returns a clause that says what keeps a volume's pods from following it to its replica on `node`.
pub(super) fn pin(scope: &Scope<'_>, volume: &Volume, node: &str) -> Option<String> {
    let pin = candidates::pin(scope.snapshot, &volume.claim, &StorageNode::of(scope.snapshot, node)?)?;
    Some(explain_pin(scope, &pin, node))
}

/// Returns whether a replica may stand for the volume. The record of a synchronous one is false after `go-alone`, so the
/// primary's own report has to agree.
pub(super) fn is_trusted(scope: &Scope<'_>, binding: &VolumeBinding, replica: &ReplicaStatus) -> bool {
    replica.has_data() && (replica.is_healthy || !scope.is_in_sync(binding, &replica.node))
}

fn quote_failure(Volume { name, claim, .. }: &Volume, node: &str) -> Finding {
    let reason = Object::of(&claim.object).condition(&format!("CopyOn-{node}")).map_or("", Condition::message);
    let summary = format!("{node} cannot keep the replica of volume {name}: {}", sentence(reason));
    Finding::problem(REPLICA_FAILING, &claim.entry.key, summary)
}

/// Returns whether a volume asks for a replica that takes over without a person.
fn is_automatic(scope: &Scope<'_>, volume: &Volume) -> bool {
    let policy = volume.claim.replica_policy(scope.snapshot);
    policy.replicas > 0 && policy.promote_after.is_some() || synchronous::is_wanted(scope.snapshot, &volume.claim)
}

/// A local volume without the replica that it asks for.
struct Shortfall<'a> {
    scope: &'a Scope<'a>,
    volume: &'a Volume,
    binding: &'a VolumeBinding,
    is_synchronous: bool,
    known: Vec<ReplicaStatus>,
    /// The node that is to have the replica.
    next: Option<String>,
}

impl<'a> Shortfall<'a> {
    /// Returns `None` if the volume wants no replica, or has a current one.
    fn of(scope: &'a Scope<'a>, volume: &'a Volume) -> Option<Self> {
        let (view, claim) = (scope.snapshot, &volume.claim);
        let binding = volume.local.as_ref().filter(|_| claim.replica_policy(view).replicas > 0)?;
        let is_synchronous = synchronous::is_wanted(view, claim);
        let mut known = replicas::known(claim);
        known.retain(|it| it.node != binding.primary);
        let is_current = |it: &ReplicaStatus| match is_synchronous {
            true => it.is_healthy && scope.is_in_sync(binding, &it.node),
            false => !it.is_synchronous && !is_outdated(binding, &it.node) && disk::is_reachable(view, &it.node),
        };
        if known.iter().any(|it| it.has_data() && is_current(it)) {
            return None;
        }
        let next = match is_synchronous {
            true => replicas::wanted_synchronous(view, claim, binding, scope.now),
            false => replicas::wanted(view, claim, binding, scope.now).into_iter().next(),
        };
        Some(Self { scope, volume, binding, is_synchronous, known, next })
    }

    /// Quotes the reason why the volume is not converted, or why the replica's node cannot keep it, unless another node
    /// is to take its place.
    fn failure(&self) -> Option<Finding> {
        if let Some(reason) = self.conversion_failure() {
            let summary = format!("Volume {} does not get its replica. {}", self.volume.name, sentence(&reason));
            return Some(Finding::problem(REPLICA_FAILING, &self.volume.claim.entry.key, summary));
        }
        let is_next = |node: &str| self.next.as_ref().is_none_or(|next| next == node);
        // The reason of a node that has been lost since is not the one that matters.
        let mut failing =
            self.known.iter().filter(|it| it.is_failing && disk::is_reachable(self.scope.snapshot, &it.node));
        failing.find(|it| is_next(&it.node)).map(|it| quote_failure(self.volume, &it.node))
    }

    /// Describes the replica that is on its way, if it will take over by itself once it is there.
    fn progress(&self) -> Option<Finding> {
        let view = self.scope.snapshot;
        let Volume { name, claim, .. } = self.volume;
        let host = StorageNode::of(view, self.next.as_ref()?).filter(StorageNode::can_take_volumes)?;
        // Another claim of the pods may be catching up too, and has a cause of its own.
        let is_pinned = pins::on(view, claim, &host).is_some_and(|pin| !matches!(pin, Pin::Claim(_)))
            || candidates::misfit(view, claim, &host).is_some();
        if !is_automatic(self.scope, self.volume) || is_pinned || self.failure().is_some() {
            return None;
        }
        let node = host.name();
        let summary = if let Some((Stage::Waiting, message)) = conversion::reported(claim, &self.binding.primary) {
            format!("Volume {name} has yet to get its replica. {}", sentence(message))
        } else if Move::of_claim(view, &claim.entry).is_some_and(|it| it.to == node) {
            format!("Volume {name} is moving to {node}, and cannot fail over until that has its data.")
        } else if self.is_synchronous && self.known.iter().any(|it| it.node == node && it.is_synchronous) {
            format!("The replica of volume {name} on {node} is catching up.")
        } else {
            let kind = if self.is_synchronous { "synchronous replica" } else { "replica" };
            format!("Volume {name} on {} is getting its {kind} on {node}.", self.binding.primary)
        };
        Some(in_progress(&claim.entry.key, summary))
    }

    /// Returns whether the volume is to be synchronous, and has no such replica yet in any state.
    fn is_converting(&self) -> bool {
        self.is_synchronous && self.known.iter().all(|it| !it.is_synchronous)
    }

    fn conversion_failure(&self) -> Option<String> {
        let claim = &self.volume.claim;
        if !self.is_converting() {
            return None;
        }
        let Some((stage, message)) = conversion::reported(claim, &self.binding.primary) else {
            // A node of a released build reports it only in an Event.
            return support::recent_warning(self.scope, &claim.entry, "ConversionFailed", Duration::MAX);
        };
        stage.is_failure().then(|| message.to_owned())
    }
}
