//! Selects the host's stable IPv6 address, and follows it as the network is renumbered.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;

use skein_node::DiscoveredAddresses;

use crate::dialable::NO_ADDRESS;
use crate::{changes, routes};

/// The kernel's list of addresses. Unlike `getifaddrs`, it has their flags.
const TABLE: &str = "/proc/net/if_inet6";
/// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE`.
const UNSTABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;
/// An address from the documentation range, used to look up the default route.
const DEFAULT_ROUTE_PROBE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1);
/// Time for a burst of notifications to end. Every new pod causes some.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// A global or unique local address of this host.
struct Candidate<'a> {
    address: Ipv6Addr,
    is_stable: bool,
    link: &'a str,
}

/// Returns whether the kernel has IPv6.
pub fn is_supported() -> bool {
    std::path::Path::new(TABLE).exists()
}

/// Returns the address to publish for the mesh's `port`. `ipv4` is the host's address; `last` wins among equals.
pub fn find(ipv4: Ipv4Addr, port: u16, last: Option<SocketAddr>) -> Option<SocketAddr> {
    let table = std::fs::read_to_string(TABLE).ok()?;
    let candidates = Some(parse(&table)).filter(|all| !all.is_empty())?;
    let ipv4_link = (ipv4 != NO_ADDRESS).then(|| link_of(ipv4).unwrap_or_default());
    Some((select(&candidates, default_source(), ipv4_link.as_deref(), last.map(|last| last.ip()))?, port).into())
}

/// Keeps the IPv6 address in `discovered` current, until the future is dropped.
pub async fn follow(port: u16, mut ipv4: watch::Receiver<Ipv4Addr>, discovered: watch::Sender<DiscoveredAddresses>) {
    let mut changes = match changes::ipv6() {
        Ok(changes) => changes.fuse(),
        Err(error) => return tracing::warn!(%error, "failed to subscribe to changes of the host's IPv6 address"),
    };
    loop {
        let (address, last) = (*ipv4.borrow_and_update(), discovered.borrow().ipv6);
        let found = find(address, port, last);
        if found != last {
            discovered.send_modify(|all| all.ipv6 = found);
        }
        tokio::select! {
            Some(()) = changes.next() => tokio::time::sleep(BATCH_DELAY).await,
            changed = ipv4.changed() => if changed.is_err() { return },
        }
        while changes.next().now_or_never().flatten().is_some() {}
    }
}

/// Returns the source address of the default route, which is often a temporary one. Sends nothing.
pub fn default_source() -> Option<Ipv6Addr> {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((DEFAULT_ROUTE_PROBE, 9)).ok()?;
    if let IpAddr::V6(source) = socket.local_addr().ok()?.ip() { Some(source) } else { None }
}

fn link_of(address: Ipv4Addr) -> Option<String> {
    let mut all = nix::ifaddrs::getifaddrs().ok()?;
    all.find_map(|it| (it.address?.as_sockaddr_in()?.ip() == address).then_some(it.interface_name))
}

fn parse(table: &str) -> Vec<Candidate<'_>> {
    let candidates = table.lines().filter_map(|line| {
        let [address, _, _, "00", flags, link] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let is_stable = u32::from_str_radix(flags, 16).ok()? & UNSTABLE_FLAGS == 0;
        Some(Candidate { address: u128::from_str_radix(address, 16).ok()?.into(), is_stable, link })
    });
    candidates.collect()
}

/// Selects among the addresses on the link of the default route's `source` and on `ipv4_link`, so that a VPN is not used
/// unasked. A host without IPv4 may use any outer link.
fn select(
    all: &[Candidate],
    source: Option<Ipv6Addr>,
    ipv4_link: Option<&str>,
    last: Option<IpAddr>,
) -> Option<Ipv6Addr> {
    let default_link = all.iter().find(|it| Some(it.address) == source).map(|it| it.link);
    let is_usable = |it: &&Candidate| {
        let is_main = [default_link, ipv4_link].contains(&Some(it.link));
        it.is_stable && (is_main || ipv4_link.is_none() && !routes::is_inner(it.link))
    };
    let prefix = |address: Ipv6Addr| address.to_bits() >> 64;
    all.iter().filter(is_usable).map(|it| it.address).max_by_key(|&address| {
        (!address.is_unique_local(), source.map(prefix) == Some(prefix(address)), last == Some(address.into()), address)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(rows: &[(&str, &str)], source: &str, ipv4_link: Option<&str>, last: &str) -> String {
        let row =
            |(at, rest): &(&str, &str)| format!("{:032x} 02 40 {rest}\n", at.parse::<Ipv6Addr>().unwrap().to_bits());
        let table: String = rows.iter().map(row).collect();
        let found = select(&parse(&table), source.parse().ok(), ipv4_link, last.parse().ok());
        found.map(|found| found.to_string()).unwrap_or_default()
    }

    #[test]
    fn only_a_stable_address_is_selected() {
        let mut rows = vec![
            ("fe80::1", "20 80 eth0"),
            ("2001:db8::7", "00 01 eth0"),
            ("2001:db8::8", "00 20 eth0"),
            ("2001:db8::9", "00 c0 eth0"),
        ];
        assert_eq!(selected(&rows, "2001:db8::7", None, ""), "");
        for better in ["fd00::1", "2001:db8:1::1", "2001:db8::1"] {
            rows.push((better, "00 00 eth0"));
            assert_eq!(selected(&rows, "2001:db8::7", None, ""), better);
        }
        rows.push(("2001:db8::2", "00 00 eth0"));
        assert_eq!(selected(&rows, "2001:db8::7", None, "2001:db8::1"), "2001:db8::1");
    }

    #[test]
    fn a_vpn_is_used_only_by_a_host_without_ipv4() {
        let rows = [("fd00::1", "00 80 wg0"), ("fd01::1", "00 80 docker0")];
        assert_eq!([Some("eth0"), None].map(|link| selected(&rows, "", link, "")), ["", "fd00::1"]);
    }
}
