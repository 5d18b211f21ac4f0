//! The reasons why a pod does not fit a node.
//!
//! The `PodScheduled` condition has no field for them, so its message is their stored form. Leaders of other builds
//! write it too: a wording must not change.

use skein_object::fit::Misfit;

/// Precedes the remark on preemption in a message.
pub(super) const PREEMPTION: &str = " preemption: ";
/// Follows the number of nodes in a message.
pub(super) const AVAILABLE: &str = " nodes are available:";

/// A reason why a pod cannot be placed. Messages follow upstream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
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

/// The reasons of the filters that have no parameter.
const PLAIN: [Reason; 16] = [
    Reason::NoNodes,
    Reason::Node(Misfit::Unschedulable),
    Reason::Node(Misfit::Affinity),
    Reason::Node(Misfit::HostPorts),
    Reason::Node(Misfit::TooManyPods),
    Reason::Worker,
    Reason::ClaimUnbound,
    Reason::ClaimInUse,
    Reason::VolumeNodeConflict,
    Reason::NoVolume,
    Reason::NotEnoughSpace,
    Reason::NoDomain,
    Reason::Skew,
    Reason::Affinity,
    Reason::AntiAffinity,
    Reason::ExistingAntiAffinity,
];

impl Reason {
    /// Decodes the filters' reasons from the message of an [`Unschedulable`](super::Unschedulable), in its order. Those
    /// that this build does not know are left out.
    pub fn decode_all(message: &str) -> Vec<Self> {
        let verdict = without_preemption(message);
        let list = verdict.split_once(AVAILABLE).map_or(verdict, |(_, list)| list).trim().trim_end_matches('.');
        if !list.starts_with(|c: char| c.is_ascii_digit()) {
            return Self::decode(list).into_iter().collect();
        }
        list.split(", ").filter_map(|counted| Self::decode(counted.split_once(' ')?.1)).collect()
    }

    fn decode(text: &str) -> Option<Self> {
        let inside = |start: &str, end: &str| text.strip_prefix(start)?.strip_suffix(end);
        if let Some(resource) = inside("Insufficient ", "") {
            Some(Self::Node(Misfit::Insufficient(resource.into())))
        } else if let Some(taint) = inside("node(s) had untolerated taint {", "}") {
            let (key, value) = taint.split_once(": ")?;
            Some(Self::Node(Misfit::Taint { key: key.into(), value: value.into() }))
        } else if let Some(name) = inside("persistentvolumeclaim \"", "\" not found").filter(|it| !it.contains('"')) {
            Some(Self::ClaimMissing(name.into()))
        } else if text.contains("persistentvolumeclaim") {
            Some(Self::ClaimUnusable(text.into()))
        } else {
            PLAIN.into_iter().find(|reason| reason.to_string() == text)
        }
    }
}

/// Drops the remark on preemption from the message of an [`Unschedulable`](super::Unschedulable).
pub fn without_preemption(message: &str) -> &str {
    message.split_once(PREEMPTION).map_or(message, |(verdict, _)| verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::Unschedulable;

    #[test]
    fn reasons_survive_their_message() {
        let taint = |value: &str| Reason::Node(Misfit::Taint { key: "a.b/c".into(), value: value.into() });
        let others = [
            taint(""),
            taint("db"),
            Reason::Node(Misfit::Insufficient("example.com/gpu".into())),
            Reason::ClaimMissing("data".into()),
            Reason::ClaimUnusable(r#"persistentvolumeclaim "a": persistentvolumeclaim "b" not found"#.into()),
        ];
        for reason in PLAIN.into_iter().chain(others) {
            for (nodes, count) in [(3, 0), (12, 12)] {
                let preemption = Some("0/3 nodes are available: 3 Insufficient cpu.".into());
                let message = Unschedulable { nodes, reasons: [(reason.clone(), count)].into(), preemption };
                assert_eq!(Reason::decode_all(&message.to_string()), std::slice::from_ref(&reason));
            }
        }
    }

    #[test]
    fn stored_messages_are_decoded_without_their_unknown_reasons() {
        let message = "0/4 nodes are available: 1 Too many pods, 1 node(s) were odd, 2 node(s) were unschedulable.";
        assert_eq!(Reason::decode_all(message), [Misfit::TooManyPods, Misfit::Unschedulable].map(Reason::Node));
        assert_eq!(Reason::decode_all("no nodes available to schedule pods"), [Reason::NoNodes]);
        assert_eq!(Reason::decode_all(""), []);
    }
}
