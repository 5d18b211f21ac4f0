//! The API objects shared with CSI sidecars: a node's drivers, volume attachments and pending expansions.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use skein_base::ids::Uid;
use skein_object::{Key, kinds};

use crate::store::{Change, Snapshot};

use super::{Claim, Volume, VolumeKind, create, items, replicas, text, update, update_status};

/// The claim condition with which a driver's resizer leaves the file system expansion to the node.
const RESIZE_PENDING: &str = "FileSystemResizePending";

/// A CSI driver's information about the node it runs on.
#[derive(Clone, Debug)]
pub struct Driver {
    /// The driver's name.
    pub name: String,
    /// The driver's ID for the node.
    pub id: String,
    /// Maximum number of the driver's volumes on the node; 0 for no limit.
    pub max_volumes: i64,
    /// Topology labels that the driver's volumes use to select nodes.
    pub topology: BTreeMap<String, String>,
}

/// Returns the spec of a CSIDriver, or null (all defaults) if it does not exist.
pub fn spec(view: &Snapshot, name: &str) -> Value {
    view.get(&Key::cluster(&kinds::CSI_DRIVER, name)).map(|driver| driver.value()["spec"].take()).unwrap_or_default()
}

/// Returns the key of the VolumeAttachment for a volume and node, named as upstream does; `None` if none is required.
pub fn attachment(view: &Snapshot, volume: &Volume, node: &str) -> Option<Key> {
    let csi = volume.object["spec"].get("csi").filter(|_| volume.kind() == VolumeKind::Foreign)?;
    let hash = hex::encode(Sha256::digest([text(&csi["volumeHandle"]), text(&csi["driver"]), node].concat()));
    let is_needed = spec(view, text(&csi["driver"]))["attachRequired"] != false;
    is_needed.then(|| Key::cluster(&kinds::VOLUME_ATTACHMENT, format!("csi-{hash}")))
}

/// Returns the next change that syncs a node's labels and CSINode with its drivers.
pub fn announce(view: &Snapshot, node: &str, drivers: &[&Driver]) -> Option<Change> {
    let entry = view.get(&Key::cluster(&kinds::NODE, node))?;
    let mut labels = drivers
        .iter()
        .flat_map(|driver| &driver.topology)
        .filter(|(name, _)| !entry.labels.contains_key(*name))
        .peekable();
    if labels.peek().is_some() {
        let mut object = entry.value();
        labels.for_each(|(name, value)| object["metadata"]["labels"][name] = value.clone().into());
        return Some(update(entry, object));
    }
    let key = Key::cluster(&kinds::CSI_NODE, node);
    let listed: Vec<Value> = drivers.iter().map(|driver| listed(driver)).collect();
    let Some(known) = view.get(&key) else {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": entry.uid});
        return (!listed.is_empty())
            .then(|| create(key, json!({"metadata": {"ownerReferences": [owner]}, "spec": {"drivers": listed}})));
    };
    let mut object = known.value();
    let was = std::mem::replace(&mut object["spec"]["drivers"], listed.clone().into());
    (items(&was).count() != listed.len() || items(&was).any(|one| !listed.contains(one))).then(|| update(known, object))
}

fn listed(driver: &Driver) -> Value {
    let mut listed = json!({"name": driver.name, "nodeID": driver.id});
    if !driver.topology.is_empty() {
        listed["topologyKeys"] = driver.topology.keys().cloned().collect();
    }
    if driver.max_volumes > 0 {
        listed["allocatable"] = json!({"count": driver.max_volumes.min(i32::MAX.into())});
    }
    listed
}

/// Lists the running pods of a node that have a volume awaiting file system expansion.
pub fn pending_expansions(view: &Snapshot, node: &str) -> Vec<(Uid, Claim, Volume)> {
    let pods = view.on_node(node).filter(|pod| pod.phase.as_deref() == Some("Running"));
    let found = pods.flat_map(|pod| pod.ties.iter().map(move |name| (pod, name))).filter_map(|(pod, name)| {
        let claim =
            Claim::named(view, &pod.key.namespace, name).filter(|claim| replicas::has(claim, RESIZE_PENDING))?;
        claim.volume(view).map(|volume| (pod.uid, claim, volume))
    });
    found.collect()
}

/// Returns the change that reports a completed expansion.
pub fn expanded(claim: &Claim, volume: &Volume) -> Change {
    let mut status = claim.object["status"].clone();
    status["capacity"] = volume.object["spec"]["capacity"].clone();
    let others = items(&status["conditions"]).filter(|c| c["type"] != RESIZE_PENDING && c["type"] != "Resizing");
    status["conditions"] = others.cloned().collect();
    if let Some(fields) = status.as_object_mut() {
        fields.retain(|name, value| name != "allocatedResourceStatuses" && *value != json!([]));
    }
    update_status(&claim.entry, status)
}
