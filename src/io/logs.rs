//! Container logs.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

use skein_base::ids::Uid;
use skein_base::time::Wall;

/// Reads the logs of containers on any node.
pub trait Logs: Send + Sync {
    /// Opens the log of a container on a node.
    ///
    /// # Errors
    /// Returns a message if the container or its log does not exist, or the node or its runtime does not respond.
    fn open(&self, node: &str, container: &str, options: LogOptions) -> BoxFuture<'static, Result<LogStream, String>>;

    /// Asks a node about the logs of its containers that have ended.
    ///
    /// # Errors
    /// Returns a message if the log does not exist, or the node does not respond.
    fn ended(&self, _node: &str, _request: EndedLogsRequest) -> BoxFuture<'static, Result<LogStream, String>> {
        Box::pin(async { Err("this node runs no containers".to_owned()) })
    }
}

/// A question about the ended containers of one namespace. A uid tells it from an earlier one of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndedLogsRequest {
    /// The answer is a JSON list of [`EndedLog`].
    List {
        /// The namespace's uid.
        namespace: Uid,
    },
    /// The answer is one log, whose lines start with their times.
    Read {
        /// The namespace's uid.
        namespace: Uid,
        /// The container's id.
        container: String,
        /// The number of lines to return from the end of the log.
        tail_lines: Option<u64>,
        /// The time of the earliest line to return, in seconds since the Unix epoch.
        since: Option<i64>,
    },
}

/// The log of a container that has ended, and may have been removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedLog {
    /// The container's id, without the runtime's prefix.
    pub id: String,
    /// The node that has the log. The API server fills it in.
    #[serde(default)]
    pub node: String,
    /// The uid of the workload, or of a pod that has none.
    pub workload: Uid,
    /// The pod's name.
    pub pod: String,
    /// The container's name in the pod.
    pub container: String,
    /// The time at which the container started.
    pub started: Wall,
}

/// The logs of a namespace's ended containers on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedLogs {
    /// The logs, oldest first.
    pub logs: Vec<EndedLog>,
    /// The nodes that have not answered, and may have more.
    pub unreachable: Vec<String>,
}

/// A stream of log chunks. An error ends the stream.
pub type LogStream = BoxStream<'static, Result<Bytes, String>>;

/// Options that select the part of a log to read, as in Kubernetes' `PodLogOptions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    /// Whether to keep streaming new output.
    pub follow: bool,
    /// The number of lines to return from the end of the log.
    pub tail_lines: Option<u64>,
    /// The time of the earliest line to return, in seconds since the Unix epoch.
    pub since: Option<i64>,
    /// Whether to prefix each line with its RFC 3339 timestamp.
    pub timestamps: bool,
    /// Maximum number of bytes to return.
    pub limit_bytes: Option<u64>,
    /// Whether to leave out the present run of a container that was started again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
}
