//! OpenID Connect Discovery: downloads an issuer's configuration and keys over HTTPS.

use std::path::PathBuf;
use std::time::Duration;

use axum::http::header::ACCEPT;
use axum::http::{Request, Uri};
use bytes::Bytes;
use serde_json::Value;

use skein_auth::trust::oidc::KeySet;
use skein_http::{Client, tls};
use skein_io::task;

use crate::extensions::outbound::{status_and_body, successful};
use crate::serving::body::MAX_BODY;

/// Downloads the keys of `issuer`.
///
/// # Errors
/// A message that names the URL or file at fault.
pub async fn keys(issuer: &str, ca_file: Option<PathBuf>) -> Result<KeySet, String> {
    let http = task::blocking(move || client(ca_file)).await.map_err(|e| e.to_string())??;
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let configuration = get(&http, &url).await.map_err(|why| format!("{url}: {why}"))?;
    if configuration["issuer"] != issuer {
        return Err(format!("{url} names the issuer {}, not {issuer:?}", configuration["issuer"]));
    }
    let url = configuration["jwks_uri"].as_str().ok_or_else(|| format!("{url} has no jwks_uri"))?;
    get(&http, url).await.and_then(|keys| KeySet::of(&keys)).map_err(|why| format!("{url}: {why}"))
}

/// Reads the CAs. This happens for every download, so that a renewed file needs no restart.
fn client(ca_file: Option<PathBuf>) -> Result<Client, String> {
    let trusted = match ca_file {
        Some(path) => {
            let pem = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let found = Some(tls::certificates(&pem)).filter(|found| !found.is_empty());
            found.ok_or_else(|| format!("{}: holds no PEM certificate", path.display()))?
        }
        None => tls::host_certificates(),
    };
    Ok(Client::new(MAX_BODY).with_tls(tls::trusting(trusted)))
}

async fn get(http: &Client, url: &str) -> Result<Value, String> {
    let uri = url.parse::<Uri>().map_err(|e| e.to_string())?;
    if uri.scheme_str() != Some("https") {
        return Err("not an https URL".into());
    }
    let request = Request::get(uri).header(ACCEPT, "application/json, application/jwk-set+json").body(Bytes::new());
    // The caller limits the time of both downloads together.
    let response = http.send(request.map_err(|e| e.to_string())?, Duration::MAX).await.map_err(|e| e.to_string())?;
    serde_json::from_slice(&successful(status_and_body(response))?).map_err(|e| e.to_string())
}
