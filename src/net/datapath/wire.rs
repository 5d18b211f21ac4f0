//! What is said at the data path's socket: JSON, each with its length before it (four bytes, big-endian).
//!
//! [`Hello::Attach`], [`Hello::Succeed`] and their answers go between different builds, and may only grow. All else is between two
//! processes of the same.

use std::collections::BTreeSet;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use skein_base::ids::NodeId;
use skein_io::Call;
use skein_routing::delta::Delta;
use skein_routing::writers::Generations;

use crate::firewall;
use crate::mesh::Directory;
use crate::proxy::{self, NamespaceConfig, Troubles};

/// Longer messages are parsed beside the threads that carry traffic.
const SMALL: usize = 64 * 1024;

/// All that a data path is started with.
#[derive(Serialize, Deserialize)]
pub struct Setup {
    /// The node's secret key.
    pub key: [u8; 32],
    /// A file that is there as long as the node is.
    pub identity: PathBuf,
    /// Where it listens for its agent.
    pub socket: PathBuf,
    /// The cluster's DNS domain.
    pub domain: String,
    /// Its links.
    pub namespace: NamespaceConfig,
    /// Its table.
    pub firewall: firewall::Config,
    /// Its limits.
    pub proxy: proxy::Config,
    /// Whether it logs JSON.
    pub log_json: bool,
}

impl Setup {
    /// Differs between two processes unless they have the same settings and the same file as their program.
    pub(super) fn fingerprint(&self) -> io::Result<String> {
        let program = std::fs::metadata("/proc/self/exe")?;
        let environment = ["RUST_LOG", "SSL_CERT_FILE", "SSL_CERT_DIR", "PATH"].map(std::env::var_os);
        let all = (self, environment, program.ino(), program.size(), program.mtime(), program.mtime_nsec());
        Ok(blake3::hash(&serde_json::to_vec(&all)?).to_string())
    }

    /// Where the agent listens for calls that no trunk carries.
    pub(super) fn agent_socket(&self) -> PathBuf {
        self.socket.with_added_extension("agent")
    }
}

/// How every connection to a data path begins.
#[derive(Serialize, Deserialize)]
pub(super) enum Hello {
    /// An agent, by its fingerprint. After `true`, [`Order`]s and [`Report`]s follow.
    Attach(String),
    /// A new data path, by the links that it wants.
    Succeed(NamespaceConfig),
    /// A socket follows that was dialled at the mesh's port.
    Trunk,
    /// A call that came by the agents' mesh; its stream follows.
    Call(NodeId, Call),
}

/// What an agent tells its data path.
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// New routes; the first of a connection are told as differing from none.
    Routes(Box<Delta>),
    /// Who the other members are.
    Members(Arc<Directory>),
    /// The members that are no workers.
    Trusted(BTreeSet<NodeId>),
    /// Shows that the agent is not stalled.
    Heartbeat,
}

/// What a data path tells its agent.
#[derive(Serialize, Deserialize)]
pub enum Report {
    /// Whether it takes packets.
    Tunnel(bool),
    /// The last routes are in force.
    Applied,
    /// But for this.
    Troubles(Troubles),
    /// These Services on demand have clients.
    Demand(BTreeSet<(String, String)>),
    /// The nodes to which a trunk is open.
    Connected(BTreeSet<String>),
    /// A node has cut off its pods of these volumes.
    Fenced(String, Generations),
    /// A line for the log.
    Log(String),
}

/// Sends one message.
///
/// # Errors
/// The other process is gone.
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, message)?;
    let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    stream.write_all(&bytes).await
}

/// Reads one message, and not a byte more.
///
/// # Errors
/// The other process is gone, or is not understood.
pub async fn receive<T: DeserializeOwned + Send + 'static>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut bytes = vec![0; stream.read_u32().await? as usize];
    let is_small = stream.read_exact(&mut bytes).await? < SMALL;
    let parse = move || Ok(serde_json::from_slice(&bytes)?);
    if is_small { parse() } else { tokio::task::spawn_blocking(parse).await? }
}

pub(super) async fn send_file(stream: &UnixStream, file: &(impl AsFd + Sync)) -> io::Result<()> {
    let send = || {
        let (files, mut space) = ([file.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        Ok(rustix::net::sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?)
    };
    stream.async_io(Interest::WRITABLE, send).await.map(drop)
}

pub(super) async fn receive_file(stream: &UnixStream) -> io::Result<OwnedFd> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::net::recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let file = if let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() {
            files.next()
        } else {
            None
        };
        file.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    };
    stream.async_io(Interest::READABLE, receive).await
}
