//! A minimal client for the local agent's API, authenticated with the admin kubeconfig in the data directory.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Timeout for API requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An API client that authenticates as the kubeconfig's user.
pub struct Client {
    /// The API server's URL.
    pub server: String,
    host: String,
    port: u16,
    connector: TlsConnector,
}

impl Client {
    /// Creates a client for the kubeconfig's first cluster and user.
    ///
    /// # Errors
    /// Fails if the kubeconfig is malformed.
    pub fn of(kubeconfig: &str) -> anyhow::Result<Self> {
        let config: Value = serde_yaml_ng::from_str(kubeconfig).context("failed to parse the kubeconfig")?;
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let server = text(&cluster["server"]);
        let (host, port) = server
            .strip_prefix("https://")
            .and_then(|s| s.rsplit_once(':'))
            .and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)))
            .ok_or_else(|| anyhow!("the kubeconfig names no server"))?;
        let pem = |value: &Value| STANDARD.decode(text(value)).context("the kubeconfig is damaged");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&pem(&cluster["certificate-authority-data"])?)?)?;
        let certificate = CertificateDer::from_pem_slice(&pem(&user["client-certificate-data"])?)?;
        let key = PrivateKeyDer::from_pem_slice(&pem(&user["client-key-data"])?)?;
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        Ok(Self { server, host, port, connector: TlsConnector::from(Arc::new(tls)) })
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
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await.with_context(unreachable)?;
        let name = ServerName::try_from(self.host.clone())?;
        let stream = self.connector.connect(name, stream).await.with_context(unreachable)?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = hyper::Request::builder().method(method).uri(path).header("Host", &self.host);
        let request = request.header("Content-Type", "application/json").body(Full::new(body))?;
        let response = sender.send_request(request).await.with_context(unreachable)?;
        let status = response.status();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }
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
