//! Keeps a VolumeAttachment for each node on which a pod has a volume of a CSI driver that attaches.

use std::collections::BTreeSet;

use serde_json::json;

use crate::object::{NoteType, kinds};
use crate::storage::{self, Claim, Volume, drivers, items};
use crate::store::Snapshot;

use super::super::{Plan, note};

/// Makes those that are missing and deletes those that nobody needs. One for a single node waits until the last is gone.
pub fn next(view: &Snapshot, volume: &Volume, claim: Option<&Claim>) -> Plan {
    let (mut plan, spec) = (Plan::default(), &volume.object["spec"]);
    let is_shared = items(&spec["accessModes"]).any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany");
    let there: Vec<_> = view.tied(&kinds::VOLUME_ATTACHMENT, None, volume.name()).collect();
    let mut wanted = BTreeSet::new();
    for (pod, node) in claim.into_iter().flat_map(|claim| claim.users(view)) {
        let Some(key) = drivers::attachment(view, volume, node) else { continue };
        if !wanted.insert(key.clone()) || view.get(&key).is_some() || pod.terminating {
            continue;
        }
        if is_shared || there.is_empty() && plan.changes.is_empty() {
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
    for entry in there.into_iter().filter(|entry| !entry.terminating && !wanted.contains(&entry.key)) {
        let ours = entry.node.as_ref().and_then(|node| drivers::attachment(view, volume, node));
        plan.changes.extend((ours.as_ref() == Some(&entry.key)).then(|| storage::delete(entry)));
    }
    plan
}
