//! The reasons why a pod does not fit a node.

use serde::{Deserialize, Serialize};

use crate::fit::Misfit;

/// A reason why a pod cannot be placed. Messages follow upstream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub enum Reason {
    /// The cluster has no node.
    #[error("no nodes available to schedule pods")]
    NoNodes,
    /// The node's labels, taints, ports or resources do not suit the pod.
    #[error("{0}")]
    Node(Misfit),
    /// The node is a worker, which a privileged pod has not asked for.
    #[error("node(s) were workers (a pod of kube-system or with cluster-wide rights must tolerate skein.dev/worker)")]
    Worker,
    /// The claim of this name does not exist.
    #[error("persistentvolumeclaim {0:?} not found")]
    ClaimMissing(String),
    /// A claim cannot be used on any node, as the text explains.
    #[error("{0}")]
    ClaimUnusable(String),
    /// A claim that does not wait for its pod has no volume.
    #[error("pod has unbound immediate PersistentVolumeClaims")]
    ClaimUnbound,
    /// Another pod uses a `ReadWriteOncePod` claim.
    #[error("node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode")]
    ClaimInUse,
    /// A volume is on another node.
    #[error("node(s) had volume node affinity conflict")]
    VolumeNodeConflict,
    /// No volume on the node matches a claim.
    #[error("node(s) didn't find available persistent volumes to bind")]
    NoVolume,
    /// The node has no room for a new volume.
    #[error("node(s) did not have enough free storage")]
    NotEnoughSpace,
    /// The node lacks the topology key of a spread constraint.
    #[error("node(s) didn't match pod topology spread constraints (missing required label)")]
    NoDomain,
    /// The pod would exceed the `maxSkew` of a spread constraint.
    #[error("node(s) didn't match pod topology spread constraints")]
    Skew,
    /// The pod's affinity is not met.
    #[error("node(s) didn't match pod affinity rules")]
    Affinity,
    /// The pod's anti-affinity is not met.
    #[error("node(s) didn't match pod anti-affinity rules")]
    AntiAffinity,
    /// The anti-affinity of another pod is not met.
    #[error("node(s) didn't satisfy existing pods anti-affinity rules")]
    ExistingAntiAffinity,
    /// The node has no pod of lower priority.
    #[error("No preemption victims found for incoming pod")]
    NoVictims,
    /// The pod would not fit the node even if it were empty.
    #[error("Preemption is not helpful for scheduling")]
    PreemptionUseless,
}
