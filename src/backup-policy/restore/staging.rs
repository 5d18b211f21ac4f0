//! The objects and merge patches that give a claim a restored volume, and keep its present one.
//!
//! The data is imported into a *staging claim* in `kube-system`, where no pod or quota of the user's sees it. Its volume
//! is then reserved for the claim's name before the present claim is deleted, so even a claim that a StatefulSet creates
//! in between gets it. Each step is recorded in these objects, and an interrupted restore needs no other journal.

use serde_json::{Value, json};

use skein_app::kept::names;
use skein_base::ids::Uid;
use skein_object::typed::{Claim, Metadata, Volume};
use skein_object::{Key, keys, kinds};
use skein_state::storage::synchronous::SYNC;
use skein_update_policy::edit::annotate;
use skein_update_policy::views::{Verbatim, claim_ref};

use super::standby::Standby;

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// Returns the key of the staging claim for `claim`.
pub fn key(claim: &Key) -> Key {
    let name = format!("restore-{}", Uid::derived(&[claim.to_string().as_bytes()]));
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "kube-system", name)
}

/// Returns the staging claim for the claim `manifest` at `target`. `source` identifies the data.
pub fn claim(target: &Key, manifest: &Value, source: &str, node: &str) -> Value {
    let (key, spec) = (key(target), Claim::of(manifest).spec());
    let annotations = json!({
        keys::IMPORT: source, keys::ENFORCE_SIZE: "false", keys::BACKUP: "false", keys::COPIES: "0",
        SELECTED_NODE: node,
    });
    let labels = json!({keys::RESTORING: target.namespace});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": key.name, "namespace": key.namespace, "labels": labels, "annotations": annotations},
        // With its real size, a claim for more than half of a disk could never be replaced, however little it holds.
        "spec": {
            "accessModes": Verbatim::of(manifest).spec().access_modes(), "storageClassName": spec.storage_class_name(),
            "resources": {"requests": {"storage": "1Mi"}},
        },
    })
}

/// Makes a staging claim ask for a synchronous replica, so that its volume is ready for use as it is.
pub fn with_standby(mut claim: Value, standby: &Standby) -> Value {
    annotate(&mut claim, keys::COPIES, "1");
    annotate(&mut claim, keys::COPY_MODE, SYNC);
    annotate(&mut claim, keys::COPIES_ON, standby.selector());
    if let Some(bytes) = standby.limit {
        claim["spec"]["resources"]["limits"] = json!({"storage": bytes.to_string()});
    }
    claim
}

/// Returns the node that has the data of a staging claim.
pub fn node(claim: &Value) -> Option<&str> {
    Metadata::of_object(claim).annotation(SELECTED_NODE)
}

/// Returns the patch that reserves a volume for the next claim at `claim`.
pub fn reserve(claim: &Key, reclaim_policy: &str) -> Value {
    let reference = json!({"namespace": claim.namespace, "name": claim.name, "uid": null, "resourceVersion": null});
    json!({
        "metadata": {"annotations": {keys::REPLACED: null}},
        "spec": {"claimRef": reference, "persistentVolumeReclaimPolicy": reclaim_policy},
    })
}

/// Returns the patch that lets a volume outlive its claim.
pub fn retain(volume: &Value) -> Value {
    let policy = Metadata::of_object(volume).annotation(keys::REPLACED).or(Volume::of(volume).spec().reclaim_policy());
    json!({"metadata": {"annotations": {keys::REPLACED: policy}}, "spec": {"persistentVolumeReclaimPolicy": "Retain"}})
}

/// Returns the key of the claim that a volume is bound to or reserved for.
pub fn holder(volume: &Value) -> Key {
    let reference = claim_ref(volume);
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, reference.namespace(), reference.name())
}

/// Returns the key of the claim that keeps a replaced volume.
pub fn kept_key(volume: &Value) -> Key {
    let holder = holder(volume);
    Key { name: names::replaced_claim(&holder.name, claim_ref(volume).uid()), ..holder }
}

/// Returns that claim. All claims that one restore or undelete sets aside have the same `command`.
pub fn kept_claim(volume: &Value, command: Uid) -> Value {
    let key = kept_key(volume);
    let annotations = json!({keys::BACKUP: "false"});
    let labels = json!({keys::REPLACED: "true", keys::REPLACED_BY: command.to_string()});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": key.name, "namespace": key.namespace, "labels": labels, "annotations": annotations},
        "spec": kept_spec(volume),
    })
}

/// Returns the spec of a claim for a replaced volume.
pub fn kept_spec(volume: &Value) -> Value {
    let spec = Volume::of(volume).spec();
    json!({
        "accessModes": Verbatim::of(volume).spec().access_modes(),
        "storageClassName": spec.storage_class_name().unwrap_or_default(),
        "resources": {"requests": spec.capacity().json()}, "volumeMode": spec.volume_mode(),
        "volumeName": Metadata::of_object(volume).name(),
    })
}
