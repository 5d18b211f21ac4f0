//! At which address others reach this host: the routing table is asked, at the start and every two seconds.
//!
//! After a power cut a board is up before its router, and a cable may be out for days; what is here runs all the same.
//! While there is no address the API is reached at [`NOWHERE`], and the node gives the address that its host has on its pods'
//! own bridge ([`of_node`]): host and pods reach that without any network.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::agent::bootstrap::waiting;
use crate::agent::peer::places::Places;

/// The address of a host that has none for others.
pub const NOWHERE: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// An address of the outside, from a range for documentation: the way there is the default route.
const OUTSIDE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 9);
/// How often this host's address is looked at.
const LOOK: Duration = Duration::from_secs(2);
/// How often in a row there must be none: while a lease is renewed there may be none for a moment.
const PATIENCE: u32 = 3;

/// Finds the address at which others reach this host: the given one; or the one that leads to the outside, or else to one
/// of the members; or the last one, if it is this host's still.
pub fn find(given: Option<Ipv4Addr>, members: &[SocketAddrV4], last: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let mut ways = [OUTSIDE].into_iter().chain(members.iter().copied());
    given.or_else(|| ways.find_map(source)).or_else(|| last.filter(|last| is_here(*last)))
}

/// Returns the address of this host that others can reach, if it has one on the way to them.
fn source(to: SocketAddrV4) -> Option<Ipv4Addr> {
    route(to).filter(|found| !found.is_loopback())
}

/// Returns the address from which this host would speak to another. Connecting a datagram socket sends nothing; it asks the
/// routing table.
fn route(to: SocketAddrV4) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect(to).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(found) if !found.is_unspecified() => Some(found),
        _ => None,
    }
}

fn is_here(address: Ipv4Addr) -> bool {
    !address.is_loopback() && UdpSocket::bind((address, 0)).is_ok()
}

/// Returns where others reach the agent of this host; with port 0 nobody does. Who has given a loopback address has others there.
pub fn to_dial(address: Ipv4Addr, port: u16, given: Option<Ipv4Addr>) -> SocketAddrV4 {
    SocketAddrV4::new(address, if address == NOWHERE && given.is_none() { 0 } else { port })
}

/// Returns what a node gives as its host's address.
pub fn of_node(address: Ipv4Addr, pods: Ipv4Net) -> Ipv4Addr {
    if address == NOWHERE { pods.hosts().next().unwrap_or(pods.addr()) } else { address }
}

/// Waits until there is a way to one of these machines.
pub async fn way_to(members: &[SocketAddrV4]) {
    let Some(first) = members.first() else { return };
    let what = format!("the network: this host has no route to the cluster's members ({})", first.ip());
    waiting::until(&what, || members.iter().any(|member| route(*member).is_some())).await;
}

/// Says what it means to have no address.
pub fn complain(port: u16) {
    tracing::warn!(
        "this host has no route to the outside, so others cannot reach it: pods run, and the API answers at \
         https://{NOWHERE}:{port}. It takes its address when there is one; on a network without a router give --address"
    );
}

/// Looks at this host's address and tells when it has changed.
pub async fn follow(
    given: Option<Ipv4Addr>,
    port: u16,
    places: watch::Receiver<Places>,
    address: watch::Sender<Ipv4Addr>,
    shutdown: CancellationToken,
) {
    let mut ticks = tokio::time::interval(LOOK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut lacking = 0;
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let last = *address.borrow();
        let found = find(given, &places.borrow().others, Some(last));
        lacking = if found.is_some() { 0 } else { lacking + 1 };
        let now = found.unwrap_or(if lacking < PATIENCE { last } else { NOWHERE });
        if now != last {
            if now == NOWHERE {
                complain(port);
            }
            address.send_replace(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_address_counts_and_a_lost_one_does_not() {
        let [given, lost] = ["192.0.2.7", "192.0.2.8"].map(|text| text.parse::<Ipv4Addr>().unwrap());
        assert_eq!(find(Some(given), &[], Some(lost)), Some(given));
        assert!(!is_here(lost) && !is_here(NOWHERE), "loopback is nobody's");
        assert_ne!(find(None, &["127.0.0.1:7443".parse().unwrap()], Some(lost)), Some(lost));
    }

    #[test]
    fn a_node_without_a_network_is_at_its_bridge() {
        let pods = "10.240.3.0/24".parse().unwrap();
        assert_eq!(of_node(NOWHERE, pods), Ipv4Addr::new(10, 240, 3, 1));
        assert_eq!(of_node(Ipv4Addr::new(192, 0, 2, 7), pods), Ipv4Addr::new(192, 0, 2, 7));
    }
}
