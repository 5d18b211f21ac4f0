//! Current resource usage of nodes and containers.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use skein_base::time::Wall;

/// Measures the resource usage of nodes and their containers.
pub trait Meters: Send + Sync {
    /// Returns the usage of a node and its containers. Usage is the difference between two samples, so this takes a
    /// second or more if there has been no request for minutes.
    ///
    /// # Errors
    /// Returns a message if the node or its runtime does not respond, or provides no metrics.
    fn usage(&self, node: &str) -> BoxFuture<'static, Result<Usage, String>> {
        let message = format!("node {node} provides no resource metrics");
        Box::pin(async move { Err(message) })
    }
}

/// A node's resource usage, averaged over a time window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The end of the window.
    pub at: Wall,
    /// The length of the window.
    pub window: Duration,
    /// The usage of the whole machine.
    pub node: ResourceUsage,
    /// The usage of each running container.
    pub containers: Vec<ContainerUsage>,
}

/// A container's resource usage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUsage {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container's name within the pod.
    pub name: String,
    /// The container's CPU and memory usage.
    pub amounts: ResourceUsage,
}

/// CPU and memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// CPU usage, in billionths of a core.
    pub nano_cores: u64,
    /// The memory working set in bytes, which excludes the inactive page cache.
    pub bytes: u64,
}
