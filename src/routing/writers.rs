//! The inputs of [fencing](super::fence): this node's pods on replicated volumes, and the generations of volumes that have moved.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::Uid;
use crate::object::kinds;
use crate::storage::{Claim, Deed, Sort, Volume, copies};
use crate::store::Entry;

use super::reader::{Reader, items, mentions, text};

/// Volume generations by the volume's name. A generation goes up by one whenever the volume gets another primary node.
pub type Generations = BTreeMap<String, u32>;

/// The pods of this node, as far as fencing needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writers {
    /// Those that have a claim.
    pub pods: Vec<Writer>,
    /// The addresses of all.
    pub addresses: BTreeSet<Ipv4Addr>,
}

/// A pod that has a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The pod's uid.
    pub uid: Uid,
    /// Its address; `None` if it uses the host's network.
    pub address: Option<Ipv4Addr>,
    /// The ids of its containers.
    pub containers: Vec<String>,
    /// Whether it is being deleted.
    pub terminating: bool,
    /// Its volumes that have a replica, each with the generation that it has mounted.
    pub volumes: Generations,
}

/// The part of a pod that is parsed when it has no claim.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PodAddress {
    status: StatusAddress,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StatusAddress {
    #[serde(rename = "podIP")]
    pod_ip: Option<Ipv4Addr>,
}

impl Writers {
    /// Computes them for a node.
    pub fn of(reader: &Reader, node: &str) -> Self {
        let mut writers = Self::default();
        for pod in reader.pods_on(node) {
            let has_ended = matches!(pod.phase.as_deref(), Some("Succeeded" | "Failed"));
            let address = pod.typed().and_then(|pod: PodAddress| pod.status.pod_ip).filter(|_| !has_ended);
            let Some(address) = address else { continue };
            writers.addresses.insert(address);
            if !pod.ties.is_empty() {
                writers.pods.push(Writer::of(reader, &pod, address));
            }
        }
        writers
    }
}

impl Writer {
    fn of(reader: &Reader, pod: &Entry, address: Ipv4Addr) -> Self {
        let object = pod.value();
        let statuses = ["containerStatuses", "initContainerStatuses"].map(|list| &object["status"][list]);
        let id = |status: &Value| Some(text(&status["containerID"]).split_once("://")?.1.to_owned());
        Self {
            uid: pod.uid,
            address: Some(address).filter(|_| object["spec"]["hostNetwork"] != true),
            containers: statuses.into_iter().flat_map(items).filter_map(id).collect(),
            terminating: pod.terminating,
            volumes: pod.ties.iter().filter_map(|claim| mounted(reader, pod, claim)).collect(),
        }
    }
}

/// Returns the volume behind a pod's claim and the generation that the pod uses, if a promotion could supersede that.
fn mounted(reader: &Reader, pod: &Entry, claim: &str) -> Option<(String, u32)> {
    let uid = reader.get(&kinds::PERSISTENT_VOLUME_CLAIM, &pod.key.namespace, claim)?.uid;
    let claim = Claim::with(reader.untracked(), uid)?;
    let volume = claim.volume_name()?;
    // The binding is read untracked: the PersistentVolume follows each of its moves.
    reader.get(&kinds::PERSISTENT_VOLUME, "", volume)?;
    let binding = Deed::of(reader.untracked(), volume).filter(|binding| binding.sort == Sort::Local)?;
    let generation = if pod.node.as_ref() == Some(&binding.home) {
        Some(binding.tenure).filter(|_| !copies::known(&claim).is_empty())
    } else {
        // A pod that waits for the volume to come here has mounted nothing.
        binding.tenure.checked_sub(1).filter(|_| pod.phase.as_deref() == Some("Running"))
    };
    Some((volume.to_owned(), generation?))
}

/// Lists the generations of the local volumes that have ever moved.
pub fn generations(reader: &Reader) -> Generations {
    let volumes = reader.any(&kinds::PERSISTENT_VOLUME).list(&kinds::PERSISTENT_VOLUME, None);
    // Few have moved, and parsing takes a hundred times as long.
    let moved = volumes.filter(|volume| !mentions(volume, r#""skein.dev/tenure":"0""#));
    moved.filter_map(|volume| Volume::read(volume).shown_deed()).map(|shown| (shown.volume, shown.tenure)).collect()
}
