//! Calls: streams that one agent opens to another over the mesh.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use skein_base::transport::Protocol;

use crate::stats::Page;
use crate::{EndedLogsRequest, LogOptions, PodFilter, Session};

/// A bidirectional byte stream. It can be downcast, for streams that take data without copying it.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + std::any::Any {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A stream to an endpoint on another node.
pub type Stream = Box<dyn Duplex>;

/// Opens streams to other members' agents. Implemented by the mesh, and used by the proxy, log streaming and others.
pub trait Calls: Send + Sync {
    /// Opens a stream to the agent on `node`. Success does not mean that the call's target, such as a pod, is
    /// reachable: the remote agent confirms that by sending its first byte.
    ///
    /// # Errors
    /// Fails if the node is not a member or is not currently connected.
    fn call(&self, node: &str, call: Call) -> BoxFuture<'static, std::io::Result<Stream>>;

    /// Returns the round-trip time to `node`, for timeouts. It is zero on a LAN, and if it is unknown.
    fn round_trip(&self, _node: &str) -> Duration {
        Duration::ZERO
    }
}

/// The purpose of a stream between two agents. Sent as JSON in the first frame of every stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// A connection to a pod's TCP port. The remote agent sends one byte, 0x01, once it has connected, and closes the
    /// stream if it cannot. Both sides then send chunks, each with a length prefix (two bytes, big-endian). Length 0
    /// means that the sender has finished; a stream that ends without it was reset.
    Tcp(SocketAddrV4),
    /// Datagrams to and from a pod's UDP port, each with a length prefix (two bytes, big-endian). Starts with the same
    /// confirmation byte as `Tcp`.
    Udp(SocketAddrV4),
    /// A `Tcp` or `Udp` call on behalf of a client. The first byte is 0x02 if a network policy denies that client.
    For {
        /// The client's address.
        client: Ipv4Addr,
        /// The transport protocol.
        protocol: Protocol,
        /// The pod's address and port.
        to: SocketAddrV4,
    },
    /// A one-way stream of packets for the remote node's pods. Each has a length prefix (four bytes, big-endian) and a
    /// `virtio_net_hdr`.
    Packets,
    /// Fencing between data paths: queries in one direction and responses in the other, each as JSON with a length
    /// prefix (four bytes, big-endian).
    Fence,
    /// A container's log. Each frame has a length prefix (four bytes, big-endian). Its first byte is 0 for a chunk of
    /// the log, or 1 for an error message that ends the stream.
    Log {
        /// The container's id.
        container: String,
        /// The part of the log to read.
        options: LogOptions,
    },
    /// The logs of containers that have ended, in the frames of `Log`. A build below feature level 11 closes the stream.
    EndedLogs(EndedLogsRequest),
    /// An exec, attach or port-forward session. Frames in both directions have a length prefix (four bytes,
    /// big-endian), and their first byte is the frame's kind. The remote agent sends its first frame once the session
    /// has started, an empty output frame if necessary.
    Session(Session),
    /// The resource usage of the node and its containers. The response is one JSON document: a [`Usage`](crate::Usage)
    /// or an error message.
    Usage,
    /// Like `Usage`, but answered at once.
    RecentUsage {
        /// The pods whose history is wanted.
        pods: Option<PodFilter>,
    },
    /// One of the kubelet's pages. The response is one JSON document: the page's contents or an error message.
    Scrape(Page),
    /// A certificate signing request from a member that does not hold the CA key. One JSON document in each direction.
    Sign,
    /// A request to join the cluster, and the only call that a non-member may make. One JSON document in each
    /// direction.
    Join,
    /// A client connection to a worker's API port, forwarded byte for byte, including TLS.
    Api,
    /// The same for a worker's web UI port.
    Ui,
    /// Spends a login code of the web UI that the remote agent has issued. The response is one JSON document.
    UiLogin(String),
    /// A request to probe the network paths to other members, for `agent doctor`. The response is one JSON document.
    Probe,
    /// A question about the files in a backup, as a line of JSON. `skein_backup_policy::past` defines it and the answer.
    /// A build below feature level 11 closes the stream.
    SavedFiles,
    /// A step of `agent upgrade`.
    Upgrade,
    /// A request about container images. The crate `images` defines what the stream carries.
    Image,
    /// An operation on a local volume.
    Volume {
        /// The volume's name.
        volume: String,
        /// The volume's primary node, as known to the caller.
        #[serde(rename = "home")]
        primary: String,
        /// The volume's generation: the number of previous primary nodes.
        #[serde(rename = "tenure")]
        generation: u32,
        /// The operation that the remote agent should perform.
        #[serde(rename = "errand")]
        op: VolumeOp,
    },
}

/// An operation on a volume, requested by another agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeOp {
    /// Receives a sync into the local replica. Both directions carry `replication` frames.
    Receive,
    /// Sends a sync to the caller, for a backup.
    Send,
    /// Deletes the local replica, then sends one byte, 0x01.
    Discard,
    /// Fills a new volume from an archive. `skein_volume_manager::import` defines what the stream carries.
    Import,
    /// Lets the caller read the volume, for a backup. `skein_volume_manager::capture` defines what the stream carries.
    Capture,
    /// Lists, restores or purges the node's volume data. `skein_volume_manager::trash` defines what the stream carries.
    Trash,
    /// Receives the checkpoint with this serial number beside the local replica. One byte says whether `replication`
    /// frames follow. Needs feature level 10.
    Checkpoint(i64),
    /// Reads or restores a directory that is not a volume's primary copy. `skein_volume_manager::directory` defines what the
    /// stream carries. Needs feature level 10.
    Directory,
    /// Links the local replica to a synchronous volume. `skein_volume_manager::synchronous` defines what the stream carries.
    /// Needs feature level 10.
    Link,
    /// Compares and replaces files of the volume. `skein_volume_manager::files` defines what the stream carries. Needs feature
    /// level 10.
    Files,
    /// Lists, reads or writes files for a user. `skein_app::files::wire` defines what the stream carries. Needs feature
    /// level 11.
    Browse,
    /// Receives one round of the checkpoint with this serial number, as a volume file.
    /// `skein_volume_manager::synchronous` defines what the stream carries. Needs feature level 11.
    CheckpointFile(i64),
    /// The same for the file that is to become the local synchronous replica.
    Seed,
}

/// The first byte of a connection to the mesh's port that carries the writes of a synchronous volume.
pub const LINK_FIRST_BYTE: u8 = 0x17;
