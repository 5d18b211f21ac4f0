//! Binds a claim to an existing volume, provisions one, or records an Event with the reason why neither is possible.
//!
//! The volume binding is written first. Only then does the volume's `claimRef` name the claim.

use skein_object::NoteType::{Normal, Warning};
use skein_object::{Quantity, keys};
use skein_state::storage::class::Class;
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::limits::Staged;
use skein_state::storage::{self, Claim, Volume, VolumeBinding, VolumeKind, text};
use skein_state::store::Snapshot;

use super::super::volumes::{plan_changes, plan_event};
use super::super::{Plan, edit};
use super::{BIND_COMPLETED, BOUND_BY_CONTROLLER};

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const PROVISIONERS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// Takes the next step for a claim that has no volume.
pub fn next(view: &Snapshot, claim: &Claim) -> Plan {
    if let Some(name) = claim.volume_name() {
        return bind_by_name(view, claim, name);
    }
    if let Some(binding) = VolumeBinding::of_claim(view, claim.entry.uid) {
        let volume = Volume::named(view, &binding.volume).filter(|volume| volume.is_for(claim));
        return volume.map(|volume| bind(view, claim, &volume)).unwrap_or_default();
    }
    let class = claim.class(view);
    let node = claim.users(view).find(|(pod, _)| !pod.terminating).map(|(_, node)| node);
    let node = node.or(edit::annotation(&claim.object, SELECTED_NODE)).and_then(|node| StorageNode::of(view, node));
    let waits = node.is_none() && class.as_ref().is_some_and(Class::waits_for_consumer);
    let is_suitable =
        |v: &Volume| v.is_reserved() || !waits && node.as_ref().is_none_or(|disk| v.allows_node(&disk.node));
    if let Some(volume) = claim.candidates(view).into_iter().find(is_suitable) {
        return bind(view, claim, &volume);
    }
    let name = claim.class_name();
    let Some(class) = class else {
        if name.is_empty() {
            let message = "no persistent volumes available for this claim and no storage class is set";
            return plan_event(&claim.entry, Normal, "FailedBinding", message);
        }
        return plan_event(
            &claim.entry,
            Warning,
            "ProvisioningFailed",
            format!("storageclass.storage.k8s.io {name:?} not found"),
        );
    };
    let planned = match class.provisions() {
        None | Some(VolumeKind::Foreign) if waits => Ok(waiting(claim)),
        None => Err("the class has no provisioner, and none of its volumes matches".into()),
        Some(VolumeKind::Foreign) => Ok(request_provisioning(claim, &class, node.as_ref())),
        Some(volume_kind) => {
            choose_primary(view, claim, &class, volume_kind, node).map(|primary| match primary.filter(|_| !waits) {
                Some(primary) => write_binding(
                    claim,
                    &VolumeBinding::new(&format!("pvc-{}", claim.entry.uid), volume_kind, None, &primary),
                ),
                None => waiting(claim),
            })
        }
    };
    planned.unwrap_or_else(|why| {
        let message = format!("failed to provision volume with StorageClass {name:?}: {why}");
        plan_event(&claim.entry, Warning, "ProvisioningFailed", message)
    })
}

fn waiting(claim: &Claim) -> Plan {
    plan_event(&claim.entry, Normal, "WaitForFirstConsumer", "waiting for first consumer to be created before binding")
}

/// Binds a claim to the volume in its `spec.volumeName`.
fn bind_by_name(view: &Snapshot, claim: &Claim, name: &str) -> Plan {
    let holder = VolumeBinding::of(view, name).and_then(|binding| binding.claim);
    let is_taken = holder.is_some_and(|uid| uid != claim.entry.uid);
    let has_interim_holder = || holder.and_then(|uid| Claim::by_uid(view, uid)).is_some_and(|it| is_interim(&it));
    let (reason, message) = match Volume::named(view, name) {
        Some(volume) if volume.is_for(claim) && !is_taken => match claim.mismatch(&volume) {
            None => return bind(view, claim, &volume),
            Some(why) => ("VolumeMismatch", format!("Cannot bind to requested volume {name:?}: {why}")),
        },
        // The two sides of a handover. The data is intact, and the volume binding is about to follow `claimRef`.
        Some(volume) if !volume.is_for(claim) && is_interim(claim) => return Plan::default(),
        Some(volume) if volume.is_reserved() && volume.is_for(claim) && has_interim_holder() => return Plan::default(),
        _ if edit::annotation(&claim.object, BIND_COMPLETED).is_some() => return lost(claim),
        Some(_) => ("FailedBinding", format!("volume {name:?} already bound to a different claim.")),
        None => ("FailedBinding", format!("persistentvolume {name:?} not found")),
    };
    plan_event(&claim.entry, Warning, reason, message)
}

/// Returns whether a claim only holds staged or replaced data. A restore or an undelete hands volumes to and from such
/// claims while both claims exist, so that no volume is ever released.
fn is_interim(claim: &Claim) -> bool {
    Staged::of(claim).is_some() || claim.entry.labels.contains_key(keys::REPLACED)
}

fn lost(claim: &Claim) -> Plan {
    let mut status = claim.object["status"].clone();
    if std::mem::replace(&mut status["phase"], "Lost".into()) == "Lost" {
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
        return plan_event(&claim.entry, Warning, "ClaimLost", message);
    }
    plan_changes([storage::update_status(&claim.entry, status)])
}

fn bind(view: &Snapshot, claim: &Claim, volume: &Volume) -> Plan {
    match VolumeBinding::of(view, volume.name()) {
        Some(binding) if binding.claim == Some(claim.entry.uid) => {
            let mut object = volume.object.clone();
            object["spec"]["claimRef"] = claim.reference();
            if !volume.is_reserved() {
                edit::annotate(&mut object, BOUND_BY_CONTROLLER, "yes");
            }
            plan_changes([edit::update(&volume.entry, object)])
        }
        Some(binding) => write_binding(claim, &binding),
        None if volume.kind() == VolumeKind::Foreign => {
            write_binding(claim, &VolumeBinding::new(volume.name(), VolumeKind::Foreign, None, ""))
        }
        // A volume binding that names the primary node is about to be written.
        None => Plan::default(),
    }
}

/// Writes the volume binding with `claim` as its claim.
fn write_binding(claim: &Claim, binding: &VolumeBinding) -> Plan {
    plan_changes([VolumeBinding { claim: Some(claim.entry.uid), ..binding.clone() }.write()])
}

/// Chooses the primary node, which creates the directory: the node of the data source, else the pod's node, else the
/// node with the most free space. Returns `None` if the choice has to wait for a pod.
fn choose_primary(
    view: &Snapshot,
    claim: &Claim,
    class: &Class,
    volume_kind: VolumeKind,
    node: Option<StorageNode>,
) -> Result<Option<String>, String> {
    let disks: Vec<StorageNode> = match (claim.source(view, volume_kind)?, node) {
        (Some(source), _) => Vec::from_iter(StorageNode::of(view, &source.primary)),
        (None, Some(node)) => vec![node],
        (None, None) => StorageNode::eligible(view).filter(|disk| class.allows(&disk.entry.labels)).collect(),
    };
    match disks.iter().map(|disk| (disk::free(view, &disk.node).max(0), disk.name())).max() {
        Some((free, node)) if volume_kind == VolumeKind::Local && free < claim.size() => {
            let [requested, free] = [claim.size(), free].map(Quantity::binary);
            Err(format!("requested {requested}, but at most {free} is available, on node {node}"))
        }
        best => Ok(best.map(|(_, node)| node.to_owned())),
    }
}

/// Annotates the claim with its provisioner and selected node, which upstream's external-provisioner waits for.
fn request_provisioning(claim: &Claim, class: &Class, node: Option<&StorageNode>) -> Plan {
    let (mut object, driver) = (claim.object.clone(), text(&class.0["provisioner"]));
    let selected = node.filter(|_| class.waits_for_consumer()).map(|node| (SELECTED_NODE, node.name()));
    for (name, value) in PROVISIONERS.map(|name| (name, driver)).into_iter().chain(selected) {
        edit::annotate(&mut object, name, value);
    }
    if object != claim.object {
        return plan_changes([edit::update(&claim.entry, object)]);
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{driver}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    plan_event(&claim.entry, Normal, "ExternalProvisioning", message)
}
