//! Interactive sessions with containers: exec, attach and port forwarding.
//!
//! A session is two bounded channels of frames. One that closes without a final frame is reported as interrupted.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// Number of frames queued in each direction of a session before the sender blocks.
pub const QUEUE_LEN: usize = 16;
/// Maximum number of bytes that are read at once for one frame.
pub const MAX_CHUNK_BYTES: usize = 32 * 1024;

/// The channel numbers of Kubernetes' WebSocket protocols. Each message starts with one.
pub mod channel {
    /// Standard input.
    pub const STDIN: u8 = 0;
    /// Standard output.
    pub const STDOUT: u8 = 1;
    /// Standard error.
    pub const STDERR: u8 = 2;
    /// The session's outcome.
    pub const STATUS: u8 = 3;
    /// The terminal's size.
    pub const RESIZE: u8 = 4;
    /// The end of the channel whose number follows.
    pub const CLOSE: u8 = 255;
}

/// Opens sessions with containers on any node.
pub trait Sessions: Send + Sync {
    /// Opens a session on a node. It lasts until either side drops its [`SessionChannel`].
    ///
    /// # Errors
    /// Returns a message if the container is not running there, nothing listens on the port, or the node or its runtime
    /// does not respond.
    fn start_session(&self, node: &str, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>>;
}

/// The target of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Session {
    /// Runs a command in a container.
    Exec {
        /// The container's id.
        container: String,
        /// The command and its arguments.
        command: Vec<String>,
        /// The streams to attach.
        streams: Streams,
    },
    /// Attaches to a container's main process.
    Attach {
        /// The container's id.
        container: String,
        /// The streams to attach.
        streams: Streams,
    },
    /// Connects to a TCP port on a pod's loopback interface.
    Forward {
        /// The id of any running container of the pod.
        container: String,
        /// The port.
        port: u16,
    },
}

/// The standard streams of a process that a session attaches to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streams {
    /// Whether input is passed to standard input.
    pub stdin: bool,
    /// Whether standard output is returned.
    pub stdout: bool,
    /// Whether standard error is returned. A process with a terminal has no separate standard error.
    pub stderr: bool,
    /// Whether the process has a terminal.
    pub tty: bool,
}

/// A message in a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Data for the process or the port.
    Input(Bytes),
    /// The end of the input.
    InputEnd,
    /// The terminal's new size in characters: columns, then rows.
    Resize(u16, u16),
    /// Data from standard output, the terminal or the port.
    Output(Bytes),
    /// Data from standard error.
    Error(Bytes),
    /// The session's outcome, and its last frame. A session that closes without it was interrupted.
    Ended(SessionEnd),
}

/// The outcome of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SessionEnd {
    /// The process exited with this code. The code is 0 for a closed connection, or if it is unknown.
    Exit(i64),
    /// The session failed to start or failed later, with this error message.
    Failed(String),
}

/// One side of a session.
#[derive(Debug)]
pub struct SessionChannel {
    /// Sends frames to the other side. Dropping it signals that this side has disconnected.
    pub tx: mpsc::Sender<Frame>,
    /// Receives frames from the other side. Closes when the other side disconnects.
    pub rx: mpsc::Receiver<Frame>,
}

/// Creates the two connected sides of a session.
pub fn session_pair() -> (SessionChannel, SessionChannel) {
    let (one, other) = (mpsc::channel(QUEUE_LEN), mpsc::channel(QUEUE_LEN));
    (SessionChannel { tx: one.0, rx: other.1 }, SessionChannel { tx: other.0, rx: one.1 })
}
