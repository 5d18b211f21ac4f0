//! TCP dials that choose their local port and their moment, as hole punching needs.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use libp2p::core::transport::{DialOpts, ListenerId, PortUse, TransportError, TransportEvent};
use libp2p::tcp::tokio::{TcpStream, Transport as Tcp};
use libp2p::{Multiaddr, Transport};
use tokio::net::TcpSocket;

use super::identity;

/// Head start of a member whose router refuses connections. A SYN that arrives there before the member's own has left
/// is answered with a reset, which ends the attempt.
const REFUSER_HEAD_START: Duration = Duration::from_millis(400);
/// Maximum number of addresses that are remembered as refusing.
const MAX_REFUSERS: usize = 64;

/// A dial for hole punching.
#[derive(Clone, Copy)]
pub(super) struct PunchDial {
    /// The IPv4 port to leave from, in place of the listening one.
    pub(super) port: Option<u16>,
}

/// The state that the transport shares with the hole punching behaviour.
#[derive(Clone, Default)]
pub(super) struct DialSettings {
    /// The listening port, or 0 for any.
    listening: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    next: Option<PunchDial>,
    /// The addresses that have refused a dial, newest first.
    refusers: VecDeque<IpAddr>,
}

impl DialSettings {
    pub(super) fn new(listening: u16) -> Self {
        Self { listening, ..Self::default() }
    }

    /// Says whether the next dial is a punch. The swarm asks its behaviours about a dial right before it starts that.
    pub(super) fn announce(&self, next: Option<PunchDial>) {
        self.state().next = next;
    }

    fn record_refusal(&self, by: IpAddr) {
        let mut state = self.state();
        state.refusers.retain(|known| *known != by);
        state.refusers.push_front(by);
        state.refusers.truncate(MAX_REFUSERS);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a port that nothing on this host uses now.
pub(super) fn unused_port() -> io::Result<u16> {
    Ok(bound(0)?.local_addr()?.port())
}

fn bound(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    // One dial may try several addresses at once.
    socket.set_reuseaddr(port != 0)?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
    Ok(socket)
}

/// A TCP transport that follows [`DialSettings`].
pub(super) struct PunchingTcp(pub(super) Tcp, pub(super) DialSettings);

impl Transport for PunchingTcp {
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
        let Some(to) = identity::socket_address(&address) else { return self.0.dial(address, options) };
        let (settings, listening) = (self.1.clone(), self.1.listening);
        let punch = settings.state().next;
        let goes_second = punch.is_some() && settings.state().refusers.contains(&to.ip());
        let fresh = punch.and_then(|it| it.port).filter(|_| to.is_ipv4());
        let is_required = listening != 0 && options.port_use == PortUse::Reuse && fresh.is_none();
        let dial: Self::Dial = match fresh {
            Some(port) => Box::pin(async move { bound(port)?.connect(to).await.map(TcpStream) }),
            None => self.0.dial(address, options)?,
        };
        Ok(Box::pin(async move {
            if goes_second {
                tokio::time::sleep(REFUSER_HEAD_START).await;
            }
            let stream = dial.await.inspect_err(|error| {
                if error.kind() == io::ErrorKind::ConnectionRefused {
                    settings.record_refusal(to.ip());
                }
            })?;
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
