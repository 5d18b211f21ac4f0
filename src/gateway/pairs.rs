//! TLS certificates and keys loaded from Secrets.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

use super::leaf::{certificates, end_entity, is_issuer, parse, tidy_pem};

/// A certificate chain and its private key, both in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsPair {
    /// The server certificate followed by its issuers.
    pub chain: String,
    /// The private key.
    pub key: String,
}

impl std::fmt::Debug for TlsPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsPair").finish_non_exhaustive()
    }
}

impl TlsPair {
    /// Reads a Secret of type `kubernetes.io/tls`.
    pub fn of(secret: &Value) -> Self {
        Self { chain: data(secret, "tls.crt"), key: data(secret, "tls.key") }
    }

    /// Parses the pair for use in TLS handshakes. The certificates may be in any order, and repeated.
    ///
    /// # Errors
    /// Returns a message if either part is invalid or the key does not match the certificate.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let chain = certificates(&self.chain)?;
        let key = signing_key(self.private_key()?.secret_der(), &chain).ok_or_else(|| unsupported_key(&chain))?;
        let public_key = key.public_key().map(|info| info.to_vec()).unwrap_or_default();
        if let Some(chain) = ordered(&chain, &public_key) {
            return Ok(CertifiedKey::new(chain, key));
        }
        let as_given = CertifiedKey::new(chain, key);
        match as_given.keys_match() {
            Ok(()) => Ok(as_given),
            Err(_) if parse(&as_given.cert[0]).is_none() => Err("tls.crt is not a valid X.509 certificate".into()),
            Err(_) => Err("tls.key does not match tls.crt".into()),
        }
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, &'static str> {
        if self.key.contains("BEGIN ENCRYPTED PRIVATE KEY") || self.key.contains("Proc-Type: 4,ENCRYPTED") {
            return Err("tls.key is encrypted; remove its passphrase with `openssl pkey`");
        }
        let read = |text| PrivateKeyDer::from_pem_slice(tidy_pem(text).as_bytes());
        read(&self.key).or_else(|_| read(&self.chain)).or(Err("tls.key contains no PEM key"))
    }
}

/// Parses a key by its structure, since programs often write the PEM label of another format.
fn signing_key(der: &[u8], chain: &[CertificateDer]) -> Option<Arc<dyn SigningKey>> {
    let load = |der: &[u8]| any_supported_type(&der.try_into().ok()?).ok();
    let completed = |certificate: &CertificateDer| {
        load(&with_public_point(der, &parse(certificate)?.public_key().subject_public_key.data)?)
    };
    load(der).or_else(|| chain.iter().find_map(completed))
}

/// Rewrites an elliptic curve key as SEC1 (RFC 5915) with its public point. Java leaves that out, but ring requires it,
/// and checks that the two belong together.
fn with_public_point(der: &[u8], point: &[u8]) -> Option<Vec<u8>> {
    /// Version 1, and the tag of the private number.
    const START: [u8; 4] = [0x02, 1, 1, 0x04];
    let size = [32_u8, 48].into_iter().find(|size| point.len() == 2 * usize::from(*size) + 1)?;
    let at = der.windows(START.len()).position(|found| found == START)? + START.len();
    let (length, rest) = der[at..].split_first()?;
    let number = rest.get(..usize::from(*length))?;
    let padding = vec![0; size.checked_sub(*length)?.into()];
    let head: &[u8] = if size == 32 { &[0x30, 107] } else { &[0x30, 0x81, 155] };
    Some([head, &START, &[size], &padding, number, &[0xa1, 2 * size + 4, 0x03, 2 * size + 2, 0], point].concat())
}

/// Returns the certificate for `public_key`, then its issuers in order, then the others.
fn ordered(chain: &[CertificateDer<'static>], public_key: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let mut rest: Vec<_> = chain.iter().map(|der| (der, parse(der))).collect();
    let has_key = |found: &X509Certificate| {
        let bits = &found.public_key().subject_public_key.data;
        !bits.is_empty() && public_key.ends_with(bits)
    };
    let mut next = Some(rest.iter().position(|(_, found)| found.as_ref().is_some_and(has_key))?);
    let mut ordered = Vec::new();
    while let Some((der, Some(last))) = next.map(|at| rest.remove(at)) {
        ordered.push(der.clone());
        next = rest.iter().position(|(_, found)| found.as_ref().is_some_and(|found| is_issuer(found, &last)));
    }
    ordered.extend(rest.into_iter().map(|(der, _)| der.clone()));
    Some(ordered)
}

fn unsupported_key(chain: &[CertificateDer]) -> String {
    let parsed: Vec<_> = chain.iter().filter_map(|der| parse(der)).collect();
    let found = match end_entity(&parsed).and_then(|leaf| leaf.public_key().parsed().ok()) {
        Some(PublicKey::RSA(key)) => format!(" (the certificate has RSA of {} bits)", key.key_size()),
        Some(PublicKey::EC(point)) if point.data().len() == 133 => " (the certificate has ECDSA P-521)".into(),
        _ => String::new(),
    };
    format!(
        "tls.key is damaged or of an unsupported type{found}; use RSA of 2048, 3072 or 4096 bits, ECDSA P-256 or \
         P-384, or Ed25519"
    )
}

/// Decodes the Secret's value `name` as text. Returns an empty string if it is missing.
pub fn data(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().unwrap_or_default()).unwrap_or_default();
    // Concatenated files may have a byte order mark before each part.
    String::from_utf8_lossy(&bytes).replace('\u{feff}', "")
}
