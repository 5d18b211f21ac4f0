//! Container logs.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

/// Reads containers' logs, wherever the container is.
pub trait Logs: Send + Sync {
    /// Opens the log of a container on a node.
    ///
    /// # Errors
    /// One sentence: the container or its log is not there, or the node or its runtime does not answer.
    fn open(&self, node: &str, container: &str, options: LogOptions) -> BoxFuture<'static, Result<LogStream, String>>;
}

/// Pieces of a log; an error ends it.
pub type LogStream = BoxStream<'static, Result<Bytes, String>>;

/// Which part of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    /// Go on with what is written from now on.
    pub follow: bool,
    /// Only the last so many lines.
    pub tail_lines: Option<u64>,
    /// Only lines written at or after this time, in seconds since the Unix epoch.
    pub since: Option<i64>,
    /// Begin each line with its time in RFC 3339.
    pub timestamps: bool,
    /// At most so many bytes.
    pub limit_bytes: Option<u64>,
}
