//! Attach/detach controller: maintains a VolumeAttachment for each node where a pod uses a CSI volume that requires
//! attachment.

use std::collections::BTreeSet;

use serde_json::json;

use skein_object::{NoteType, kinds};
use skein_state::storage::{self, Claim, Volume, drivers, items};
use skein_state::store::Snapshot;

use super::super::{Plan, note};

/// Creates missing VolumeAttachments and deletes unneeded ones. A single-node volume is attached only after its
/// previous attachment is gone.
pub fn next(view: &Snapshot, volume: &Volume, claim: Option<&Claim>) -> Plan {
    let (mut plan, spec) = (Plan::default(), &volume.object["spec"]);
    let is_shared = items(&spec["accessModes"]).any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany");
    let existing: Vec<_> = view.tied(&kinds::VOLUME_ATTACHMENT, None, volume.name()).collect();
    let mut wanted = BTreeSet::new();
    for (pod, node) in claim.into_iter().flat_map(|claim| claim.users(view)) {
        let Some(key) = drivers::attachment(view, volume, node) else { continue };
        if !wanted.insert(key.clone()) || view.get(&key).is_some() || pod.terminating {
            continue;
        }
        if is_shared || existing.is_empty() && plan.changes.is_empty() {
            let source = json!({"persistentVolumeName": volume.name()});
            let spec = json!({"attacher": spec["csi"]["driver"], "nodeName": node, "source": source});
            plan.changes.push(storage::create(key, json!({"spec": spec})));
        } else {
            let message = format!(
                "Multi-Attach error for volume {:?} Volume is already exclusively attached to one node and can't be attached to another",
                volume.name()
            );
            plan.notes.push(note(pod, NoteType::Warning, "attachdetach-controller", "FailedAttachVolume", message));
        }
    }
    // Detaching a disk that is still mounted loses the writes that the node has not flushed.
    if let Some(claim) = claim.filter(|_| !existing.is_empty()) {
        wanted.extend(unmounting_nodes(view, claim).filter_map(|node| drivers::attachment(view, volume, node)));
    }
    for entry in existing.into_iter().filter(|entry| !entry.terminating && !wanted.contains(&entry.key)) {
        let ours = entry.node.as_ref().and_then(|node| drivers::attachment(view, volume, node));
        plan.changes.extend((ours.as_ref() == Some(&entry.key)).then(|| storage::delete(entry)));
    }
    plan
}

/// Lists the nodes on which a finished pod still has the claim mounted. A pod's phase is final before its volumes are
/// unmounted; the kubelet clears `PodReadyToStartContainers` afterwards.
fn unmounting_nodes<'a>(view: &'a Snapshot, claim: &'a Claim) -> impl Iterator<Item = &'a str> {
    let key = &claim.entry.key;
    let pods = view.tied(&kinds::POD, Some(&key.namespace), &key.name);
    let mounted = pods.filter(|pod| pod.is_finished()).filter(|pod| {
        let pod = pod.value();
        items(&pod["status"]["conditions"]).any(|c| c["type"] == "PodReadyToStartContainers" && c["status"] == "True")
    });
    mounted.filter_map(|pod| pod.node.as_deref())
}
