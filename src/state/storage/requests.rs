//! Users' requests to promote a replica, and to move or fail over a whole app.
//!
//! A request for an app is one annotation of its Namespace, so it is made whole or not at all, and the leader finishes
//! it without the client. It names objects by UID, and so cannot affect later ones of the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_object::typed::Metadata;
use skein_object::{Key, keys, kinds};

use crate::store::{Entry, Snapshot};

const FORCE_SUFFIX: &str = ":force";

/// The value of a claim's [`PROMOTE`](skein_object::keys::PROMOTE) annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promotion<'a> {
    /// The node of the replica; `None` for the best one.
    pub node: Option<&'a str>,
    /// Whether to promote it even if the pods cannot follow.
    pub ignores_pins: bool,
}

impl<'a> Promotion<'a> {
    /// Parses `true` or a node's name, either of which `:force` may follow. `false` asks for nothing.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (target, ignores_pins) = text.strip_suffix(FORCE_SUFFIX).map_or((text, false), |target| (target, true));
        (target != "false").then_some(Self { node: Some(target).filter(|it| *it != "true"), ignores_pins })
    }
}

impl fmt::Display for Promotion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.node.unwrap_or("true"), if self.ignores_pins { FORCE_SUFFIX } else { "" })
    }
}

/// A request for several promotions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// For each claim, the volume generation that the user gave up, and the [`Promotion`].
    pub claims: BTreeMap<Uid, (u32, String)>,
}

impl Failover {
    /// Returns the pending request of a namespace.
    pub fn of(view: &Snapshot, namespace: &str) -> Option<Self> {
        read(view, namespace, keys::FAILOVER)
    }
}

/// A request to move workloads and their local volumes to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The target node.
    pub to: String,
    /// The Deployments and StatefulSets.
    pub workloads: BTreeSet<Uid>,
    /// The claims.
    pub claims: BTreeSet<Uid>,
    /// Whether there are synchronous volumes, and the helper of each clears its bitmap when it hands the volume over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub clears_bitmaps: bool,
    /// Set by the leader once the target has copies of the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<Switchover>,
}

/// The phase of a [`Move`] in which pods are replaced and volumes are handed over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// Its start.
    pub since: Wall,
    /// The pods to replace. No later pod is, so a move cannot restart an app over and over.
    pub pods: BTreeSet<Uid>,
}

impl Move {
    /// Returns the move that is under way in a namespace.
    pub fn of(view: &Snapshot, namespace: &str) -> Option<Self> {
        read(view, namespace, keys::MOVE)
    }

    /// Returns the move that a claim is part of.
    pub fn of_claim(view: &Snapshot, claim: &Entry) -> Option<Self> {
        Self::of(view, &claim.key.namespace).filter(|it| it.claims.contains(&claim.uid))
    }

    /// Returns the target, once the switchover has begun.
    pub fn destination(self) -> Option<String> {
        self.switchover.and(Some(self.to))
    }

    /// Returns the workload of this move that a pod belongs to.
    pub fn workload_of(&self, view: &Snapshot, pod: &Entry) -> Option<Uid> {
        let owner = view.by_uid(pod.controller?)?;
        [Some(owner.uid), owner.controller].into_iter().flatten().find(|uid| self.workloads.contains(uid))
    }

    /// Returns whether a pod mounts a claim of this move.
    pub fn has_claim_of(&self, view: &Snapshot, pod: &Entry) -> bool {
        let claim = |name: &String| view.get(&Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, &pod.key.namespace, name));
        pod.ties.iter().filter_map(claim).any(|claim| self.claims.contains(&claim.uid))
    }
}

fn read<T: DeserializeOwned>(view: &Snapshot, namespace: &str, annotation: &str) -> Option<T> {
    let object = view.get(&Key::cluster(&kinds::NAMESPACE, namespace)).filter(|it| it.mentions(annotation))?.value();
    serde_json::from_str(Metadata::of_object(&object).annotation(annotation)?).ok()
}
