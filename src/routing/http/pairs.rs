//! Certificates and their keys, out of Secrets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Both in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The server's certificate, then those that have signed it.
    pub chain: String,
    /// Its key.
    pub key: String,
}

impl std::fmt::Debug for Pair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").finish_non_exhaustive()
    }
}

impl Pair {
    /// Reads a Secret of the type `kubernetes.io/tls`.
    pub fn of(secret: &Value) -> Self {
        Self { chain: data(secret, "tls.crt"), key: data(secret, "tls.key") }
    }

    /// Makes it ready for handshakes.
    ///
    /// # Errors
    /// One sentence on what is wrong with it.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls.crt holds no certificate in PEM")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|_| "tls.key holds no key in PEM")?;
        CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => "tls.key is not the key of tls.crt".into(),
            other => other.to_string(),
        })
    }
}

/// Reads a value of a Secret as text; empty if it has none.
pub fn data(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().unwrap_or_default()).unwrap_or_default();
    // Files that were put together may have a byte order mark before each part.
    String::from_utf8_lossy(&bytes).replace('\u{feff}', "")
}
