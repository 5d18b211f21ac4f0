//! HTTPS client for single requests to webhooks and extension servers.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::http::header::{ACCEPT, CONTENT_TYPE, HOST};
use axum::http::{Request, Response, StatusCode};
use bytes::Bytes;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use skein_http::{Client, Error, tls};
use skein_io::Stream;

use crate::serving::body::MAX_BODY;

/// The settings that trust the host's root certificates, loaded on first use.
static HOST_TRUST: LazyLock<ClientConfig> = LazyLock::new(|| tls::trusting(tls::host_certificates()));

/// Posts JSON to a webhook and returns the body of a successful response. The caller limits the time.
///
/// `service` is the connection to a webhook in the cluster. `host` is verified as by [`client_config`].
pub async fn post(
    service: Option<Stream>,
    (host, port): (&str, u16),
    path: &str,
    ca_bundle: &[u8],
    body: String,
) -> Result<Vec<u8>, String> {
    let (config, authority) = (client_config(ca_bundle)?, format!("{host}:{port}"));
    let request = Request::post(if service.is_some() { path.to_owned() } else { format!("https://{authority}{path}") })
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json")
        .header(HOST, &authority)
        .body(body.into())
        .map_err(|e| e.to_string())?;
    if let Some(stream) = service {
        return successful(send(handshake(stream, host, config).await?, request).await?);
    }
    match Client::new(MAX_BODY).with_tls(config).send(request, Duration::MAX).await {
        Ok(response) => successful(status_and_body(response)),
        Err(Error::Connect(error)) => Err(format!("dial tcp {authority}: connect: {error}")),
        Err(error) => Err(describe(&error)),
    }
}

/// Words an error as upstream does.
pub fn describe(error: &Error) -> String {
    match error {
        Error::Tls(error) => format!("tls: failed to verify certificate: {error}"),
        error => error.to_string(),
    }
}

/// Performs a TLS handshake with `host`.
pub async fn handshake(stream: Stream, host: &str, config: ClientConfig) -> Result<Stream, String> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|e| e.to_string())?;
    let tls = TlsConnector::from(Arc::new(config));
    Ok(Box::new(tls.connect(name, stream).await.map_err(|e| describe(&Error::Tls(e)))?))
}

/// Sends a request and returns the response's status and body.
pub async fn send(stream: Stream, request: Request<Bytes>) -> Result<(StatusCode, Vec<u8>), String> {
    skein_http::exchange(Box::new(stream), request, MAX_BODY).await.map(status_and_body).map_err(|e| e.to_string())
}

/// Drops a response's headers.
pub fn status_and_body(response: Response<Bytes>) -> (StatusCode, Vec<u8>) {
    (response.status(), response.into_body().into())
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
    if ca_bundle.is_empty() {
        return Ok(HOST_TRUST.clone());
    }
    let trusted = tls::certificates(ca_bundle);
    if trusted.is_empty() {
        return Err("unable to load root certificates: unable to parse bytes as PEM block".into());
    }
    Ok(tls::trusting(trusted))
}
