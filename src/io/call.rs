//! Calls: streams that one agent opens to another over the mesh.

use std::net::{Ipv4Addr, SocketAddrV4};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use skein_base::transport::Protocol;

use crate::{LogOptions, Session};

/// A stream of bytes both ways.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A stream to something on another node.
pub type Stream = Box<dyn Duplex>;

/// Opens streams to other members' agents. The mesh lends it to proxy, logs and others.
pub trait Calls: Send + Sync {
    /// Calls the agent of a node. The stream says nothing about what is called: the far agent sends its first byte
    /// when it has it, since a stream that is open says nothing about a pod there.
    ///
    /// # Errors
    /// The node is no member, or there is no connection to it just now.
    fn call(&self, node: &str, call: Call) -> BoxFuture<'static, std::io::Result<Stream>>;
}

/// For what one agent calls another. The first frame of every stream, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// Bytes to and from a pod's TCP port. The far agent sends one byte, 0x01, after its dial succeeded, and closes the
    /// stream if it did not; then both sides send pieces, each with its length before it (two bytes, big-endian). Length
    /// 0 says that the sender has finished; a stream that ends without it was reset.
    Tcp(SocketAddrV4),
    /// Datagrams to and from a pod's UDP port, each with its length before it (two bytes, big-endian), after the
    /// same first byte.
    Udp(SocketAddrV4),
    /// One of those two in a client's name. The first byte is 0x02 if a policy keeps that client out.
    For {
        /// Who asks.
        client: Ipv4Addr,
        /// Which of the two.
        protocol: Protocol,
        /// The pod's port.
        to: SocketAddrV4,
    },
    /// Packets for the far node's pods, one way. Each: four bytes of length, big-endian, a `virtio_net_hdr`, the packet.
    Packets,
    /// Fencing between data paths: queries one way and answers the other, each as JSON after its
    /// length (four bytes, big-endian).
    Fence,
    /// A container's log. Frames: four bytes of length, big-endian, then so many bytes, of which the first is 0 (a piece
    /// follows) or 1 (an error follows, in one sentence, and ends it).
    Log {
        /// The container's id.
        container: String,
        /// Which part.
        options: LogOptions,
    },
    /// A session in a container or with a port of a pod. Frames both ways: four bytes of length, big-endian, then so many
    /// bytes, of which the first is the frame's kind. The far agent's first frame comes when it has begun, if need be
    /// an output without content.
    Session(Session),
    /// What the node and its containers use. One JSON document back: a [`Usage`](crate::Usage) or a sentence why not.
    Usage,
    /// A certificate is asked for, by a member that does not hold the authority's key. One JSON document each way.
    Sign,
    /// A stranger asks to be admitted; the one call that is open to strangers. One JSON document each way.
    Join,
    /// A client of a worker's API port: its bytes, TLS and all, both ways.
    Api,
    /// A step of `agent upgrade`.
    Upgrade,
    /// Something about a local volume.
    Volume {
        /// Its name.
        volume: String,
        /// The node that has it, as far as the caller knows.
        #[serde(rename = "home")]
        primary: String,
        /// How many have had it before.
        #[serde(rename = "tenure")]
        generation: u32,
        /// What the far agent is to do.
        #[serde(rename = "errand")]
        volume_op: VolumeOp,
    },
}

/// What an agent is asked to do about a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeOp {
    /// Take a round for its copy: the frames of `copies`, both ways.
    Receive,
    /// Send one, for a backup.
    Send,
    /// Delete its copy, then send one byte, 0x01.
    Discard,
}
