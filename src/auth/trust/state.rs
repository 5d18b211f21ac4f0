//! The trust state: a node's view of members, keys and certificates, for the modules that authenticate peers and
//! clients.

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::credential::Credentials;
use super::ring::KeyRingSummary;
use super::{CaBundle, Credential, KeyRing, Members, SignedMember};

/// The committed decisions about members, keys and certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustState {
    /// The current and removed members.
    pub members: Members,
    /// The signed records that `members` was built from.
    pub records: Vec<SignedMember>,
    /// The public part of the key ring; empty until the cluster has keys.
    pub summary: KeyRingSummary,
    /// On a trusted member, the key ring and the envelope it came in. Only a ring that every trusted member has
    /// received appears here.
    pub ring: Option<(KeyRing, Vec<u8>)>,
    /// The known client certificates.
    pub credentials: Credentials,
    /// Whether the slow probe rate (`agent pace slow`) is on.
    pub slow: bool,
    /// The cluster's feature level. The data directory may still hold the previous one until the next register is
    /// written.
    pub level: u32,
    /// Identifies the last `agent recover`, if there was one.
    pub recovery: Option<skein_base::ids::Uid>,
}

impl TrustState {
    /// Returns the CA certificates, or `None` while they exist only in each member's identity file.
    pub fn ca_bundle(&self) -> Option<&CaBundle> {
        self.summary.ca_bundle.as_ref()
    }

    /// Returns the time until which a genuine certificate is valid, or `None` if it is revoked or its member was
    /// removed.
    pub fn valid_until(&self, credential: &Credential) -> Option<Wall> {
        let is_gone = |node: NodeId| self.members.removal(&node).is_some();
        self.credentials.valid_until(credential).filter(|_| !credential.node.is_some_and(is_gone))
    }

    /// Returns whether a genuine certificate is valid at `now`.
    pub fn is_valid(&self, credential: &Credential, now: Wall) -> bool {
        self.valid_until(credential).is_some_and(|until| now <= until)
    }
}
