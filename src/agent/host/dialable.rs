//! The address that peers dial, and the placeholder for a host that has no address.

use std::net::{Ipv4Addr, SocketAddrV4};

/// Placeholder address of a host that peers cannot reach.
pub const NO_ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// Returns the address that peers should dial. Port 0 means unreachable. An explicitly `given` loopback address is
/// dialable, since the peers are then on the same host.
pub fn to_dial(address: Ipv4Addr, port: u16, given: Option<Ipv4Addr>) -> SocketAddrV4 {
    SocketAddrV4::new(address, if address == NO_ADDRESS && given.is_none() { 0 } else { port })
}
