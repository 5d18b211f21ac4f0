//! A minimal client for the API.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use skein_insight::text::printable;

use super::client_config::ClientConfig;

/// Timeout for API requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An API client that authenticates as the kubeconfig's user.
pub struct Client {
    /// The API server's URL.
    pub server: String,
    /// The namespace of the kubeconfig's context.
    pub namespace: Option<String>,
    /// The API server's host name or address.
    pub host: String,
    url: Url,
    server_name: ServerName<'static>,
    headers: Vec<(&'static str, String)>,
    connector: TlsConnector,
}

impl Client {
    /// Creates a client for the current context of a kubeconfig's text.
    ///
    /// # Errors
    /// Fails if the kubeconfig is malformed.
    pub fn of(kubeconfig: &str) -> anyhow::Result<Self> {
        Self::new(ClientConfig::of(kubeconfig)?)
    }

    /// Creates a client.
    ///
    /// # Errors
    /// Fails if the server's URL or a certificate is malformed.
    pub fn new(config: ClientConfig) -> anyhow::Result<Self> {
        let connector =
            TlsConnector::from(Arc::new(tls(&config).context("the kubeconfig's certificates are invalid")?));
        let ClientConfig { server, server_name, headers, namespace, .. } = config;
        let url = Url::parse(&server).ok().filter(|url| url.scheme() == "https");
        let url = url.ok_or_else(|| anyhow!("the kubeconfig's server {server:?} is not an https:// URL"))?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let server_name = ServerName::try_from(server_name.unwrap_or_else(|| host.clone()))?;
        Ok(Self { server, namespace, host, url, server_name, headers, connector })
    }

    /// Sends a JSON document, unless it is null, to one of Skein's own paths and returns the response.
    ///
    /// # Errors
    /// Fails if the agent is unreachable, or with the server's message if it refuses.
    pub async fn send(&self, method: Method, path: &str, document: &Value) -> anyhow::Result<Value> {
        let body = if document.is_null() { Vec::new() } else { serde_json::to_vec(document)? };
        let (status, body) = self.request(method, path, body.into()).await?;
        let response = serde_json::from_slice::<Value>(&body);
        if status.is_success() {
            return Ok(response?);
        }
        let response = response.unwrap_or_default();
        let message = printable(&text(&response["message"]));
        match status {
            StatusCode::UNAUTHORIZED => bail!("{} does not accept the kubeconfig's credentials", self.server),
            StatusCode::NOT_FOUND if message.is_empty() || message.starts_with("the server could not find") => {
                bail!("{} does not support this command: it needs a newer Skein", self.server)
            }
            _ if message.is_empty() => bail!("{} returned {status}", self.server),
            _ => bail!("{message}"),
        }
    }

    /// Gets a JSON document.
    ///
    /// # Errors
    /// Fails if the agent is unreachable or returns an error status.
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        match self.request(Method::GET, path, Bytes::new()).await? {
            (status, body) if status.is_success() => Ok(serde_json::from_slice(&body)?),
            (status, body) => bail!("{} returned {status} for {path}{}", self.server, reason(&body)),
        }
    }

    /// Replaces a document. Returns `false` on a resourceVersion conflict.
    ///
    /// # Errors
    /// See [`Client::get`].
    pub async fn put(&self, path: &str, document: &Value) -> anyhow::Result<bool> {
        match self.request(Method::PUT, path, serde_json::to_vec(document)?.into()).await? {
            (StatusCode::CONFLICT, _) => Ok(false),
            (status, _) if status.is_success() => Ok(true),
            (status, body) => bail!("{} returned {status} for {path}{}", self.server, reason(&body)),
        }
    }

    /// Sends an empty POST request and returns the response's message.
    ///
    /// # Errors
    /// Fails if the agent is unreachable or refuses the request.
    pub async fn post(&self, path: &str) -> anyhow::Result<String> {
        let (status, body) = self.request(Method::POST, path, Bytes::new()).await?;
        let status_body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = text(&status_body["message"]);
        if status.is_success() { Ok(message) } else { bail!("{message}") }
    }

    async fn request(&self, method: Method, path: &str, body: Bytes) -> anyhow::Result<(StatusCode, Bytes)> {
        let unreachable = || format!("failed to reach the agent at {}", self.server);
        let address = (self.host.as_str(), self.url.port_or_known_default().unwrap_or_default());
        let stream = TcpStream::connect(address).await.with_context(unreachable)?;
        stream.set_nodelay(true)?;
        let stream = self.connector.connect(self.server_name.clone(), stream).await.with_context(unreachable)?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let uri = format!("{}{path}", self.url.path().trim_end_matches('/'));
        let host = &self.url[Position::BeforeHost..Position::AfterPort];
        let request = hyper::Request::builder().method(method).uri(uri).header("Host", host);
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let request = request.header("Content-Type", "application/json").body(Full::new(body))?;
        let response = sender.send_request(request).await.with_context(unreachable)?;
        let status = response.status();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }
}

fn tls(config: &ClientConfig) -> anyhow::Result<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match &config.ca {
        Some(pem) => CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let Some((chain, key)) = &config.certificate else { return Ok(builder.with_no_client_auth()) };
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>()?;
    Ok(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key)?)?)
}

/// Returns the message of a Status response, as an error suffix.
fn reason(body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    status["message"].as_str().map(|message| format!(": {message}")).unwrap_or_default()
}

/// Blocks on a request, with a timeout.
///
/// # Errors
/// Returns the request's error, or a timeout error.
pub fn wait<T>(request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let request = async { tokio::time::timeout(REQUEST_TIMEOUT, request).await };
    runtime.block_on(request).map_err(|_| anyhow!("the agent did not answer within {REQUEST_TIMEOUT:?}"))?
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
