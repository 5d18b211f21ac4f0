//! The data path's host resources, and their handover to a new process.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use skein_io::iptables;
use skein_routing::fence::Fence;
use skein_routing::lan::AddressElection;
use skein_topology::listen::Listen;

use crate::firewall::Firewall;
use crate::proxy::{Lan, Namespace, NamespaceError, Sockets, Tunnel};

use super::fencer::Fencer;
use super::wire::{Hello, Setup, receive, receive_file, send, send_file};

/// Timeout for a predecessor's reply.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct HostResources {
    pub control: UnixListener,
    pub namespace: Namespace,
    pub tunnel: Option<Tunnel>,
    pub sockets: Arc<Sockets>,
    pub lan: Lan,
    pub fencer: Arc<Fencer>,
}

/// The reply to [`Hello::TakeOver`]. An agentless data path of a different node sends none and exits.
#[derive(Serialize, Deserialize)]
pub(super) enum HandoverReply {
    /// The data path is serving a live agent.
    Refused,
    /// File descriptors follow: the control socket, the namespace, the tunnel if there is one, and one socket per
    /// listener. The successor sends one byte once it is serving.
    #[serde(rename = "Bequeathed")]
    Granted {
        tunnel: bool,
        #[serde(rename = "places")]
        listeners: Vec<Listen>,
        #[serde(rename = "seats")]
        elections: BTreeMap<Ipv4Addr, AddressElection>,
        #[serde(default)]
        fence: Fence,
        /// The ports on IPv6, whose sockets come last, since an older successor does not read them.
        #[serde(default)]
        ipv6: Vec<Listen>,
    },
}

impl HostResources {
    /// Takes over from a predecessor, whose connection is returned too, or creates all resources.
    pub async fn acquire(setup: &Setup) -> io::Result<(Self, Option<UnixStream>)> {
        if let Ok(mut other) = UnixStream::connect(&setup.socket).await {
            send(&mut other, &Hello::TakeOver(setup.namespace.clone())).await.ok();
            match timeout(HANDOVER_TIMEOUT, receive(&mut other)).await {
                Ok(Ok(HandoverReply::Refused)) => {
                    return Err(io::Error::other(NamespaceError::RangeTaken(setup.namespace.service_range)));
                }
                Ok(Ok(HandoverReply::Granted { tunnel, listeners, elections, fence, ipv6 })) => {
                    return Ok((
                        Self::inherit(setup, &other, tunnel, [listeners, ipv6], Lan::of(elections), fence).await?,
                        Some(other),
                    ));
                }
                // A hung predecessor exits when it finds its link gone.
                _ => {}
            }
        }
        let namespace = Namespace::open(setup.namespace.clone()).await.map_err(io::Error::other)?;
        let (control, tunnel) = (listen(&setup.socket)?, open_tunnel(setup, None).await);
        let fencer = Arc::new(Fencer::new(Fence::default()));
        Ok((Self { control, namespace, tunnel, sockets: Arc::default(), lan: Lan::default(), fencer }, None))
    }

    async fn inherit(
        setup: &Setup,
        other: &UnixStream,
        has_tunnel: bool,
        listeners: [Vec<Listen>; 2],
        lan: Lan,
        fence: Fence,
    ) -> io::Result<Self> {
        let control = UnixListener::from_std(receive_file(other).await?.into())?;
        let namespace =
            Namespace::enter(setup.namespace.clone(), receive_file(other).await?).await.map_err(io::Error::other)?;
        let tunnel = open_tunnel(setup, if has_tunnel { Some(receive_file(other).await?) } else { None }).await;
        let mut sockets = [BTreeMap::new(), BTreeMap::new()];
        for (of_family, listeners) in sockets.iter_mut().zip(listeners) {
            for listen in listeners {
                of_family.insert(listen, receive_file(other).await?);
            }
        }
        let [ipv4, ipv6] = sockets;
        Ok(Self {
            control,
            namespace,
            tunnel,
            sockets: Arc::new(Sockets::inherit(ipv4, ipv6)),
            lan,
            fencer: Arc::new(Fencer::new(fence)),
        })
    }

    /// Hands everything over. Returns once the successor is serving, and fails if it exits first.
    pub async fn hand_over(&self, mut successor: UnixStream) -> io::Result<()> {
        let sockets = self.sockets.all();
        let (tunnel, listeners) = (self.tunnel.is_some(), sockets.keys().copied().collect());
        let fence = self.fencer.state().clone();
        let ipv6_sockets = self.sockets.all_ipv6();
        let ipv6 = ipv6_sockets.keys().copied().collect();
        let elections = self.lan.elections();
        send(&mut successor, &HandoverReply::Granted { tunnel, listeners, elections, fence, ipv6 }).await?;
        send_file(&successor, &self.control).await?;
        send_file(&successor, &self.namespace.file().await?).await?;
        if let Some(tunnel) = &self.tunnel {
            send_file(&successor, tunnel).await?;
        }
        for socket in sockets.values() {
            send_file(&successor, socket).await?;
        }
        for socket in ipv6_sockets.values() {
            // An older successor lets the buffer fill up, or has closed the connection after its byte.
            if !matches!(timeout(HANDOVER_TIMEOUT, send_file(&successor, socket)).await, Ok(Ok(()))) {
                break;
            }
        }
        successor.read_u8().await.map(drop)
    }

    /// Removes the host resources that would outlive the process, on a best-effort basis.
    pub async fn clear(&self, setup: &Setup) {
        Firewall::new(setup.firewall.clone()).remove().await;
        iptables::revoke_forwarding(&setup.firewall.tunnel).await.ok();
        self.namespace.clone().close().await.ok();
        for socket in [&setup.socket, &setup.agent_socket()] {
            std::fs::remove_file(socket).ok();
        }
    }
}

async fn open_tunnel(setup: &Setup, inherited: Option<std::os::fd::OwnedFd>) -> Option<Tunnel> {
    let opened = Tunnel::open(&setup.firewall.tunnel, setup.firewall.own_pods, inherited).await;
    // Without iptables, nothing drops forwarded packets, so errors can be ignored.
    iptables::allow_forwarding(&setup.firewall.tunnel).await.ok();
    opened
        .inspect_err(
            |error| tracing::warn!(%error, "failed to open the TUN device; other nodes' pod addresses are reachable only over TCP"),
        )
        .ok()
}

/// Binds a Unix socket that only root can connect to.
///
/// # Errors
/// Fails if the directory or the socket cannot be created.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    std::fs::remove_file(path).ok();
    let listener = UnixListener::bind(path)?;
    // The directory may have existed already, with wider permissions.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
}
