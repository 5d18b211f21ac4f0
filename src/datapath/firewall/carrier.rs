//! Lets the proxy dial a pod from any client's address.
//!
//! The proxy binds to an address of a reserved /8 that ends in the client's last three bytes, and puts the first byte
//! into the socket's priority. The table joins the two again. Replies thus return to a local address, which needs
//! neither policy routing nor the packet mark, for which VPNs and other firewalls compete. If the table is missing, the
//! pod sees the reserved address, which is in no allow list.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// The upper half of the priority, which `tc` reads as the handle of a queueing discipline.
const HANDLE: i32 = 0x534b;

/// The /8 from which the proxy dials on behalf of clients outside the cluster.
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
        Ipv4Net::new_assert(Ipv4Addr::new(self.0, 0, 0, 0), 8)
    }

    /// Returns the address and the priority of a socket that is to appear as `client`.
    pub fn encode(self, client: Ipv4Addr) -> (Ipv4Addr, i32) {
        let [a, b, c, d] = client.octets();
        (Ipv4Addr::new(self.0, b, c, d), HANDLE << 16 | i32::from(a))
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
