//! TLS certificates and keys loaded from Secrets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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

    /// Parses the pair for use in TLS handshakes.
    ///
    /// # Errors
    /// Returns a message if either part is invalid or the key does not match the certificate.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls.crt contains no PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|_| "tls.key contains no PEM key")?;
        CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => "tls.key does not match tls.crt".into(),
            other => other.to_string(),
        })
    }
}

/// Decodes the Secret's value `name` as text. Returns an empty string if it is missing.
pub fn data(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().unwrap_or_default()).unwrap_or_default();
    // Concatenated files may have a byte order mark before each part.
    String::from_utf8_lossy(&bytes).replace('\u{feff}', "")
}
