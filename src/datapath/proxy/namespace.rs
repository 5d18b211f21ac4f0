//! The proxy's network namespace, in which every virtual address is local.
//!
//! The namespace is anonymous. It belongs to one thread and disappears with that thread and its last socket, so a
//! killed process leaves nothing behind for long. Sockets created in it work from any thread.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{mpsc, oneshot};

use skein_io::iptables::{self, FirewallError};

use crate::firewall::{self, Carrier, redirect};

use super::link::Links;

/// Maximum number of jobs queued for the namespace's thread.
const JOB_QUEUE_LEN: usize = 64;
/// Accept backlog of each listener.
pub(super) const BACKLOG: i32 = 1_024;
/// Name of the link inside the namespace, where it cannot conflict.
const INSIDE: &str = "services";

/// Settings of the namespace. Agents that share a machine need different links, networks and service ranges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceConfig {
    /// Name of the host side of the veth pair, at most 15 bytes.
    pub link: String,
    /// A /30 in which the host has the first address and the namespace the second.
    pub network: Ipv4Net,
    /// The range of virtual addresses.
    pub service_range: Ipv4Net,
    /// The cluster's pod CIDR. Traffic to other nodes' pods is routed into the namespace.
    pub pods: Ipv4Net,
    /// This node's pod CIDR, which the host reaches directly.
    pub own_pods: Ipv4Net,
}

impl NamespaceConfig {
    pub(super) fn host_address(&self) -> Ipv4Addr {
        nth(self.network, 1)
    }

    /// Returns the namespace's own address.
    pub fn inside_address(&self) -> Ipv4Addr {
        nth(self.network, 2)
    }
}

fn nth(network: Ipv4Net, n: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(network.network()).saturating_add(n))
}

/// An error setting up the namespace.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The kernel refused to create a namespace, which requires root.
    #[error("failed to create the network namespace for services: {0}")]
    Unshare(#[source] io::Error),
    /// The service range is already routed elsewhere.
    #[error("the service range {0} is routed elsewhere on this machine")]
    RangeTaken(Ipv4Net),
    /// A link, address or route could not be created.
    #[error("{what}: {source}")]
    Network {
        /// The operation that failed.
        what: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// The host's firewall could not be configured.
    #[error(transparent)]
    Firewall(#[from] FirewallError),
}

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the namespace. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct Namespace {
    pub(super) config: NamespaceConfig,
    jobs: mpsc::Sender<Job>,
    /// A socket in the namespace, through which any thread can look up its links.
    socket: Arc<UnixDatagram>,
}

impl Namespace {
    /// Creates the namespace, routes the service range and other nodes' pods into it, and allows its traffic through
    /// the host's firewall. Leftovers of an earlier agent with the same names are removed first.
    ///
    /// # Errors
    /// Returns a [`NamespaceError`] describing what the machine does not permit. Missing iptables is not an error,
    /// since nothing then drops forwarded packets.
    pub async fn open(config: NamespaceConfig) -> Result<Self, NamespaceError> {
        let host = Links::connect().map_err(|e| network("netlink", e))?;
        host.delete(&config.link).await.map_err(|e| network(format!("removing link {}", config.link), e))?;
        let namespace = start_thread(config, None).await?;
        namespace.create_link(&host).await?;
        if let Err(error) = namespace.route_remote_pods(&host).await {
            tracing::warn!(
                "failed to route other nodes' pods into the namespace; pods of older agents are reachable only \
                 through Services: {error}"
            );
        }
        forward_packets().map_err(|e| network("net.ipv4.ip_forward", e))?;
        match namespace.allow_forwarding().await {
            Err(FirewallError::Missing(error)) => {
                tracing::warn!(%error, "iptables is missing; the host must let pods reach virtual addresses");
            }
            other => other?,
        }
        Ok(namespace)
    }

    /// Enters a namespace that another process opened. `file` is its [`Namespace::file`].
    ///
    /// # Errors
    /// Returns [`NamespaceError::Unshare`] if the namespace cannot be entered.
    pub async fn enter(config: NamespaceConfig, file: OwnedFd) -> Result<Self, NamespaceError> {
        start_thread(config, Some(file)).await
    }

    /// Opens a file descriptor that refers to the namespace.
    ///
    /// # Errors
    /// As open(2).
    pub async fn file(&self) -> io::Result<OwnedFd> {
        Ok(self.within(|| File::open("/proc/thread-self/ns/net")).await??.into())
    }

    /// Returns whether the link to the host still exists.
    pub fn is_linked(&self) -> bool {
        !self.jobs.is_closed()
            && rustix::net::netdevice::name_to_index(&self.socket, INSIDE) != Err(rustix::io::Errno::NODEV)
    }

    /// Makes the host treat the pods' [stand-in addresses](firewall::stand_in) as local for as long as the link exists.
    pub(super) async fn route_stand_ins(&self) -> io::Result<()> {
        let (pods, host) = (self.config.pods, Links::connect()?);
        let range =
            Ipv4Net::new(firewall::stand_in(pods.network()), pods.prefix_len()).ok().filter(|_| pods.prefix_len() >= 8);
        let range = range.ok_or_else(|| io::Error::other(format!("the range {pods} is wider than a /8")))?;
        host.route_local(range, host.up(&self.config.link).await?).await
    }

    /// Makes the host treat the [`Carrier`] as local for as long as the link exists.
    pub(super) async fn route_carrier(&self) -> io::Result<()> {
        let host = Links::connect()?;
        let index = host.up(&self.config.link).await?;
        // Agents that share a machine each keep a route of their own.
        host.route_local_at(Carrier::beside(self.config.pods, self.config.service_range).range(), index, index).await
    }

    /// Returns the range of virtual addresses.
    pub fn service_range(&self) -> Ipv4Net {
        self.config.service_range
    }

    /// Listens for TCP connections at a virtual address.
    ///
    /// # Errors
    /// As bind(2) and listen(2).
    pub async fn tcp(&self, address: SocketAddrV4) -> io::Result<TcpListener> {
        TcpListener::from_std(self.within(move || listen(address)).await??)
    }

    /// Returns the address to which connections to other nodes' pods are redirected if there is no packet tunnel.
    pub(super) fn redirected(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.config.inside_address(), redirect::PORT)
    }

    /// Receives UDP datagrams at a virtual address.
    ///
    /// # Errors
    /// As bind(2).
    pub async fn udp(&self, address: SocketAddrV4) -> io::Result<UdpSocket> {
        let socket = self.within(move || std::net::UdpSocket::bind(address)).await??;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    }

    /// Allows the namespace's traffic through the host's firewall. Called periodically, because other programs reset
    /// the firewall: Docker drops forwarded packets.
    ///
    /// # Errors
    /// Returns a [`FirewallError`] if iptables is missing or fails.
    pub async fn allow_forwarding(&self) -> Result<(), FirewallError> {
        iptables::allow_forwarding(&self.config.link).await
    }

    /// Removes the host-side resources: the firewall rules, the link and its route.
    ///
    /// # Errors
    /// Returns a [`NamespaceError`] if the kernel or iptables refuses.
    pub async fn close(self) -> Result<(), NamespaceError> {
        iptables::revoke_forwarding(&self.config.link).await?;
        let host = Links::connect().map_err(|e| network("netlink", e))?;
        host.delete(&self.config.link).await.map_err(|e| network(format!("removing link {}", self.config.link), e))
    }

    /// Runs `job` on the namespace's thread.
    pub(super) async fn within<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let ended = || io::Error::other("the thread of the service namespace has exited");
        let (answer_tx, answer) = oneshot::channel();
        // If the caller is gone, the result (a socket) is dropped and so closed.
        let job: Job = Box::new(move || drop(answer_tx.send(job())));
        self.jobs.send(job).await.map_err(|_| ended())?;
        answer.await.map_err(|_| ended())
    }

    async fn create_link(&self, host: &Links) -> Result<(), NamespaceError> {
        let NamespaceConfig { link, network: net, service_range, .. } = &self.config;
        let file = self.file().await.map_err(NamespaceError::Unshare)?;
        let inside = self.within(Links::connect).await.and_then(|c| c).map_err(|e| network("netlink", e))?;

        host.add_pair(link, INSIDE, file.as_fd()).await.map_err(|e| network(format!("creating link {link}"), e))?;
        let (host_address, inside_address) = (self.config.host_address(), self.config.inside_address());
        let addressing = |e| network(format!("addressing link {link} with {net}"), e);
        let outer = host.up(link).await.map_err(addressing)?;
        host.add_address(outer, host_address, net.prefix_len()).await.map_err(addressing)?;
        let inner = inside.up(INSIDE).await.map_err(addressing)?;
        inside.add_address(inner, inside_address, net.prefix_len()).await.map_err(addressing)?;
        let lo = inside.up("lo").await.map_err(addressing)?;

        let routing = |e| network(format!("routing {service_range} to link {link}"), e);
        let everything = Ipv4Net::new(Ipv4Addr::UNSPECIFIED, 0).expect("0 is a valid prefix length");
        inside.route_via(everything, host_address, inner).await.map_err(routing)?;
        inside.route_local(*service_range, lo).await.map_err(routing)?;
        host.route_via(*service_range, inside_address, outer).await.map_err(|e| match e.raw_os_error() {
            Some(nix::libc::EEXIST) => NamespaceError::RangeTaken(*service_range),
            _ => routing(e),
        })
    }
}

impl Namespace {
    /// Routes traffic for other nodes' pods into the namespace. TCP is redirected to one listener, and everything else
    /// is rejected.
    async fn route_remote_pods(&self, host: &Links) -> io::Result<()> {
        let NamespaceConfig { pods, own_pods, service_range, .. } = self.config;
        let inside = self.within(Links::connect).await??;
        let (host_address, inside_address) = (self.config.host_address(), self.config.inside_address());
        self.within(move || redirect::set_up(pods)).await??;
        if let Err(error) = self.within(move || redirect::skip_conntrack(service_range)).await? {
            tracing::debug!(%error, "failed to exempt Service traffic from conntrack; connections will be slightly slower");
        }
        let inner = inside.up(INSIDE).await?;
        inside.route_via(own_pods, host_address, inner).await?;
        if own_pods != pods {
            inside.route_prohibit(pods).await?;
        }
        let outer = host.up(&self.config.link).await?;
        host.route_via(pods, inside_address, outer).await.map_err(|e| match e.raw_os_error() {
            Some(nix::libc::EEXIST) => {
                io::Error::other(format!("the range {pods} is routed elsewhere on this machine"))
            }
            _ => e,
        })
    }
}

fn network(what: impl Into<String>, source: io::Error) -> NamespaceError {
    NamespaceError::Network { what: what.into(), source }
}

/// Starts a thread that enters a new namespace, or the given one, and runs jobs there until the last handle is dropped.
async fn start_thread(config: NamespaceConfig, given: Option<OwnedFd>) -> Result<Namespace, NamespaceError> {
    let (jobs_tx, mut jobs) = mpsc::channel::<Job>(JOB_QUEUE_LEN);
    let (ready_tx, ready) = oneshot::channel();
    // Netlink sockets created on the thread are driven by the runtime.
    let runtime = tokio::runtime::Handle::current();
    let body = move || {
        let _runtime = runtime.enter();
        let entered = given
            .map_or_else(|| unshare(CloneFlags::CLONE_NEWNET), |given| setns(given, CloneFlags::CLONE_NEWNET))
            .map_err(io::Error::from)
            .and_then(|()| UnixDatagram::unbound());
        let failed = entered.is_err();
        if ready_tx.send(entered).is_err() || failed {
            return;
        }
        while let Some(job) = jobs.blocking_recv() {
            job();
        }
    };
    std::thread::Builder::new().name("services".into()).spawn(body).map_err(NamespaceError::Unshare)?;
    let entered = ready.await.unwrap_or_else(|_| Err(io::Error::other("the thread ended")));
    entered.map(|socket| Namespace { config, jobs: jobs_tx, socket: Arc::new(socket) }).map_err(NamespaceError::Unshare)
}

pub(super) fn listen(address: SocketAddrV4) -> io::Result<std::net::TcpListener> {
    use socket2::{Domain, Socket, Type};
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // A reopened port may still have old connections.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&std::net::SocketAddr::V4(address).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Enables IP forwarding, which traffic between pods and the namespace needs.
fn forward_packets() -> io::Result<()> {
    const SWITCH: &str = "/proc/sys/net/ipv4/ip_forward";
    if std::fs::read_to_string(SWITCH)?.trim() == "1" { Ok(()) } else { std::fs::write(SWITCH, "1") }
}
