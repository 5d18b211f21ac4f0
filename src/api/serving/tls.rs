//! The server's TLS certificate and key.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// An error that prevents the API server from starting.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// A certificate or key is invalid.
    #[error("failed to load the API server's certificates: {0}")]
    Tls(String),
}

/// The server's TLS configuration, all in PEM.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The server's certificate, followed by the chain to its CA.
    pub chain: String,
    /// The server's private key.
    pub key: String,
    /// The CA that signs client certificates.
    pub client_ca: String,
}

/// A certificate that can be replaced while it is in use. Cheap to clone. Without one, handshakes fail.
#[derive(Clone, Debug, Default)]
pub struct Certificate(Arc<ArcSwapOption<CertifiedKey>>);

impl Certificate {
    /// Sets the PEM certificate chain and key for subsequent handshakes.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if they are invalid or do not match.
    pub fn set(&self, chain: &str, key: &str) -> Result<(), ApiError> {
        let chain = certificates(chain)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(tls_error)?;
        let provider = rustls::crypto::ring::default_provider();
        let certified = CertifiedKey::from_der(chain, key, &provider).map_err(tls_error)?;
        self.0.store(Some(Arc::new(certified)));
        Ok(())
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.load_full()
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _root_hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.load_full()
    }

    fn has_certs(&self) -> bool {
        self.0.load().is_some()
    }
}

/// Parses PEM certificates.
///
/// # Errors
/// [`ApiError::Tls`] if there is none or one is malformed.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, ApiError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.map_err(tls_error)?;
    if all.is_empty() { Err(ApiError::Tls("no certificate in the PEM text".into())) } else { Ok(all) }
}

/// Wraps an error in [`ApiError::Tls`].
pub fn tls_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::Tls(error.to_string())
}
