//! HTTPS client for single requests to webhooks and extension servers.

use std::sync::{Arc, LazyLock};

use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use skein_io::Stream;

use crate::extensions::bundle_verifier::BundleVerifier;
use crate::serving::body::MAX_BODY;

/// The host's root certificates, loaded on first use.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// Performs a TLS handshake, verifying `host` against the PEM certificates in `ca_bundle`, or against the host's roots
/// if it is empty.
pub async fn verified(stream: Stream, host: &str, ca_bundle: &[u8]) -> Result<Stream, String> {
    handshake(stream, host, client_config(ca_bundle)?).await
}

/// Performs a TLS handshake with `host`.
pub async fn handshake(stream: Stream, host: &str, config: ClientConfig) -> Result<Stream, String> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|e| e.to_string())?;
    let tls = TlsConnector::from(Arc::new(config));
    Ok(Box::new(tls.connect(name, stream).await.map_err(|e| format!("tls: failed to verify certificate: {e}"))?))
}

/// Sends a request and returns the response's status and body.
pub async fn send(stream: Stream, request: Request<Full<Bytes>>) -> Result<(StatusCode, Vec<u8>), String> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let response = sender.send_request(request).await.map_err(|e| e.to_string())?;
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_BODY).collect().await.map_err(|e| e.to_string())?;
    Ok((status, body.to_bytes().to_vec()))
}

/// Returns the body of a successful response. Any other becomes an error with the start of its body.
pub fn successful((status, body): (StatusCode, Vec<u8>)) -> Result<Vec<u8>, String> {
    if status.is_success() {
        return Ok(body);
    }
    let excerpt: String = String::from_utf8_lossy(&body).trim().chars().take(256).collect();
    Err(format!("the server responded with {status}: {excerpt}"))
}

/// Builds a TLS client config that trusts `ca_bundle`, or the host's roots if it is empty.
pub fn client_config(ca_bundle: &[u8]) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    let builder = if ca_bundle.is_empty() {
        builder.with_root_certificates(Arc::clone(&SYSTEM_ROOTS))
    } else {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(bundle_verifier(ca_bundle)?))
    };
    Ok(builder.with_no_client_auth())
}

pub(crate) fn bundle_verifier(ca_bundle: &[u8]) -> Result<BundleVerifier, String> {
    let bundle: Vec<_> = CertificateDer::pem_slice_iter(ca_bundle).map_while(Result::ok).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(bundle.iter().cloned());
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider())).build();
    let chains = chains.map_err(|_| "unable to load root certificates: unable to parse bytes as PEM block")?;
    Ok(BundleVerifier { bundle, chains })
}
