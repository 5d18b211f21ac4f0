//! Listening sockets. A process hands them over to its successor, so that no client is refused in between.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};

use skein_base::transport::Protocol;
use skein_topology::listen::Listen;

use super::namespace::{self, Namespace};
use super::shared::lock;

/// A shared handle to a socket in use.
pub type SharedFd = Arc<dyn AsFd + Send + Sync>;

/// All listening sockets of a proxy.
#[derive(Default)]
pub struct Sockets {
    pub(super) open: Mutex<BTreeMap<Listen, SharedFd>>,
    pub(super) inherited: Mutex<BTreeMap<Listen, OwnedFd>>,
    /// The same for the ports on IPv6.
    pub(super) open_ipv6: Mutex<BTreeMap<Listen, SharedFd>>,
    pub(super) inherited_ipv6: Mutex<BTreeMap<Listen, OwnedFd>>,
}

impl Sockets {
    /// Adopts a predecessor's sockets, which are used instead of binding new ones.
    pub fn inherit(sockets: BTreeMap<Listen, OwnedFd>, ipv6: BTreeMap<Listen, OwnedFd>) -> Self {
        Self { inherited: Mutex::new(sockets), inherited_ipv6: Mutex::new(ipv6), ..Self::default() }
    }

    /// Returns the open sockets.
    pub fn all(&self) -> BTreeMap<Listen, SharedFd> {
        lock(&self.open).clone()
    }

    /// Returns the open sockets on IPv6.
    pub fn all_ipv6(&self) -> BTreeMap<Listen, SharedFd> {
        lock(&self.open_ipv6).clone()
    }

    /// Binds `listen` permanently for a user other than the proxy.
    ///
    /// # Errors
    /// As bind(2).
    pub async fn reserve(&self, namespace: &Namespace, listen: Listen) -> io::Result<OwnedFd> {
        let socket = self.bind(namespace, listen, None).await?;
        lock(&self.open).insert(listen, Arc::new(socket.try_clone()?));
        Ok(socket)
    }

    /// Binds `listen` on a host whose address is `own`.
    pub(super) async fn bind(
        &self,
        namespace: &Namespace,
        listen: Listen,
        own: Option<Ipv4Addr>,
    ) -> io::Result<OwnedFd> {
        if let Some(socket) = lock(&self.inherited).remove(&listen) {
            return Ok(socket);
        }
        let (protocol, address) = listen.parts();
        let inside = match listen {
            Listen::Virtual { .. } => address,
            // The firewall redirects traffic to this socket.
            Listen::Outer { .. } if !is_own(*address.ip()) => SocketAddrV4::new(namespace.config.inside_address(), 0),
            _ => {
                return match (bind(protocol, address), own.filter(|_| address.ip().is_unspecified())) {
                    // On most hosts, port 53 is taken only on loopback.
                    (Err(error), Some(own)) if error.kind() == ErrorKind::AddrInUse => {
                        bind(protocol, SocketAddrV4::new(own, address.port()))
                    }
                    (bound, _) => bound,
                };
            }
        };
        namespace.within(move || bind(protocol, inside)).await?
    }
}

/// Returns whether `address` belongs to this host. Binding is no test, since a host may allow non-local binds.
pub(super) fn is_own(address: Ipv4Addr) -> bool {
    address.is_loopback() || own_addresses().any(|own| own == address)
}

/// Lists the addresses of the host's interfaces.
pub(super) fn own_addresses() -> impl Iterator<Item = Ipv4Addr> {
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|link| Some(link.address?.as_sockaddr_in()?.ip()))
}

pub(super) fn bind(protocol: Protocol, address: SocketAddrV4) -> io::Result<OwnedFd> {
    match protocol {
        Protocol::Tcp => Ok(namespace::listen(address)?.into()),
        Protocol::Udp => {
            let socket = UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv4PacketInfo, &true)?;
            Ok(socket.into())
        }
    }
}
