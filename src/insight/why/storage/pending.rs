//! Claims without a volume. The claim controller is asked what it would do next.

use std::time::Duration;

use skein_app::quorum::lacks_leader;
use skein_app::{Scope, join_names};
use skein_base::time::Now;
use skein_control::controllers::{self, Controller};
use skein_object::text;
use skein_object::{Key, Note, kinds, typed};
use skein_state::storage::{Claim, Volume, VolumeBinding, VolumeKind, disk};

use crate::finding::Finding;
use crate::why::support;

/// Time that an external provisioner gets before its silence is a problem.
const PROVISIONER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum age of a provisioning failure that still counts. Provisioners retry at least every five minutes.
const MAX_FAILURE_AGE: Duration = Duration::from_secs(15 * 60);
/// Maximum number of volumes for which a mismatch is explained.
const MAX_VOLUMES_SHOWN: usize = 5;

/// Explains why a claim has no volume.
pub fn explain(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    let may_read_causes =
        [&kinds::STORAGE_CLASS, &kinds::PERSISTENT_VOLUME, &kinds::NODE].map(|it| scope.may_list(it, None));
    if may_read_causes.contains(&false) && !support::may_read_events(scope, key) {
        return Finding::info(
            "NotVisible",
            key,
            format!("{name} has no volume, and you may not read the Events that say why."),
        );
    }
    let plan =
        controllers::reconcile(Controller::Claim, scope.snapshot, key, Now { wall: scope.now, ..Now::default() });
    let finding = match plan.notes.first() {
        Some(note) => of_note(scope, claim, note),
        None => provisioning(scope, claim),
    };
    finding.since(support::created(&claim.object))
}

fn of_note(scope: &Scope<'_>, claim: &Claim, note: &Note) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    let class = claim.class(scope.snapshot);
    let is_manual = class.as_ref().is_some_and(|class| class.provisions().is_none());
    let is_local = class.as_ref().is_some_and(|class| class.provisions() == Some(VolumeKind::Local));
    match (note.reason, claim.volume_name()) {
        ("ClaimLost", volume) => {
            let summary =
                format!("{name} has lost its data, because its volume {} was deleted.", volume.unwrap_or_default());
            let finding = Finding::problem("ClaimLost", key, summary);
            finding.evidence("Create the volume again, or restore a backup.").command(support::describe(key))
        }
        (_, Some(volume)) => {
            let summary = format!("{name} cannot be bound to the volume {volume} that it asks for by name.");
            Finding::problem("NamedVolumeUnusable", key, summary)
                .evidence(&note.message)
                .command("kubectl get persistentvolumes")
        }
        ("WaitForFirstConsumer", _) if is_manual && claim.candidates(scope.snapshot).is_empty() => {
            no_match(scope, claim)
        }
        ("WaitForFirstConsumer", _) => waiting_for_consumer(scope, claim),
        ("ExternalProvisioning", _) => external(scope, claim, class.as_ref().map_or("", |it| it.provisioner())),
        ("ProvisioningFailed", _) if class.is_none() => class_missing(scope, claim),
        _ if is_manual || class.is_none() => no_match(scope, claim),
        // The controller refuses a local volume only if `source` rejects the claim, or for lack of room.
        ("ProvisioningFailed", _) if is_local && claim.source(scope.snapshot, VolumeKind::Local).is_ok() => {
            let summary = format!("{name} gets no volume because no node that could hold it has enough room.");
            Finding::problem("NoRoomForVolume", key, summary)
                .evidence(&note.message)
                .evidence(
                    "A node accepts claims until their sizes add up to its disk. Create the claim again, smaller.",
                )
                .command("kubectl get persistentvolumes")
        }
        _ => failed(claim, &note.message),
    }
}

fn failed(claim: &Claim, message: &str) -> Finding {
    let key = &claim.entry.key;
    let summary = format!("{} has no volume because creating one failed.", text::name(key));
    Finding::problem("ProvisioningFailed", key, summary).evidence(message).command(support::describe(key))
}

fn class_missing(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let (key, class) = (&claim.entry.key, claim.class_name());
    let summary = format!("{} gets no volume because its StorageClass {class} does not exist.", text::name(key));
    let known: Vec<_> = scope.list(&kinds::STORAGE_CLASS, None).iter().map(|it| it.key.name.as_str()).collect();
    let manifest = serde_json::json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": class},
        "provisioner": skein_object::replication::LOCAL, "volumeBindingMode": "WaitForFirstConsumer"});
    Finding::problem("StorageClassMissing", key, summary)
        .evidence(if known.is_empty() { String::new() } else { format!("Existing classes: {}.", join_names(&known)) })
        .evidence(
            "A claim's class cannot be changed. The command creates the class, with volumes on the nodes' own disks.",
        )
        .command(format!("echo {} | kubectl create -f -", text::quote(&manifest.to_string())))
}

fn no_match(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let key = &claim.entry.key;
    let summary = format!("{} matches no free volume, and it has no StorageClass that creates one.", text::name(key));
    let asked = typed::Claim::of(&claim.object);
    let modes: Vec<_> = asked.spec().access_modes().collect();
    let size = asked.requested_size().unwrap_or_default();
    let wanted = format!("It asks for {size}, {}, of the class {:?}.", join_names(&modes), claim.class_name());
    let volumes = scope.list(&kinds::PERSISTENT_VOLUME, None).into_iter();
    let unbound = volumes.filter(|it| it.phase.as_deref() != Some("Bound")).take(MAX_VOLUMES_SHOWN).map(Volume::read);
    let obstacles = unbound.map(|volume| {
        let why = match claim.mismatch(&volume) {
            _ if !volume.is_for(claim) => "its claimRef names another claim, which may be deleted",
            Some(why) => why,
            None => "its labels or its node do not fit",
        };
        format!("Volume {}: {why}.", volume.name())
    });
    let finding = Finding::problem("NoMatchingVolume", key, summary).evidence(wanted);
    support::with_evidence(finding, obstacles).command("kubectl get persistentvolumes")
}

fn waiting_for_consumer(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    let pods = scope.visible(scope.snapshot.tied(&kinds::POD, Some(&key.namespace), &key.name));
    match pods.first() {
        Some(_) if lacks_leader(scope) => waiting_for_leader(key),
        Some(pod) => {
            let summary = format!("{name} gets its volume once {} is placed on a node.", text::name(&pod.key));
            Finding::info("WaitingForConsumer", key, summary).command(support::ask_why(&pod.key))
        }
        None => Finding::info(
            "WaitingForConsumer",
            key,
            format!("{name} gets its volume once a pod uses it, as is normal."),
        )
        .evidence(format!("The class {} creates the volume on the node of its first pod.", claim.class_name())),
    }
}

fn waiting_for_leader(key: &Key) -> Finding {
    let summary = format!("{} gets no volume while the cluster has no leader.", text::name(key));
    Finding::problem("ClaimWaitsForLeader", key, summary)
        .evidence("A majority of the voters must agree on the node of a new volume.")
        .command("agent why")
}

fn external(scope: &Scope<'_>, claim: &Claim, provisioner: &str) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    if let Some(message) = support::recent_warning(scope, &claim.entry, "ProvisioningFailed", MAX_FAILURE_AGE) {
        return failed(claim, &message);
    }
    if !support::is_older(scope, support::created(&claim.object), PROVISIONER_TIMEOUT) {
        return Finding::info(
            "Provisioning",
            key,
            format!("{name} waits for the provisioner {provisioner} to create its volume."),
        );
    }
    Finding::problem(
        "ProvisionerSilent",
        key,
        format!("{name} has no volume because the provisioner {provisioner} has not created one."),
    )
    .evidence(format!(
        "The class {} needs that provisioner, which is not part of Skein: install and start it.",
        claim.class_name()
    ))
    .command(support::describe(&Key::cluster(&kinds::STORAGE_CLASS, claim.class_name())))
}

/// Explains a claim whose binding is about to be written, or whose node has yet to create the directory.
fn provisioning(scope: &Scope<'_>, claim: &Claim) -> Finding {
    let (key, name) = (&claim.entry.key, text::name(&claim.entry.key));
    let named = claim.volume_name().and_then(|name| Volume::named(scope.snapshot, name));
    if let Some(volume) = named.filter(|volume| !volume.is_for(claim)) {
        let summary = format!("{name} names the volume {}, which is reserved for another claim.", volume.name());
        return Finding::info("VolumeChangesClaim", key, summary).evidence(
            "A restore or an undelete hands a volume over in this way. If it was interrupted, run it again.",
        );
    }
    let binding = VolumeBinding::of_claim(scope.snapshot, claim.entry.uid);
    if binding.is_none() && lacks_leader(scope) {
        return waiting_for_leader(key);
    }
    let node = binding.map(|binding| Key::cluster(&kinds::NODE, binding.primary));
    let node = node.filter(|node| scope.get(node).found().is_some() && !disk::is_reachable(scope.snapshot, &node.name));
    if let Some(node) = node {
        let summary = format!("{name} waits for node {}, which must create its volume but is unreachable.", node.name);
        return Finding::problem("VolumeNodeUnreachable", key, summary).command(support::ask_why(&node));
    }
    match support::recent_warning(scope, &claim.entry, "ProvisioningFailed", MAX_FAILURE_AGE) {
        Some(message) => failed(claim, &message),
        None => Finding::info("Provisioning", key, format!("{name} waits while its volume is created.")),
    }
}
