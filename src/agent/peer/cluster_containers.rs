//! Access to containers on any node: local ones through the runtime, remote ones through that node's agent.

use std::sync::Arc;

use skein_io::{Calls, Containers};

/// Routes log, session and usage requests to the node that runs the container.
pub struct ClusterContainers {
    /// This node's name.
    pub node: String,
    /// This node's containers.
    pub local: Arc<dyn Containers>,
    /// Used to call other nodes.
    pub calls: Arc<dyn Calls>,
}
