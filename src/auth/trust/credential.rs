//! The cluster's record of client certificates: which have been used, and which are revoked.
//!
//! kubectl does not renew certificates, so the cluster gives admin certificates a sliding expiry. One stays valid past
//! its expiry date as long as it is used at least once every [`ADMIN_LIFETIME`].

use std::collections::BTreeMap;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::parse_x509_certificate;

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::ca::{ADMIN_LIFETIME, LEAF_LIFETIME, VALIDITY_BACKDATE};

/// Name prefix of the quorum registers for certificates and for users whose certificates are revoked.
pub const REGISTERS: &str = "credential/";
/// Minimum interval between recorded uses of a certificate. Each one is a write on every member.
const USE_RECORD_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The fields of a client certificate that the cluster tracks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The user name.
    pub user: String,
    /// For an admin certificate, the member it belongs to.
    pub node: Option<NodeId>,
    /// The time of issue.
    pub issued: Wall,
    /// The expiry date in the certificate.
    pub expires: Wall,
}

impl Credential {
    /// Parses a DER certificate. The caller must verify that it is genuine.
    pub fn of_der(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let (subject, validity) = (parsed.subject(), parsed.validity());
        let node = |unit: &str| Some(NodeId(hex::decode(unit).ok()?.try_into().ok()?));
        Some(Self {
            serial: hex::encode(parsed.raw_serial()),
            user: subject.iter_common_name().find_map(|name| name.as_str().ok())?.to_owned(),
            node: subject.iter_organizational_unit().find_map(|unit| node(unit.as_str().ok()?)),
            issued: Wall::from_secs(validity.not_before.timestamp()) + VALIDITY_BACKDATE,
            expires: Wall::from_secs(validity.not_after.timestamp()),
        })
    }

    /// Parses a PEM certificate. The caller must verify that it is genuine.
    pub fn of_pem(certificate: &str) -> Option<Self> {
        Self::of_der(&CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?)
    }
}

/// The value of a credential register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CredentialEntry {
    /// A certificate that a client has presented.
    Seen {
        /// The certificate.
        credential: Credential,
        /// The time of its last use, accurate to a day.
        used: Wall,
        /// Whether it is revoked.
        revoked: bool,
    },
    /// The revocation of all of a user's certificates issued up to a point in time.
    #[serde(rename = "barred")]
    UserRevoked {
        /// The user name.
        user: String,
        /// Certificates issued at or before this time are revoked.
        at: Wall,
    },
}

impl CredentialEntry {
    /// Returns the name of this entry's register.
    pub fn register(&self) -> String {
        match self {
            Self::Seen { credential, .. } => of_serial(&credential.serial),
            Self::UserRevoked { user, .. } => of_user(user),
        }
    }

    /// Returns the time after which this entry has no effect.
    pub fn expires_at(&self) -> Wall {
        match self {
            Self::Seen { credential, used, .. } if credential.node.is_some() => {
                credential.expires.max(*used + ADMIN_LIFETIME)
            }
            Self::Seen { credential, .. } => credential.expires,
            Self::UserRevoked { at, .. } => *at + LEAF_LIFETIME + ADMIN_LIFETIME,
        }
    }
}

/// All credential entries, by register name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials(pub BTreeMap<String, CredentialEntry>);

impl Credentials {
    /// Returns the time until which a certificate is valid, or `None` if it is revoked.
    pub fn valid_until(&self, credential: &Credential) -> Option<Wall> {
        if matches!(self.0.get(&of_user(&credential.user)), Some(CredentialEntry::UserRevoked { at, .. }) if credential.issued <= *at)
        {
            return None;
        }
        match self.0.get(&of_serial(&credential.serial)) {
            Some(CredentialEntry::Seen { revoked: true, .. }) => None,
            Some(seen) => Some(seen.expires_at()),
            None => Some(credential.expires),
        }
    }

    /// Returns whether a use of the certificate at `now` should be recorded.
    pub fn should_record_use(&self, credential: &Credential, now: Wall) -> bool {
        !matches!(self.0.get(&of_serial(&credential.serial)), Some(CredentialEntry::Seen { used, .. }) if now < *used + USE_RECORD_INTERVAL)
    }
}

fn of_serial(serial: &str) -> String {
    format!("{REGISTERS}{serial}")
}

/// Returns a user's register name. It is hashed, because a user name may be too long for a register name.
fn of_user(user: &str) -> String {
    format!("{REGISTERS}of-{}", hex::encode(&Sha256::digest(user)[..16]))
}
