//! Views of nodes, and of the selectors that choose them.

use skein_base::time::Wall;

use super::{Condition, List, Metadata, Requirement, StringMap};

crate::views! {
    /// A Node.
    pub struct Node in "api.core.v1.Node" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: NodeSpec<'a>,
        "status" => status: NodeStatus<'a>,
    }

    /// The spec of a [`Node`].
    pub struct NodeSpec in "api.core.v1.NodeSpec" {
        "unschedulable" => unschedulable: bool,
        "taints" => taints: List<'a, Taint<'a>>,
    }

    /// A taint of a node.
    pub struct Taint in "api.core.v1.Taint" {
        "key" => key: &'a str,
        "value" => value: &'a str,
        "effect" => effect: &'a str,
        "timeAdded" => time_added: Option<Wall>,
    }

    /// The status of a [`Node`].
    pub struct NodeStatus in "api.core.v1.NodeStatus" {
        "conditions" => conditions: List<'a, Condition<'a>>,
        "capacity" => capacity: StringMap<'a>,
        "allocatable" => allocatable: StringMap<'a>,
        "addresses" => addresses: List<'a, NodeAddress<'a>>,
        "nodeInfo" => node_info: NodeInfo<'a>,
        "images" => images: List<'a, NodeImage<'a>>,
    }

    /// An image that a node has.
    pub struct NodeImage in "api.core.v1.ContainerImage" {
        "names" => names: List<'a, &'a str>,
    }

    /// An address of a node.
    pub struct NodeAddress in "api.core.v1.NodeAddress" {
        "type" => kind: &'a str,
        "address" => address: &'a str,
    }

    /// The software of a node.
    pub struct NodeInfo in "api.core.v1.NodeSystemInfo" {
        "architecture" => architecture: &'a str,
        "containerRuntimeVersion" => container_runtime_version: &'a str,
        "kubeletVersion" => kubelet_version: &'a str,
        "kernelVersion" => kernel_version: &'a str,
        "bootID" => boot_id: Option<&'a str>,
        "osImage" => os_image: &'a str,
    }

    /// Alternative terms, of which a node has to match one.
    pub struct NodeSelector in "api.core.v1.NodeSelector" {
        "nodeSelectorTerms" => terms: List<'a, NodeSelectorTerm<'a>>,
    }

    /// Requirements that a node has to match together.
    pub struct NodeSelectorTerm in "api.core.v1.NodeSelectorTerm" {
        "matchExpressions" => match_expressions: List<'a, Requirement<'a>>,
        "matchFields" => match_fields: List<'a, Requirement<'a>>,
    }
}

impl<'a> Node<'a> {
    /// Returns the status condition of the given type.
    pub fn condition(self, kind: &str) -> Option<Condition<'a>> {
        self.status().conditions().named(kind)
    }

    /// Returns whether the `Ready` condition is true.
    pub fn is_ready(self) -> bool {
        self.status().conditions().is_true("Ready")
    }

    /// Returns the first taint with the given key.
    pub fn taint(self, key: &str) -> Option<Taint<'a>> {
        self.spec().taints().find(|taint| taint.key() == key)
    }
}
