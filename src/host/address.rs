//! Detects the address at which peers reach this host, by querying the routing table at startup and every two seconds.
//!
//! The node must work without a network: after a power cut a board boots before its router, and a cable may be
//! unplugged for days. While the host has no address, the API is served at [`NO_ADDRESS`] and the Node reports the
//! host's address on the pod bridge ([`of_node`]), which both the host and its pods can always reach. So does
//! the Node of a host that has only IPv6.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_io::poll;

use crate::address_book::AddressBook;
use crate::dialable::NO_ADDRESS;
use crate::startup_wait;

/// An external address from a documentation range, used to look up the default route.
const DEFAULT_ROUTE_PROBE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 9);
/// Interval between address checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Number of consecutive failed checks after which the address counts as lost. It can vanish briefly during a DHCP
/// renewal.
const MAX_MISSES: u32 = 3;

/// Returns the address at which peers reach this host.
///
/// In order of preference: `given`, the source address of the default route, that of the route to one of `members`, and
/// `last` if the host still has it.
pub fn find(given: Option<Ipv4Addr>, members: &[SocketAddrV4], last: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let mut destinations = [DEFAULT_ROUTE_PROBE].into_iter().chain(members.iter().copied());
    given.or_else(|| destinations.find_map(source)).or_else(|| last.filter(|last| is_local(*last)))
}

/// Returns the source address for reaching `to`, unless it is a loopback address.
pub(crate) fn source(to: SocketAddrV4) -> Option<Ipv4Addr> {
    route(to).filter(|found| !found.is_loopback())
}

/// Returns the source address that the kernel picks for `to`. Connecting a UDP socket only queries the routing table
/// and sends nothing.
fn route(to: SocketAddrV4) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect(to).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(found) if !found.is_unspecified() => Some(found),
        _ => None,
    }
}

fn is_local(address: Ipv4Addr) -> bool {
    !address.is_loopback() && UdpSocket::bind((address, 0)).is_ok()
}

/// Returns the host address for the Node's status: `address`, or the pod bridge's address if there is none.
pub fn of_node(address: Ipv4Addr, pods: Ipv4Net) -> Ipv4Addr {
    if address == NO_ADDRESS { pods.hosts().next().unwrap_or(pods.addr()) } else { address }
}

/// Waits until there is a route to at least one of `members`, each `HOST:PORT`.
pub async fn wait_for_route(members: &[String]) {
    let Some((first, _)) = members.first().and_then(|first| first.rsplit_once(':')) else { return };
    let what = format!("the network: this host has no route to the cluster's members ({first})");
    // Names come last, because a lookup blocks. With a default route none is needed, and the join reports a bad name.
    let is_name_routed = |name: &String| {
        route(DEFAULT_ROUTE_PROBE).is_some()
            || crate::ipv6::default_source().is_some()
            || name.to_socket_addrs().is_ok_and(|mut found| found.any(has_route))
    };
    let is_ready = || {
        members.iter().any(|member| member.parse().is_ok_and(has_route))
            || members.iter().any(|member| member.parse::<SocketAddr>().is_err() && is_name_routed(member))
    };
    startup_wait::until(&what, is_ready).await;
}

/// Returns whether the host has a route to an address.
pub fn has_route(to: SocketAddr) -> bool {
    match to {
        SocketAddr::V4(to) => route(to).is_some(),
        SocketAddr::V6(to) => UdpSocket::bind("[::]:0").and_then(|socket| socket.connect(to)).is_ok(),
    }
}

/// Logs a warning that the host has no usable address.
pub fn warn_no_address(port: u16) {
    tracing::warn!(
        "this host has no route to the outside, so other nodes cannot reach it; pods still run, and the API is \
         served at https://{NO_ADDRESS}:{port}. An address is picked up as soon as one appears; on a network without a \
         router, set --address"
    );
}

/// Polls this host's address and publishes changes on `address`, until `shutdown`.
pub async fn follow(
    given: Option<Ipv4Addr>,
    port: u16,
    address_book: watch::Receiver<AddressBook>,
    address: watch::Sender<Ipv4Addr>,
    shutdown: CancellationToken,
) {
    let mut misses = 0;
    while shutdown.run_until_cancelled(poll::tick(POLL_INTERVAL)).await.is_some() {
        let last = *address.borrow();
        let found = find(given, &address_book.borrow().others, Some(last));
        misses = if found.is_some() { 0 } else { misses + 1 };
        let now = found.unwrap_or(if misses < MAX_MISSES { last } else { NO_ADDRESS });
        if now != last {
            if now == NO_ADDRESS && address_book.borrow().discovered.ipv6.is_none() {
                warn_no_address(port);
            }
            address.send_replace(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_given_address_and_drops_lost_one() {
        let [given, lost] = ["192.0.2.7", "192.0.2.8"].map(|text| text.parse::<Ipv4Addr>().unwrap());
        assert_eq!(find(Some(given), &[], Some(lost)), Some(given));
        assert!(!is_local(lost) && !is_local(NO_ADDRESS), "loopback does not count as a host address");
        assert_ne!(find(None, &["127.0.0.1:7443".parse().unwrap()], Some(lost)), Some(lost));
    }

    #[test]
    fn offline_node_reports_bridge_address() {
        let pods = "10.240.3.0/24".parse().unwrap();
        assert_eq!(of_node(NO_ADDRESS, pods), Ipv4Addr::new(10, 240, 3, 1));
        assert_eq!(of_node(Ipv4Addr::new(192, 0, 2, 7), pods), Ipv4Addr::new(192, 0, 2, 7));
    }
}
