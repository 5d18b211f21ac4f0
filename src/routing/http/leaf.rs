//! The public facts of a server certificate: its names, issuer and validity period.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::extensions::GeneralName;

use skein_base::time::Wall;

/// The first certificate of a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// The DNS names among its subject alternative names, in lower case. Clients ignore the common name.
    pub names: Vec<String>,
    /// The issuer's common name; empty if it has none.
    pub issuer: String,
    /// The start of its validity.
    pub not_before: Wall,
    /// The end of its validity.
    pub not_after: Wall,
}

impl Leaf {
    /// Parses the first certificate of a PEM chain.
    pub fn of(chain: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(&der).ok()?;
        let alternatives = leaf.subject_alternative_name().ok().flatten();
        let names = alternatives.iter().flat_map(|it| &it.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let issuer = leaf.issuer().iter_common_name().find_map(|name| name.as_str().ok()).unwrap_or_default();
        Some(Self {
            names: names.collect(),
            issuer: issuer.to_owned(),
            not_before: Wall::from_secs(leaf.validity().not_before.timestamp()),
            not_after: Wall::from_secs(leaf.validity().not_after.timestamp()),
        })
    }

    /// Returns whether a client accepts the certificate for `host`. A wildcard stands for one label (RFC 9525).
    pub fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| name == host || parent.is_some() && name.strip_prefix("*.") == parent)
    }
}
