//! The address that peers dial, and the placeholder for a host that has no address.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

/// Placeholder address of a host that peers cannot reach.
pub const NO_ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// Returns the address that peers should dial. Port 0 means unreachable. An explicitly `given` loopback address is
/// dialable, since the peers are then on the same host.
pub fn to_dial(address: Ipv4Addr, port: u16, given: Option<Ipv4Addr>) -> SocketAddrV4 {
    SocketAddrV4::new(address, if address == NO_ADDRESS && given.is_none() { 0 } else { port })
}

/// Returns whether `address` can be reached from the internet. Those of carrier NAT (RFC 6598, RFC 7335) cannot.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_special = matches!(address.octets(), [0 | 127 | 224.., ..] | [100, 64..128, ..] | [192, 0, 0, _]);
            !(is_special || address.is_private() || address.is_link_local())
        }
        IpAddr::V6(address) => matches!(address.segments()[0], 0x2000..0x4000),
    }
}
