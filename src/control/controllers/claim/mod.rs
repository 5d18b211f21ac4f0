//! PersistentVolumeClaim controller: protects claims in use, binds them (`bind`), writes their status and expands them.

mod bind;

use skein_base::time::Now;
use skein_object::NoteType::{Normal, Warning};
use skein_object::{Key, Quantity, kinds};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::{self, CLAIM_PROTECTION, Claim, Volume, VolumeBinding, VolumeKind};
use skein_state::store::{Entry, Snapshot};

use super::volumes::{plan_changes, plan_event};
use super::{Plan, edit};

/// Annotation on a claim that is or was bound.
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation on a claim or volume that was bound by the controller rather than by a user.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// Reconciles the claim at `key`, one step at a time.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let Some(claim) = Claim::named(view, &key.namespace, &key.name) else { return Plan::default() };
    let (mut object, volume) = (claim.object.clone(), claim.volume(view));
    if let Some(volume) = &volume {
        if claim.volume_name().is_none() {
            object["spec"]["volumeName"] = volume.name().into();
            edit::annotate(&mut object, BOUND_BY_CONTROLLER, "yes");
        }
        edit::annotate(&mut object, BIND_COMPLETED, "yes");
    }
    if !claim.entry.terminating {
        storage::protect(&mut object, CLAIM_PROTECTION);
        if may_get_default_class(view, &claim) {
            storage::admit(view, key.kind, &mut object);
        }
    } else if edit::has_finalizer(&object, CLAIM_PROTECTION)
        && !view.tied(&kinds::POD, Some(&key.namespace), &key.name).any(|pod| blocks_deletion(pod))
    {
        edit::remove_finalizer(&mut object, CLAIM_PROTECTION);
    }
    match volume {
        _ if object != claim.object => plan_changes([edit::update(&claim.entry, object)]),
        Some(volume) => bound(view, &claim, &volume),
        None if claim.entry.terminating => Plan::default(),
        None => bind::next(view, &claim),
    }
}

/// Returns whether a claim stored without a class should get the default class now. As upstream, a matching volume
/// without a class takes precedence: it was created for such a claim and may hold its data.
fn may_get_default_class(view: &Snapshot, claim: &Claim) -> bool {
    storage::class::named_by(&claim.object).is_none()
        && VolumeBinding::of_claim(view, claim.entry.uid).is_none()
        && claim.candidates(view).is_empty()
}

/// Returns whether `pod` blocks the deletion of its claims. A pod held only by finalizers does not, because it may be
/// waiting for that deletion.
fn blocks_deletion(pod: &Entry) -> bool {
    pod.node.is_some() && !(pod.terminating && pod.value()["metadata"]["deletionGracePeriodSeconds"] == 0)
}

fn bound(view: &Snapshot, claim: &Claim, volume: &Volume) -> Plan {
    let (mut status, spec) = (claim.object["status"].clone(), &volume.object["spec"]);
    let is_ours = volume.kind() != VolumeKind::Foreign;
    // A CSI volume grows before its file system does, so the driver reports the new capacity.
    if is_ours || status["phase"] != "Bound" {
        status["capacity"] = spec["capacity"].clone();
    }
    (status["phase"], status["accessModes"]) = ("Bound".into(), spec["accessModes"].clone());
    if status != claim.object["status"] {
        return plan_changes([storage::update_status(&claim.entry, status)]);
    }
    if is_ours && claim.size() > volume.size() { grow(view, claim, volume) } else { Plan::default() }
}

fn grow(view: &Snapshot, claim: &Claim, volume: &Volume) -> Plan {
    let requested = &claim.object["spec"]["resources"]["requests"]["storage"];
    if volume.kind() == VolumeKind::Local {
        let Some(primary) =
            VolumeBinding::of(view, volume.name()).and_then(|binding| StorageNode::of(view, &binding.primary))
        else {
            return Plan::default();
        };
        let max_size = disk::free(view, &primary.node).max(0).saturating_add(volume.size());
        if claim.size() > max_size {
            let message = format!(
                "node {} has room for {}, but {} was requested",
                primary.name(),
                Quantity::binary(max_size),
                storage::text(requested)
            );
            return plan_event(&claim.entry, Warning, "VolumeResizeFailed", message);
        }
    }
    let mut object = volume.object.clone();
    object["spec"]["capacity"]["storage"] = requested.clone();
    let event = plan_event(&claim.entry, Normal, "VolumeResizeSuccessful", "Resize volume succeeded");
    Plan { changes: vec![edit::update(&volume.entry, object)], ..event }
}
