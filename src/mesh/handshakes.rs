//! Limits on inbound handshakes, which begin before the caller is known.
//!
//! A new handshake is never refused: it evicts the oldest of the busiest address. Members' addresses have a pool of
//! their own, so other callers cannot evict them, however fast they connect.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, FutureExt as _};
use libp2p::core::transport::timeout::TransportTimeoutError;
use libp2p::core::transport::{DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::{Multiaddr, Transport};

use skein_io::conn_limits::{ConnLimiter, host};

use super::{Directory, Peer, identity, limits, relay};

/// The prefix by which other IPv6 callers are counted: the most that one customer usually gets (RFC 6177).
const SITE_MASK: Ipv6Addr = Ipv6Addr::new(0xffff, 0xffff, 0xffff, 0, 0, 0, 0, 0);

/// The inbound handshakes of one process.
pub struct Handshakes {
    member_hosts: ArcSwap<BTreeSet<IpAddr>>,
    of_members: Arc<ConnLimiter>,
    of_others: Arc<ConnLimiter>,
}

impl Default for Handshakes {
    fn default() -> Self {
        // A limiter keeps half of its places for authenticated connections.
        let pool = || ConnLimiter::new(2 * limits::MAX_HANDSHAKES);
        Self { member_hosts: ArcSwap::default(), of_members: pool(), of_others: pool() }
    }
}

impl Handshakes {
    /// Sets the members.
    pub fn set_directory(&self, directory: &Directory) {
        self.member_hosts.store(Arc::new(directory.values().flat_map(sources).map(|at| host(at.ip())).collect()));
    }

    /// Gives a handshake its place at once. The future returns `None` if it is evicted.
    pub fn run<F: Future>(&self, from: IpAddr, handshake: F) -> impl Future<Output = Option<F::Output>> + use<F> {
        let permit = match host(from) {
            from if self.member_hosts.load().contains(&from) => self.of_members.admit(from),
            IpAddr::V6(from) => self.of_others.admit((from & SITE_MASK).into()),
            from => self.of_others.admit(from),
        };
        async move { permit.ended.run_until_cancelled(handshake).await }
    }
}

/// Lists the addresses from which a member may call.
fn sources(peer: &Peer) -> impl Iterator<Item = SocketAddr> {
    let own = peer.addresses.iter().take(limits::MAX_ADDRESSES).map(|at| SocketAddr::V4(*at));
    let advertised = peer.advertised.iter().take(limits::MAX_ADVERTISED).filter_map(|at| at.parse().ok());
    own.chain(advertised).chain(peer.mapped).chain(peer.observed.iter().take(limits::MAX_ADVERTISED).copied())
}

/// A transport whose inbound TCP handshakes time out when they are evicted. A libp2p behaviour can only refuse new ones.
pub(super) struct Evicting<T>(pub(super) T, pub(super) Arc<Handshakes>);

impl<T, E: std::error::Error + 'static> Transport for Evicting<T>
where
    T: Transport<Error = TransportTimeoutError<E>, ListenerUpgrade: Send> + Unpin + 'static,
{
    type Output = T::Output;
    type Error = T::Error;
    type ListenerUpgrade = BoxFuture<'static, Result<T::Output, T::Error>>;
    type Dial = T::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<T::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<T::Dial, TransportError<T::Error>> {
        self.0.dial(address, options)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, T::Error>> {
        let event = ready!(Pin::new(&mut self.0).poll(cx));
        let from = match &event {
            TransportEvent::Incoming { local_addr, send_back_addr, .. } if !relay::is_circuit(local_addr) => {
                identity::socket_address(send_back_addr)
            }
            _ => None,
        };
        Poll::Ready(event.map_upgrade(|upgrade| {
            match from {
                Some(from) => self
                    .1
                    .run(from.ip(), upgrade.boxed())
                    .map(|done| done.unwrap_or(Err(TransportTimeoutError::Timeout)))
                    .boxed(),
                None => upgrade.boxed(),
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;

    use super::*;

    #[test]
    fn strangers_evict_no_member_and_one_ipv6_site_only_itself() {
        let (handshakes, router) = (Handshakes::default(), SocketAddr::from(([192, 0, 2, 1], 7443)));
        handshakes.set_directory(&[(NodeId([1; 32]), Peer { observed: vec![router], ..Peer::default() })].into());
        let start = |from: IpAddr| handshakes.run(from, std::future::pending::<()>()).boxed();
        let (mut member, mut moved) = (start(router.ip()), start([192, 0, 2, 2].into()));
        let mut evicted = || [&mut member, &mut moved].map(|it| it.now_or_never().is_some());
        let _site: Vec<_> = (0..256).map(|n| start([0x2001, 0xdb8, 0, n, 0, 0, 0, 1].into())).collect();
        assert_eq!(evicted(), [false, false]);
        let _many: Vec<_> = (0..=255).map(|n| start([203, 0, 113, n].into())).collect();
        assert_eq!(evicted(), [false, true]);
    }
}
