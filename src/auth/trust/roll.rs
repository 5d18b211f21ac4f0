//! All that a node knows of who is who, for the rooms that let others in.

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::credential::Credentials;
use super::ring::Summary;
use super::{Authorities, Credential, Members, Ring, SignedMember};

/// What the voters have decided about members, keys and certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roll {
    /// Who is a member, and who was.
    pub members: Members,
    /// The same as it is signed.
    pub records: Vec<SignedMember>,
    /// The cluster's keys; nothing before it has any.
    pub summary: Summary,
    /// Those keys, on a trusted member, and the parcel that they came in. Only as every trusted member has been given them.
    pub ring: Option<(Ring, Vec<u8>)>,
    /// Clients' certificates.
    pub credentials: Credentials,
    /// Whether members are sparing with words.
    pub slow: bool,
    /// The cluster's feature level. The data directory may still have the one before, until the next register is written.
    pub level: u32,
}

impl Roll {
    /// Returns the authority's certificates, unless they are still only in each member's identity.
    pub fn authorities(&self) -> Option<&Authorities> {
        self.summary.authorities.as_ref()
    }

    /// Tells until when a genuine certificate holds; `None` if it is revoked, or its member is removed.
    pub fn until(&self, credential: &Credential) -> Option<Wall> {
        let is_gone = |node: NodeId| self.members.removal(&node).is_some();
        self.credentials.until(credential).filter(|_| !credential.node.is_some_and(is_gone))
    }

    /// Tells whether it holds now.
    pub fn holds(&self, credential: &Credential, now: Wall) -> bool {
        self.until(credential).is_some_and(|until| now <= until)
    }
}
