//! Keys of the tests' nodes, by number; node 1 has founded the cluster.

use ed25519_dalek::SigningKey;

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;

use super::{Member, Role, SignedMember, TokenId};

/// The key of a node.
pub fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

/// A node's id.
pub fn id(n: u8) -> NodeId {
    NodeId(key(n).verifying_key().to_bytes())
}

/// The cluster.
pub fn cluster() -> ClusterId {
    ClusterId::founded_by(id(1))
}

/// Member `n` of the cluster that member 1 has founded.
pub fn member(n: u8, by: u8) -> Member {
    Member {
        cluster: cluster(),
        id: id(n),
        name: format!("n{n}"),
        tag: n.into(),
        pod_range: format!("10.240.{n}.0/24").parse().expect("a valid CIDR"),
        joined: Wall::from_secs(n.into()),
        token: (n > 1).then_some(TokenId([n; 16])),
        by: id(by),
        role: Role::Voter,
    }
}

/// Its record.
pub fn signed_member(n: u8, by: u8) -> SignedMember {
    member(n, by).sign(&key(by))
}
