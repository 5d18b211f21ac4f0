//! Test fixtures: deterministic keys and membership records by node number. Node 1 created the cluster.

use ed25519_dalek::SigningKey;

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;

use super::{Member, Role, SignedMember, TokenId};

/// Returns the key of node `n`.
pub fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

/// Returns the id of node `n`.
pub fn id(n: u8) -> NodeId {
    NodeId(key(n).verifying_key().to_bytes())
}

/// Returns the id of the cluster created by node 1.
pub fn cluster() -> ClusterId {
    ClusterId::created_by(id(1))
}

/// Returns the record of member `n`, admitted by member `by`.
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

/// Returns the record of member `n`, signed by member `by`.
pub fn signed_member(n: u8, by: u8) -> SignedMember {
    member(n, by).sign(&key(by))
}
