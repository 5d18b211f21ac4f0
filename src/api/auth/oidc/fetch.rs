//! OpenID Connect Discovery: downloads an issuer's configuration and keys over HTTPS.

use std::path::PathBuf;
use std::sync::Arc;

use axum::http::header::{ACCEPT, HOST, USER_AGENT};
use axum::http::{Request, Uri};
use http_body_util::Full;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use skein_auth::trust::oidc::KeySet;

use crate::extensions::outbound::{send, successful};

/// Downloads the keys of `issuer`.
///
/// # Errors
/// A message that names the URL or file at fault.
pub async fn keys(issuer: &str, ca_file: Option<PathBuf>) -> Result<KeySet, String> {
    let tls = tokio::task::spawn_blocking(move || connector(ca_file)).await.map_err(|e| e.to_string())??;
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let configuration = get(&tls, &url).await.map_err(|why| format!("{url}: {why}"))?;
    if configuration["issuer"] != issuer {
        return Err(format!("{url} names the issuer {}, not {issuer:?}", configuration["issuer"]));
    }
    let url = configuration["jwks_uri"].as_str().ok_or_else(|| format!("{url} has no jwks_uri"))?;
    get(&tls, url).await.and_then(|keys| KeySet::of(&keys)).map_err(|why| format!("{url}: {why}"))
}

/// Reads the CAs. This happens for every download, so that a renewed file needs no restart.
fn connector(ca_file: Option<PathBuf>) -> Result<TlsConnector, String> {
    let certificates = match ca_file {
        Some(path) => CertificateDer::pem_file_iter(&path)
            .and_then(Iterator::collect)
            .map_err(|error| format!("{}: {error}", path.display()))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    Ok(TlsConnector::from(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
}

async fn get(tls: &TlsConnector, url: &str) -> Result<Value, String> {
    let uri = url.parse::<Uri>().map_err(|e| e.to_string())?;
    let authority = uri.authority().filter(|_| uri.scheme_str() == Some("https")).ok_or("not an https URL")?;
    let host = authority.host().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(443))).await.map_err(|e| e.to_string())?;
    let stream = tls.connect(name, stream).await.map_err(|e| e.to_string())?;
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, authority.as_str())
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .header(USER_AGENT, "skein")
        .body(Full::default())
        .map_err(|e| e.to_string())?;
    serde_json::from_slice(&successful(send(Box::new(stream), request).await?)?).map_err(|e| e.to_string())
}
