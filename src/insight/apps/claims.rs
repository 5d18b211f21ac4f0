//! Checks that each claim of an app exists, is bound, and has a volume with room and without damage.

use std::time::Duration;

use skein_app::Scope;
use skein_app::parts::{Parts, Service, Volume};
use skein_object::typed::{self, Condition, Object};
use skein_object::{Key, kinds};
use skein_state::storage::disk::StorageNode;
use skein_state::storage::{Claim, VolumeBinding, VolumeKind, damage};

use super::answer::{in_progress, sentence};
use crate::Finding;
use crate::why::{VOLUME_DAMAGED, support};

/// The cause of a claim that a service needs, and that has no volume and is not about to get one.
const VOLUME_MISSING: &str = "VolumeMissing";

/// Lists the claims that are missing or have no volume. One that nothing mounts or fills has no data to lose.
pub(super) fn unbound(scope: &Scope<'_>, parts: &Parts<'_>) -> Vec<Finding> {
    let services = Vec::from_iter(parts.services.iter().filter(|it| !it.is_finished()));
    let mut causes = Vec::from_iter(services.iter().flat_map(|service| missing(scope, service)));
    for volume in &parts.volumes {
        let is_mounted = services.iter().any(|it| it.mounts(&volume.claim.entry.key.name));
        if is_mounted || volume.claim.wants_import() {
            causes.extend(without_volume(scope, volume));
        }
    }
    causes
}

fn missing(scope: &Scope<'_>, service: &Service<'_>) -> Vec<Finding> {
    let key = &service.entry.key;
    let templates = service.workload().spec().volume_claim_templates();
    // A StatefulSet's claim template replaces the volume of the same name.
    let volumes = service.template().spec().volumes();
    let volumes = volumes.filter(|volume| templates.clone().all(|it| it.metadata().name() != volume.name()));
    let names = volumes.filter_map(|volume| Some(volume.persistent_volume_claim()?.claim_name()));
    let absent = names.filter(|name| Claim::named(scope.snapshot, &key.namespace, name).is_none());
    let finding = |name| {
        Finding::problem(
            VOLUME_MISSING,
            key,
            format!("{} mounts the claim {name}, which does not exist.", service.name),
        )
    };
    absent.map(finding).collect()
}

fn without_volume(scope: &Scope<'_>, Volume { name, claim, local }: &Volume) -> Option<Finding> {
    let (view, key) = (scope.snapshot, &claim.entry.key);
    let lasting = |state: &str| Finding::problem(VOLUME_MISSING, key, format!("Volume {name} {state}."));
    if claim.entry.terminating {
        return Some(lasting("is being deleted"));
    }
    let volume = claim.volume(view);
    if volume.as_ref().is_some_and(|it| it.kind() != VolumeKind::Local || local.is_some()) {
        return None;
    }
    let has_failed = |reason| support::recent_warning(scope, &claim.entry, reason, Duration::MAX).is_some();
    let has_no_source = claim.volume_name().is_none() && claim.class(view).is_none();
    Some(if typed::Claim::of(&claim.object).status().phase() == "Lost" {
        lasting("has lost its PersistentVolume")
    } else if claim.wants_import() {
        in_progress(key, format!("Volume {name} waits for its data, from an import or an undelete."))
    } else if volume.is_none() && (has_no_source || ["ProvisioningFailed", "FailedBinding"].into_iter().any(has_failed))
    {
        lasting("cannot be created or bound")
    } else {
        in_progress(key, format!("Volume {name} is not bound yet."))
    })
}

/// Reports a volume that its primary node cannot use. Its replica may have the same damage, or be about to get it.
pub(super) fn damage(scope: &Scope<'_>, volume: &Volume, binding: &VolumeBinding) -> Option<Finding> {
    let (name, claim) = (&volume.name, &volume.claim);
    let host = StorageNode::of(scope.snapshot, &binding.primary)?;
    let summary = if damage::of(claim, &host, &binding.volume).is_some() {
        let message = Object::of(&claim.object).condition(damage::DAMAGED).map_or("", Condition::message);
        format!("Volume {name} cannot be used. {}", sentence(message))
    } else if host.lists_as_damaged(&binding.volume) {
        format!("Volume {name} cannot be used on {}.", binding.primary)
    } else {
        return None;
    };
    Some(Finding::problem(VOLUME_DAMAGED, &claim.entry.key, summary))
}

/// Reports a volume whose primary node is short of disk space. The app's writes may fail there, whichever node is lost.
pub(super) fn full_disk(scope: &Scope<'_>, volume: &Volume, binding: &VolumeBinding) -> Option<Finding> {
    let node = scope.snapshot.get(&Key::cluster(&kinds::NODE, &binding.primary))?.shared_value();
    Object::of(&node).condition("DiskPressure").filter(|it| it.is_true())?;
    let summary = format!("Volume {} is on {}, whose disk is full or nearly so.", volume.name, binding.primary);
    Some(Finding::problem("VolumeDiskFull", &volume.claim.entry.key, summary))
}
