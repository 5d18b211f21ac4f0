//! PersistentVolume controller: keeps a volume and its volume binding consistent with the claim, writes the phase, and
//! releases the volume. Either object may exist without the other.

mod attach;
mod failover;
mod migration;

use std::time::Duration;

use skein_base::time::{Now, Wall};
use skein_object::Key;
use skein_object::NoteType::Warning;
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::{self, Claim, VOLUME_PROTECTION, Volume, VolumeBinding, VolumeKind, text};
use skein_state::store::{Change, Snapshot};

use super::volumes::{plan_changes, plan_event};
use super::{Plan, edit};

/// Reconciles the volume or volume binding at `key`, one step at a time.
pub fn reconcile(view: &Snapshot, key: &Key, now: Now) -> Plan {
    reconcile_with(view, key, now, true)
}

/// Does [`reconcile`]. Unless it `advises`, the Event about an outage lacks the user's options.
pub fn reconcile_with(view: &Snapshot, key: &Key, now: Now, advises: bool) -> Plan {
    if VolumeBinding::is_key(key) {
        let alone = view
            .get(key)
            .and_then(VolumeBinding::read)
            .filter(|binding| Volume::named(view, &binding.volume).is_none());
        return plan_changes(alone.and_then(|binding| delete_orphaned_binding(view, &binding)));
    }
    let binding = VolumeBinding::of(view, &key.name);
    let Some(volume) = Volume::named(view, &key.name) else {
        return plan_changes(binding.and_then(|binding| delete_orphaned_binding(view, &binding)));
    };
    let claim = volume.claim().and_then(|uid| Claim::by_uid(view, uid));
    let change = sync_binding(view, &volume, binding.as_ref(), claim.as_ref())
        .or_else(|| sync_phase(view, &volume, claim.as_ref(), now.wall))
        .or_else(|| sync_object(view, &volume, binding.as_ref(), now.wall));
    match (change, binding, claim) {
        (Some(change), ..) => plan_changes([change]),
        (None, Some(binding), Some(claim)) if binding.kind == VolumeKind::Local => {
            migration::next(view, &binding, &claim, now.wall, advises)
        }
        (None, Some(binding), None) if binding.kind == VolumeKind::Local && volume.should_delete(view) => {
            await_erasure(view, &volume, &binding, now.wall)
        }
        (None, _, claim) => attach::next(view, &volume, claim.as_ref()),
    }
}

/// Reports why the data of a released volume is not deleted yet, and deletes the volume if its node has left the
/// cluster.
fn await_erasure(view: &Snapshot, volume: &Volume, binding: &VolumeBinding, now: Wall) -> Plan {
    let node = &binding.primary;
    if let Some(primary) = StorageNode::of(view, node) {
        let message = format!("The data is on node {node}, which is lost: bring it back, or run `agent remove {node}`");
        return primary
            .lost_since()
            .map_or_else(Plan::default, |_| plan_event(&volume.entry, Warning, "VolumeFailedDelete", message));
    }
    let gone = disk::presumed_alive_until(view, node);
    if gone > now {
        return Plan { requeue: Some(Duration::from_micros(gone.0.abs_diff(now.0))), ..Plan::default() };
    }
    let message =
        format!("Node {node} has left the cluster: the volume is deleted, and its data stays on that machine");
    let changes = Vec::from_iter((!volume.entry.terminating).then(|| storage::delete(&volume.entry)));
    Plan { changes, ..plan_event(&volume.entry, Warning, "VolumeAbandoned", message) }
}

/// Deletes a volume binding whose volume no longer exists or will never be created.
fn delete_orphaned_binding(view: &Snapshot, binding: &VolumeBinding) -> Option<Change> {
    // A leader that has not received the Node may be missing the volume too. The claim would then get a second, empty
    // volume.
    let is_primary_gone =
        view.is_complete() && binding.kind != VolumeKind::Foreign && StorageNode::of(view, &binding.primary).is_none();
    binding.delete_change().filter(|_| binding.claim.is_none() || is_abandoned(view, binding) || is_primary_gone)
}

/// Returns whether the claim in a volume binding is deleted or bound to another volume.
fn is_abandoned(view: &Snapshot, binding: &VolumeBinding) -> bool {
    let has_another = |claim: Claim| claim.volume_name().is_some_and(|name| name != binding.volume);
    binding.claim.is_some_and(|uid| view.is_gone(uid) || Claim::by_uid(view, uid).is_some_and(has_another))
}

fn sync_binding(
    view: &Snapshot,
    volume: &Volume,
    binding: Option<&VolumeBinding>,
    claim: Option<&Claim>,
) -> Option<Change> {
    let own = claim.filter(|claim| claim.volume_name().is_none_or(|name| name == volume.name())).map(|c| c.entry.uid);
    let Some(binding) = binding else {
        let binding = match volume.kind() {
            VolumeKind::Local => volume.recorded_binding()?,
            VolumeKind::Nfs => {
                VolumeBinding::new(volume.name(), VolumeKind::Nfs, None, StorageNode::eligible(view).next()?.name())
            }
            VolumeKind::Foreign => return None,
        };
        return Some(VolumeBinding { claim: own, ..binding }.write());
    };
    let is_given_away =
        binding.claim.and_then(|uid| Claim::by_uid(view, uid)).is_some_and(|claim| !volume.is_for(&claim));
    let is_free = binding.claim.is_none() || is_abandoned(view, binding) || is_given_away;
    match binding.kind {
        VolumeKind::Foreign if is_free => binding.delete_change(),
        VolumeKind::Nfs if StorageNode::of(view, &binding.primary).is_none() => binding.delete_change(),
        _ => (is_free && binding.claim != own)
            .then(|| VolumeBinding { claim: own, to: None, forced: false, ..binding.clone() }.write()),
    }
}

fn sync_phase(view: &Snapshot, volume: &Volume, claim: Option<&Claim>, now: Wall) -> Option<Change> {
    let (phase, message) = match claim {
        None if text(&volume.object["spec"]["claimRef"]["uid"]).is_empty() => ("Available", None),
        None if !volume.is_released(view) => return None,
        None if volume.policy() == "Recycle" => ("Failed", Some("the reclaim policy Recycle is not supported")),
        None if volume.policy() == "Delete" && volume.provisioned_as().is_none() => {
            ("Failed", Some("the volume was not dynamically provisioned, so no provisioner can delete it"))
        }
        Some(claim) if claim.volume_name().is_none_or(|name| name == volume.name()) => ("Bound", None),
        _ => ("Released", None),
    };
    let mut status = serde_json::json!({"phase": phase, "lastPhaseTransitionTime": now.to_string()});
    if let Some(message) = message {
        status["message"] = message.into();
    }
    (volume.entry.phase.as_deref() != Some(phase)).then(|| storage::update_status(&volume.entry, status))
}

fn sync_object(view: &Snapshot, volume: &Volume, binding: Option<&VolumeBinding>, now: Wall) -> Option<Change> {
    let mut object = volume.object.clone();
    if let Some(binding) = binding.filter(|binding| binding.kind == VolumeKind::Local) {
        Volume::record_binding(&mut object, binding);
    }
    let is_bound =
        volume.entry.phase.as_deref() == Some("Bound") || binding.is_some_and(|binding| binding.claim.is_some());
    let exists = |node: &str| StorageNode::of(view, node).is_some() || disk::presumed_alive_until(view, node) > now;
    let awaits_primary = volume.should_delete(view) && binding.is_some_and(|binding| exists(&binding.primary));
    if !volume.entry.terminating {
        storage::admit(view, volume.entry.key.kind, &mut object);
    } else if !is_bound && !awaits_primary && edit::has_finalizer(&object, VOLUME_PROTECTION) {
        edit::remove_finalizer(&mut object, VOLUME_PROTECTION);
    }
    (object != volume.object).then(|| edit::update(&volume.entry, object))
}
