//! Views of a pod's status.

use skein_base::time::Wall;

use super::{Condition, List};

crate::views! {
    /// The status of a pod.
    pub struct PodStatus in "api.core.v1.PodStatus" {
        "phase" => phase: &'a str,
        "reason" => reason: &'a str,
        "message" => message: &'a str,
        "conditions" => conditions: List<'a, Condition<'a>>,
        "containerStatuses" => container_statuses: List<'a, ContainerStatus<'a>>,
        "initContainerStatuses" => init_container_statuses: List<'a, ContainerStatus<'a>>,
        "startTime" => start_time: Option<Wall>,
        "podIP" => pod_ip: Option<&'a str>,
        "hostIP" => host_ip: Option<&'a str>,
        "qosClass" => qos_class: &'a str,
        "nominatedNodeName" => nominated_node_name: Option<&'a str>,
    }

    /// The status of a container.
    pub struct ContainerStatus in "api.core.v1.ContainerStatus" {
        "name" => name: &'a str,
        "image" => image: &'a str,
        "imageID" => image_id: &'a str,
        "containerID" => container_id: &'a str,
        "ready" => ready: bool,
        "started" => started: Option<bool>,
        "restartCount" => restart_count: u64,
        "state" => state: ContainerState<'a>,
        "lastState" => last_state: ContainerState<'a>,
    }

    /// The state of a container, of which at most one part is set.
    pub struct ContainerState in "api.core.v1.ContainerState" {
        "waiting" => waiting: Option<Waiting<'a>>,
        "running" => running: Option<Running<'a>>,
        "terminated" => terminated: Option<Terminated<'a>>,
    }

    /// The reason why a container does not run yet.
    pub struct Waiting in "api.core.v1.ContainerStateWaiting" {
        "reason" => reason: &'a str,
        "message" => message: &'a str,
    }

    /// A running container.
    pub struct Running in "api.core.v1.ContainerStateRunning" {
        "startedAt" => started_at: Option<Wall>,
    }

    /// The exit of a container.
    pub struct Terminated in "api.core.v1.ContainerStateTerminated" {
        "exitCode" => exit_code: Option<i64>,
        "containerID" => container_id: Option<&'a str>,
        "signal" => signal: Option<i64>,
        "reason" => reason: &'a str,
        "message" => message: &'a str,
        "startedAt" => started_at: Option<Wall>,
        "finishedAt" => finished_at: Option<Wall>,
    }
}

impl<'a> PodStatus<'a> {
    /// Lists the statuses of the init containers, and then those of the others.
    pub fn all_containers(self) -> impl Iterator<Item = ContainerStatus<'a>> + Clone {
        self.init_container_statuses().chain(self.container_statuses())
    }
}

impl<'a> ContainerStatus<'a> {
    /// Returns the reason why the container waits; empty if it does not.
    pub fn waiting_reason(self) -> &'a str {
        self.state().waiting().map_or("", Waiting::reason)
    }

    /// Returns the container's latest exit.
    pub fn last_exit(self) -> Option<Terminated<'a>> {
        self.state().terminated().or_else(|| self.last_state().terminated())
    }
}
