//! What the cluster and the sidecars of CSI drivers say to each other: which drivers a node has, what is attached, what has to grow.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use skein_base::ids::Uid;
use skein_object::{Key, kinds};

use crate::store::{Change, Snapshot};

use super::{Claim, Sort, Volume, copies, create, items, report, text, update};

/// The condition by which a driver's resizer leaves the rest to the node.
const RESIZE_PENDING: &str = "FileSystemResizePending";

/// What a driver says of the node that it runs on.
#[derive(Clone, Debug)]
pub struct Driver {
    /// Its own name.
    pub name: String,
    /// Its name for the node.
    pub id: String,
    /// How many volumes it can have there; 0 for any number.
    pub most_volumes: i64,
    /// Labels by which its volumes name the nodes that they reach.
    pub topology: BTreeMap<String, String>,
}

/// Returns the spec of a CSIDriver; null if there is none, which stands for the defaults.
pub fn spec(view: &Snapshot, name: &str) -> Value {
    view.get(&Key::cluster(&kinds::CSI_DRIVER, name)).map(|driver| driver.value()["spec"].take()).unwrap_or_default()
}

/// Returns where the VolumeAttachment of a volume to a node is, by upstream's name; `None` if it needs none.
pub fn attachment(view: &Snapshot, volume: &Volume, node: &str) -> Option<Key> {
    let csi = volume.object["spec"].get("csi").filter(|_| volume.sort() == Sort::Foreign)?;
    let hash = hex::encode(Sha256::digest([text(&csi["volumeHandle"]), text(&csi["driver"]), node].concat()));
    let is_needed = spec(view, text(&csi["driver"]))["attachRequired"] != false;
    is_needed.then(|| Key::cluster(&kinds::VOLUME_ATTACHMENT, format!("csi-{hash}")))
}

/// Returns the next change by which a node's labels and its CSINode come to tell of its drivers.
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
    if driver.most_volumes > 0 {
        listed["allocatable"] = json!({"count": driver.most_volumes.min(i32::MAX.into())});
    }
    listed
}

/// Lists the running pods of a node with a volume whose file system has to grow.
pub fn growing(view: &Snapshot, node: &str) -> Vec<(Uid, Claim, Volume)> {
    let pods = view.on_node(node).filter(|pod| pod.phase.as_deref() == Some("Running"));
    let found = pods.flat_map(|pod| pod.ties.iter().map(move |name| (pod, name))).filter_map(|(pod, name)| {
        let claim = Claim::named(view, &pod.key.namespace, name).filter(|claim| copies::has(claim, RESIZE_PENDING))?;
        claim.volume(view).map(|volume| (pod.uid, claim, volume))
    });
    found.collect()
}

/// Returns the change that tells that it has.
pub fn grown(claim: &Claim, volume: &Volume) -> Change {
    let mut status = claim.object["status"].clone();
    status["capacity"] = volume.object["spec"]["capacity"].clone();
    let others = items(&status["conditions"]).filter(|c| c["type"] != RESIZE_PENDING && c["type"] != "Resizing");
    status["conditions"] = others.cloned().collect();
    if let Some(fields) = status.as_object_mut() {
        fields.retain(|name, value| name != "allocatedResourceStatuses" && *value != json!([]));
    }
    report(&claim.entry, status)
}
