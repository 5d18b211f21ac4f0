//! The name prefix and the link-local network of the agent's own network interfaces.

use std::net::Ipv4Addr;

use skein_base::ids::NodeId;

/// Name prefix of the agent's own network interfaces, which an earlier run may have left behind.
pub const OWN_LINK_PREFIX: &str = "sk";

/// Returns a /30 in 169.254.0.0/16 for the link to the proxy's namespace. It is derived from the node id, so that
/// agents on one host get different ones.
pub fn link_network(node: NodeId) -> ipnet::Ipv4Net {
    let id = node.0;
    let third = 64 + id[4] % 128;
    ipnet::Ipv4Net::new(Ipv4Addr::new(169, 254, third, id[5] & 0xfc), 30).expect("30 is a prefix length")
}
