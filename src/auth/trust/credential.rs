//! Clients' certificates as the cluster knows them: which were seen, and which are revoked.
//!
//! kubectl renews no certificate. So it is the cluster that keeps an administrator's alive: it holds beyond its date for
//! as long as it is used at least once in [`ADMIN_LIFETIME`].

use std::collections::BTreeMap;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::parse_x509_certificate;

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::authority::{ADMIN_LIFETIME, BACKDATED, LEAF_LIFETIME};

/// Begins the names of the quorum registers of certificates, and of users whose certificates are revoked.
pub const REGISTERS: &str = "credential/";
/// How often a use is noted: each time is a write on every member.
const NOTED: Duration = Duration::from_secs(24 * 3600);

/// What a client's certificate says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Its serial number, hexadecimal.
    pub serial: String,
    /// Whom it names.
    pub user: String,
    /// The member whose administrator's certificate it is.
    pub node: Option<NodeId>,
    /// When it was made.
    pub issued: Wall,
    /// Its date.
    pub expires: Wall,
}

impl Credential {
    /// Reads a certificate. That it is genuine is the caller's to verify.
    pub fn of_der(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let (subject, validity) = (parsed.subject(), parsed.validity());
        let node = |unit: &str| Some(NodeId(hex::decode(unit).ok()?.try_into().ok()?));
        Some(Self {
            serial: hex::encode(parsed.raw_serial()),
            user: subject.iter_common_name().find_map(|name| name.as_str().ok())?.to_owned(),
            node: subject.iter_organizational_unit().find_map(|unit| node(unit.as_str().ok()?)),
            issued: Wall::from_secs(validity.not_before.timestamp()) + BACKDATED,
            expires: Wall::from_secs(validity.not_after.timestamp()),
        })
    }

    /// The same of one in PEM.
    pub fn of_pem(certificate: &str) -> Option<Self> {
        Self::of_der(&CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?)
    }
}

/// What one of the registers says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Entry {
    /// A certificate was shown.
    Seen {
        /// Which.
        credential: Credential,
        /// When last, to a day.
        used: Wall,
        /// Whether it is revoked.
        revoked: bool,
    },
    /// All of a user's certificates are revoked that were made up to a moment.
    Barred {
        /// Whose.
        user: String,
        /// That moment.
        at: Wall,
    },
}

impl Entry {
    /// Returns the name of its register.
    pub fn register(&self) -> String {
        match self {
            Self::Seen { credential, .. } => of_serial(&credential.serial),
            Self::Barred { user, .. } => of_user(user),
        }
    }

    /// Returns from when on it makes no difference any more.
    pub fn ends(&self) -> Wall {
        match self {
            Self::Seen { credential, used, .. } if credential.node.is_some() => {
                credential.expires.max(*used + ADMIN_LIFETIME)
            }
            Self::Seen { credential, .. } => credential.expires,
            Self::Barred { at, .. } => *at + LEAF_LIFETIME + ADMIN_LIFETIME,
        }
    }
}

/// All entries, by the names of their registers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials(pub BTreeMap<String, Entry>);

impl Credentials {
    /// Tells until when a certificate holds; `None` if it is revoked.
    pub fn until(&self, credential: &Credential) -> Option<Wall> {
        if matches!(self.0.get(&of_user(&credential.user)), Some(Entry::Barred { at, .. }) if credential.issued <= *at)
        {
            return None;
        }
        match self.0.get(&of_serial(&credential.serial)) {
            Some(Entry::Seen { revoked: true, .. }) => None,
            Some(seen) => Some(seen.ends()),
            None => Some(credential.expires),
        }
    }

    /// Tells whether it is to be noted that a certificate is used now.
    pub fn is_news(&self, credential: &Credential, now: Wall) -> bool {
        !matches!(self.0.get(&of_serial(&credential.serial)), Some(Entry::Seen { used, .. }) if now < *used + NOTED)
    }
}

fn of_serial(serial: &str) -> String {
    format!("{REGISTERS}{serial}")
}

/// A name may be longer than a register's.
fn of_user(user: &str) -> String {
    format!("{REGISTERS}of-{}", hex::encode(&Sha256::digest(user)[..16]))
}
