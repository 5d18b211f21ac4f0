//! Lets the proxy dial a pod from any client's address.
//!
//! The proxy binds to an address of a reserved /8 that ends in the client's last three bytes, and puts the first byte
//! into the socket's priority. The table joins the two again. Replies thus return to a local address, which needs
//! neither policy routing nor the packet mark, for which VPNs and other firewalls compete. If the table is missing, the
//! pod sees the reserved address, which is in no allow list.
//!
//! The next /8 holds the addresses under which IPv6 clients appear. They need no translation.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::Ipv4Net;

/// The upper half of the priority, which `tc` reads as the handle of a queueing discipline.
const HANDLE: i32 = 0x534b;

/// The /7 from which the proxy dials on behalf of clients outside the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Carrier(u8);

impl Carrier {
    /// Chooses a range apart from the cluster's, and from the pods' [stand-ins](super::stand_in).
    pub fn beside(pods: Ipv4Net, services: Ipv4Net) -> Self {
        let taken = [pods, services].map(|range| range.network().octets()[0]);
        Self([246, 244].into_iter().find(|first| taken.iter().all(|it| it & !1 != *first)).unwrap_or(242))
    }

    /// Returns the range, which the host must treat as local.
    pub fn range(self) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(self.0, 0, 0, 0), 7)
    }

    /// Returns the part of the range that the table translates.
    pub(super) fn translated(self) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(self.0, 0, 0, 0), 8)
    }

    /// Returns the address under which an IPv6 client appears. Apps store it, so it must be the same on every node and
    /// in every release.
    pub fn stand_in(self, client: Ipv6Addr) -> Ipv4Addr {
        let [b, c, d, ..] = *blake3::hash(&client.octets()).as_bytes();
        Ipv4Addr::new(self.0 + 1, b, c, d)
    }

    /// Returns the address of a socket that is to appear as `client`, and its priority if it needs one.
    pub fn encode(self, client: Ipv4Addr) -> (Ipv4Addr, Option<i32>) {
        match client.octets() {
            [a, ..] if a == self.0 + 1 => (client, None),
            [a, b, c, d] => (Ipv4Addr::new(self.0, b, c, d), Some((HANDLE << 16) | i32::from(a))),
        }
    }

    /// Returns the rules that restore the client's address: one for each first byte, since nft cannot combine two
    /// fields of a packet before Linux 6.13. Only a connection's first packet passes them.
    pub(super) fn rules() -> impl Iterator<Item = String> {
        let rule = |a: u8| format!("meta priority {HANDLE:x}:{a:x} snat ip to ip saddr & 0.255.255.255 | {a}.0.0.0");
        // Most clients are on a LAN.
        let common = [192, 10, 172];
        let others = (1..=u8::MAX).filter(move |a| !common.contains(a));
        common.into_iter().chain(others).map(rule)
    }
}
