//! The answer of `what-if`.

use serde::{Deserialize, Serialize};

use crate::{Finding, ObjectRef};

/// The predicted effects of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prediction {
    /// The worst of the effects, including those that the user may not see.
    pub verdict: Verdict,
    /// The verdict as one sentence.
    pub summary: String,
    /// The problems, warnings and other facts, most important first.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// The result for each object that is applied or scaled.
    #[serde(default)]
    pub objects: Vec<ObjectChange>,
    /// The changes to pods.
    #[serde(default)]
    pub pods: Vec<PodChange>,
    /// The number of findings and pod changes that were left out because there are too many.
    #[serde(default)]
    pub omitted: usize,
    /// Whether objects that the user may not read are affected too.
    #[serde(default)]
    pub hidden: bool,
}

/// The overall result, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Everything would keep working.
    Ok,
    /// Everything would work in the end, but there is something to know first.
    Warning,
    /// Something would be refused, lost or left not working.
    Problem,
}

/// The result of writing one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    /// The object.
    pub object: ObjectRef,
    /// The result.
    pub action: ObjectAction,
}

/// The result of a write, in kubectl's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectAction {
    /// The object is new.
    Created,
    /// The object is updated.
    Configured,
    /// The object is already as requested.
    Unchanged,
    /// The API server refuses the write.
    Refused,
}

/// Pods of one workload to which the same happens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodChange {
    /// The workload, or the pod itself if it has none that the user may read.
    pub workload: ObjectRef,
    /// The change.
    pub action: PodAction,
    /// The number of pods.
    pub count: usize,
    /// The node that the pods leave, if the user may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The node that gets the new pods, if the user may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The time that the controllers wait before the last new pod starts.
    #[serde(default)]
    pub after_seconds: u64,
    /// The names of the first pods, where they are known in advance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// A change to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodAction {
    /// The pod has no controller and is gone for good.
    Lost,
    /// A new pod finds no node, or cannot start on its node.
    Pending,
    /// The pod stops with its node, or is evicted, and is not replaced.
    Stopped,
    /// The pod makes room for a more important one.
    Preempted,
    /// The pod stops with its node, or is evicted, and its replacement starts.
    Moved,
    /// The pod's controller replaces it, as in a rollout.
    Replaced,
    /// An additional pod starts.
    Created,
    /// A pod that is pending now gets a node.
    Scheduled,
    /// The pod's controller no longer needs it.
    Deleted,
}

impl PodAction {
    /// Completes the phrase "2 pods would".
    pub fn phrase(self) -> &'static str {
        match self {
            Self::Lost => "be lost",
            Self::Pending => "stay pending",
            Self::Stopped => "stop",
            Self::Preempted => "be preempted",
            Self::Moved => "move",
            Self::Replaced => "be replaced",
            Self::Created => "be created",
            Self::Scheduled => "get a node",
            Self::Deleted => "be deleted",
        }
    }
}
