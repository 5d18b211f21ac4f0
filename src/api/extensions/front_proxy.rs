//! The front proxy's side of a connection to an extension server: its client certificate and the `X-Remote-*` headers.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::{ACCEPT, AUTHORIZATION, HOST};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;

use skein_auth::trust::User;
use skein_io::Stream;
use skein_io::tls::insecure_client_config;
use skein_object::adapter::Registration;

use crate::serving::state::Api;
use crate::{extensions::outbound, extensions::outbound_service};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes that are escaped in the key of a user's extra attribute.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Opens a TLS connection to `server`, presenting the front proxy's certificate.
pub async fn connect(api: &Api, server: &Registration) -> Result<Stream, String> {
    let mut config = match &server.ca_bundle {
        Some(ca_bundle) => outbound::client_config(ca_bundle)?,
        None => ClientConfig::clone(&insecure_client_config()),
    };
    config.client_auth_cert_resolver = Arc::new(api.aggregated.front_proxy.clone());
    // A resumed session would keep the certificate of its first handshake.
    config.resumption = rustls::client::Resumption::disabled();
    let open = async { outbound::handshake(dial(api, server).await?, &server.host(), config).await };
    timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(|_| Err("net/http: TLS handshake timeout".into()))
}

async fn dial(api: &Api, Registration { service, port, .. }: &Registration) -> Result<Stream, String> {
    let spec = api.handle.snapshot().get(service).map(|entry| entry.value()["spec"].take()).unwrap_or_default();
    let Some(host) = spec["externalName"].as_str().filter(|_| spec["type"] == "ExternalName") else {
        return outbound_service::connect(api, &service.namespace, &service.name, *port).await;
    };
    Ok(Box::new(TcpStream::connect((host, *port)).await.map_err(|e| format!("dial tcp {host}:{port}: {e}"))?))
}

/// Sends a GET request as `user`, with a bearer `token` if given. Returns the response's status and body.
pub async fn get(
    stream: Stream,
    server: &Registration,
    path: &str,
    user: &User,
    token: Option<String>,
) -> Result<(StatusCode, Vec<u8>), String> {
    let request = Request::get(path).header(ACCEPT, "application/json").body(Default::default());
    let mut request = request.map_err(|e| e.to_string())?;
    identify(request.headers_mut(), server, user, token)?;
    outbound::send(stream, request).await
}

/// Sets the headers that name `server` and `user`. Any that the client supplied itself are removed.
///
/// # Errors
/// Fails if a header cannot carry one of the user's attributes exactly.
pub fn identify(
    headers: &mut HeaderMap,
    server: &Registration,
    user: &User,
    token: Option<String>,
) -> Result<(), String> {
    // Some servers do not distinguish `_` from `-`.
    let is_claim = |name: &&HeaderName| name.as_str().replace('_', "-").starts_with("x-remote-");
    for name in headers.keys().filter(is_claim).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
    headers.insert(HOST, value(&server.host())?);
    headers.insert("x-remote-user", value(&user.name)?);
    if !user.uid.is_empty() {
        headers.insert("x-remote-uid", value(&user.uid)?);
    }
    let groups = user.groups.iter().map(|group| ("x-remote-group".to_owned(), group));
    let extra = user.extra.iter().flat_map(|(key, values)| {
        values.iter().map(move |text| (format!("x-remote-extra-{}", utf8_percent_encode(key, ESCAPED)), text))
    });
    for (name, text) in groups.chain(extra) {
        let name = HeaderName::try_from(name).map_err(|e| e.to_string())?;
        headers.try_append(name, value(text)?).map_err(|e| e.to_string())?;
    }
    if let Some(token) = token {
        headers.try_insert(AUTHORIZATION, value(&format!("Bearer {token}"))?).map_err(|e| e.to_string())?;
    }
    Ok(())
}

fn value(text: &str) -> Result<HeaderValue, String> {
    // The server would trim the spaces of " system:masters".
    let value = HeaderValue::from_bytes(text.as_bytes()).ok().filter(|_| text.trim() == text);
    value.ok_or_else(|| format!("failed to send {text:?} in a header"))
}
