//! Conversions between node keys and addresses and their libp2p forms.

use std::net::SocketAddr;

use libp2p::identity::{Keypair, PublicKey, ed25519};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use skein_base::ids::NodeId;

/// Returns the key pair of a node.
pub(super) fn keypair(key: &ed25519_dalek::SigningKey) -> Keypair {
    Keypair::ed25519_from_bytes(key.to_bytes()).expect("32 bytes are an Ed25519 secret key")
}

/// Returns the node id of a peer, or `None` if its key is not Ed25519.
pub(super) fn node_of(peer: &PeerId) -> Option<NodeId> {
    // An Ed25519 key is short enough to be embedded in its peer id.
    let key = PublicKey::try_decode_protobuf(peer.as_ref().digest()).ok()?;
    Some(NodeId(key.try_into_ed25519().ok()?.to_bytes()))
}

/// Returns the peer id of a node, or `None` if its id is not a valid curve point.
pub(super) fn peer_of(node: NodeId) -> Option<PeerId> {
    let key = ed25519::PublicKey::try_from_bytes(&node.0).ok()?;
    Some(PublicKey::from(key).to_peer_id())
}

/// Converts a socket address to a multiaddr.
pub(super) fn multiaddr(address: impl Into<SocketAddr>) -> Multiaddr {
    let address = address.into();
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}

/// Converts a multiaddr to a socket address. Returns `None` unless it is IP and TCP.
pub(super) fn socket_address(address: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = address.iter();
    match (parts.next(), parts.next()) {
        (Some(Protocol::Ip4(ip)), Some(Protocol::Tcp(port))) => Some((ip, port).into()),
        (Some(Protocol::Ip6(ip)), Some(Protocol::Tcp(port))) => Some((ip, port).into()),
        _ => None,
    }
}

/// Returns the first node that a multiaddr names. In that of a circuit, it is the relay.
pub(super) fn first_node(address: &Multiaddr) -> Option<NodeId> {
    address.iter().find_map(|part| if let Protocol::P2p(peer) = part { node_of(&peer) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_and_peer_ids_round_trip() {
        let key = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
        let node = NodeId(key.verifying_key().to_bytes());
        let peer = keypair(&key).public().to_peer_id();
        assert_eq!(node_of(&peer), Some(node));
        assert_eq!(peer_of(node), Some(peer));
    }

    #[test]
    fn addresses_read_back() {
        for address in ["10.1.2.3:7443", "[2001:db8::1]:7443"].map(|text| text.parse::<SocketAddr>().unwrap()) {
            assert_eq!(socket_address(&multiaddr(address)), Some(address));
        }
        assert_eq!(socket_address(&"/ip4/10.1.2.3/udp/1".parse().unwrap()), None);
    }
}
