//! This host's own addresses, and the subnets that it reaches without a router.

use std::net::IpAddr;

use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// This host's addresses, each with the prefix length of its LAN.
#[derive(Default)]
pub(super) struct Interfaces(pub(super) Vec<IpNet>);

impl Interfaces {
    pub(super) fn read() -> Self {
        let ip = |at: SockaddrStorage| -> Option<IpAddr> {
            at.as_sockaddr_in().map(|v4| v4.ip().into()).or_else(|| Some(at.as_sockaddr_in6()?.ip().into()))
        };
        let all = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|it| {
            // A VPN such as WireGuard has a subnet too, but its peers may be anywhere.
            if it.flags.intersects(InterfaceFlags::IFF_BROADCAST | InterfaceFlags::IFF_LOOPBACK) {
                IpNet::with_netmask(ip(it.address?)?, ip(it.netmask?)?).ok()
            } else {
                ip(it.address?).map(IpNet::from)
            }
        });
        Self(all.collect())
    }

    pub(super) fn is_own(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|net| net.addr() == ip)
    }

    pub(super) fn is_on_lan(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|net| net.contains(&ip))
    }
}

/// Returns whether `ip` can be that of a host beyond a router.
pub(super) fn is_routable(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}
