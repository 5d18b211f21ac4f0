//! Current and recent resource usage of nodes and containers.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use skein_base::time::Wall;

use crate::stats::{Detail, NodeStats, Page, RuntimeMetrics};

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

    /// Like [`usage`](Self::usage), but answers at once, with a window of up to a minute, and adds the history of the
    /// pods that match the filter.
    ///
    /// # Errors
    /// As [`usage`](Self::usage).
    fn recent_usage(&self, node: &str, _pods: Option<PodFilter>) -> BoxFuture<'static, Result<Usage, String>> {
        self.usage(node)
    }

    /// Reads the statistics of this node and its pods.
    ///
    /// # Errors
    /// Returns a message if the kernel's files cannot be read.
    fn stats(&self, _detail: Detail) -> BoxFuture<'static, Result<NodeStats, String>> {
        Box::pin(async { Err("the runtime provides no statistics".to_owned()) })
    }

    /// Returns the metrics that this node's runtime keeps in memory.
    fn runtime_metrics(&self) -> RuntimeMetrics {
        RuntimeMetrics::default()
    }

    /// Fetches a page from another node, as the JSON that its API server produced.
    ///
    /// # Errors
    /// Returns a message if the node does not answer, or its answer is too large.
    fn scrape(&self, node: &str, _page: Page) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let message = format!("node {node} provides no metrics");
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
    /// The machine's usage in the last hour, one point a minute, oldest first. Empty from an older agent.
    #[serde(default)]
    pub history: Vec<UsagePoint>,
    /// The history of the pods that [`Meters::recent_usage`] was asked for.
    #[serde(default)]
    pub pod_history: Vec<PodHistory>,
}

/// The usage in one minute: the mean CPU usage, and the memory at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsagePoint {
    /// The end of the minute.
    pub at: Wall,
    /// The CPU and memory usage.
    pub amounts: ResourceUsage,
}

/// A pod's usage in the last hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodHistory {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The sum of its containers, oldest first. A minute without a running container has no point.
    pub points: Vec<UsagePoint>,
}

/// The pods whose history is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodFilter {
    /// Their namespace.
    pub namespace: String,
    /// The start of their names; empty for all pods of the namespace.
    pub prefix: String,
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
