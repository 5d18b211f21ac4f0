//! Container logs.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

/// Reads the logs of containers on any node.
pub trait Logs: Send + Sync {
    /// Opens the log of a container on a node.
    ///
    /// # Errors
    /// Returns a message if the container or its log does not exist, or the node or its runtime does not respond.
    fn open(&self, node: &str, container: &str, options: LogOptions) -> BoxFuture<'static, Result<LogStream, String>>;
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
}
