//! The public facts of a server certificate: its names, issuer and validity period.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use skein_base::time::Wall;

/// Maximum number of certificates in a chain.
const MAX_CHAIN_LENGTH: usize = 100;

/// The server's own certificate in a chain.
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
    /// Parses the server's certificate in a PEM chain, which may be in any order.
    pub fn of(chain: &str) -> Option<Self> {
        let chain = certificates(chain).ok()?;
        let parsed: Vec<_> = chain.iter().filter_map(|der| parse(der)).collect();
        let leaf = end_entity(&parsed)?;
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

/// Decodes the distinct certificates of a PEM file, of which there is at least one.
pub(super) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut chain = Vec::new();
    for der in CertificateDer::pem_slice_iter(tidy_pem(pem).as_bytes()) {
        let der = der.or(Err("tls.crt contains no PEM certificate, or a damaged one"))?;
        if !chain.contains(&der) {
            chain.push(der);
        }
        if chain.len() > MAX_CHAIN_LENGTH {
            return Err(format!("tls.crt contains more than {MAX_CHAIN_LENGTH} certificates"));
        }
    }
    if chain.is_empty() { Err("tls.crt contains no PEM certificate".into()) } else { Ok(chain) }
}

/// Puts each PEM marker at the start of a line. Files get indented, or joined without a line break between them.
pub(super) fn tidy_pem(pem: &str) -> String {
    pem.replace("-----BEGIN ", "\n-----BEGIN ").replace("-----END ", "\n-----END ")
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

pub(super) fn is_issuer(issuer: &X509Certificate, of: &X509Certificate) -> bool {
    issuer.subject().as_raw() == of.issuer().as_raw()
}

/// Returns the first certificate that has issued no other one.
pub(super) fn end_entity<'a, 'b>(chain: &'a [X509Certificate<'b>]) -> Option<&'a X509Certificate<'b>> {
    let has_issued =
        |one: &X509Certificate<'b>| chain.iter().any(|other| !std::ptr::eq(one, other) && is_issuer(one, other));
    chain.iter().find(|one| !has_issued(one)).or(chain.first())
}
