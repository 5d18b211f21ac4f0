//! Chooses the local port of a TCP dial, for which libp2p knows only the listening port or any.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use libp2p::core::transport::{DialOpts, ListenerId, PortUse, TransportError, TransportEvent};
use libp2p::tcp::tokio::{TcpStream, Transport as Tcp};
use libp2p::{Multiaddr, Transport};
use tokio::net::TcpSocket;

use super::identity;

/// The ports that dials leave from.
#[derive(Clone, Default)]
pub(super) struct SourcePorts {
    /// The listening port, or 0 for any.
    listening: u16,
    /// The port that replaces it in the dial being started, or 0.
    substitute: Arc<AtomicU16>,
}

impl SourcePorts {
    pub(super) fn new(listening: u16) -> Self {
        Self { listening, ..Self::default() }
    }

    /// Sets the IPv4 port of the next dial. The swarm asks its behaviours about a dial right before it starts that.
    pub(super) fn substitute(&self, port: Option<u16>) {
        self.substitute.store(port.unwrap_or_default(), Ordering::Relaxed);
    }
}

/// Returns a port that nothing on this host uses now.
pub(super) fn unused() -> io::Result<u16> {
    Ok(bound(0)?.local_addr()?.port())
}

fn bound(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    // One dial may try several addresses at once.
    socket.set_reuseaddr(port != 0)?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
    Ok(socket)
}

/// A TCP transport that dials from the given ports.
pub(super) struct FromPorts(pub(super) Tcp, pub(super) SourcePorts);

impl Transport for FromPorts {
    type Output = TcpStream;
    type Error = io::Error;
    type ListenerUpgrade = <Tcp as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<TcpStream>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let (listening, substitute) = (self.1.listening, self.1.substitute.load(Ordering::Relaxed));
        if let Some(to) = identity::socket_address(&address).filter(|to| substitute != 0 && to.is_ipv4()) {
            return Ok(Box::pin(async move { bound(substitute)?.connect(to).await.map(TcpStream) }));
        }
        let is_required = listening != 0 && options.port_use == PortUse::Reuse;
        let dial = self.0.dial(address, options)?;
        Ok(Box::pin(async move {
            let stream = dial.await?;
            // libp2p silently takes another port if the pair is busy, and the peer would report that one for hole punching.
            let is_other = |local: SocketAddr| local.is_ipv4() && local.port() != listening;
            if is_required && stream.0.local_addr().is_ok_and(is_other) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            Ok(stream)
        }))
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.0).poll(cx)
    }
}
