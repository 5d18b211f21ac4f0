//! A client for the Docker of the machine on which a command runs, which need not be a node.
//!
//! It returns Docker's JSON untyped, since a command reads few fields and meets any version of Docker or Podman.

mod endpoint;
pub mod guard;
pub mod others;

use std::io::{self, Error};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use skein_io::task;

use super::client::READ_TIMEOUT;

use endpoint::Endpoint;

/// The characters to escape in a name or a query value. Docker's router needs the slashes of an image's name.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b':').remove(b'@').remove(b'.').remove(b'-').remove(b'_');

/// The caller's Docker. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LocalDocker {
    endpoint: Endpoint,
    is_nodes: bool,
    /// The path prefix, such as `/v1.41`.
    version: Arc<OnceLock<String>>,
}

impl LocalDocker {
    /// Chooses the daemon, without connecting: `DOCKER_HOST`, else the socket of this machine's node if it is one, else
    /// Docker's current context.
    pub fn find(node_socket: Option<&Path>) -> Self {
        let endpoint = Endpoint::find(node_socket);
        let resolve = |path: &Path| path.canonicalize().ok();
        let is_nodes =
            endpoint.socket().and_then(resolve).is_some_and(|own| node_socket.and_then(resolve) == Some(own));
        Self { endpoint, is_nodes, version: Arc::default() }
    }

    /// Creates a client for the daemon at a Unix socket.
    pub fn at(socket: &Path) -> Self {
        Self { endpoint: Endpoint::Unix(socket.to_owned()), is_nodes: false, version: Arc::default() }
    }

    /// Returns the daemon's Unix socket, if it is reached through one.
    pub fn socket(&self) -> Option<&Path> {
        self.endpoint.socket()
    }

    /// Records whether the daemon is that of a node, for a caller that knows it from the cluster.
    #[must_use]
    pub fn on_node(self, is_nodes: bool) -> Self {
        Self { is_nodes, ..self }
    }

    /// Returns whether this daemon also runs the pods of this machine's node.
    pub fn is_nodes(&self) -> bool {
        self.is_nodes
    }

    /// Returns the `docker` command, directed at this daemon.
    pub fn command(&self) -> tokio::process::Command {
        self.endpoint.command()
    }

    /// Inspects an image; `None` if there is none of that name or ID.
    pub async fn image(&self, name: &str) -> io::Result<Option<Value>> {
        self.get(&format!("/images/{}/json", escape(name))).await
    }

    /// Streams an image as `docker save` writes it.
    pub async fn save(&self, name: &str) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
        self.download(&format!("/images/{}/get", escape(name))).await
    }

    /// Gets a JSON document; `None` if it does not exist.
    pub async fn get(&self, path: &str) -> io::Result<Option<Value>> {
        let read = async {
            match self.request(Method::GET, path, &Value::Null).await? {
                response if response.status() == StatusCode::NOT_FOUND => Ok(None),
                response => document(accepted(response).await?).await.map(Some),
            }
        };
        tokio::time::timeout(6 * READ_TIMEOUT, read).await.unwrap_or_else(|_| Err(self.silent()))
    }

    /// Sends a JSON document, unless it is null, and returns the response, which is null if it is empty. There is no
    /// timeout, since a container may take any time to stop.
    pub async fn send(&self, method: Method, path: &str, body: &Value) -> io::Result<Value> {
        document(accepted(self.request(method, path, body).await?).await?).await
    }

    /// Streams the body of a response.
    pub async fn download(&self, path: &str) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
        let response = accepted(self.request(Method::GET, path, &Value::Null).await?).await?;
        Ok(response.into_body().into_data_stream().map_err(Error::other).boxed())
    }

    async fn request(&self, method: Method, path: &str, body: &Value) -> io::Result<Response<Incoming>> {
        if self.version.get().is_none() {
            let ping = tokio::time::timeout(READ_TIMEOUT, self.exchange(Method::GET, "/_ping", &Value::Null)).await;
            let ping = ping.unwrap_or_else(|_| Err(self.silent()))?;
            let version = ping.headers().get("Api-Version").and_then(|version| version.to_str().ok());
            self.version.get_or_init(|| version.map(|version| format!("/v{version}")).unwrap_or_default());
        }
        self.exchange(method, &format!("{}{path}", self.version.get().map_or("", String::as_str)), body).await
    }

    async fn exchange(&self, method: Method, path: &str, body: &Value) -> io::Result<Response<Incoming>> {
        let unreachable =
            |error: Error| Error::new(error.kind(), format!("failed to reach Docker at {}: {error}", self.endpoint));
        let stream = self.endpoint.connect().await.map_err(unreachable)?;
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(path).header("Host", "docker");
        let request = request.header("Content-Type", "application/json").body(Full::new(body)).map_err(Error::other)?;
        let response = async {
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            task::spawn(connection);
            sender.send_request(request).await
        };
        response.await.map_err(|error| unreachable(Error::other(error)))
    }

    fn silent(&self) -> Error {
        Error::new(io::ErrorKind::TimedOut, format!("Docker at {} does not answer", self.endpoint))
    }
}

/// Escapes a name for a request's path, or a value for its query.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Turns an error response into an error with Docker's message. Starting or stopping twice gives 304.
async fn accepted(response: Response<Incoming>) -> io::Result<Response<Incoming>> {
    let status = response.status();
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        return Ok(response);
    }
    let body = document(response).await.unwrap_or_default();
    let message = body["message"].as_str().unwrap_or(status.as_str()).replace(char::is_control, " ");
    Err(Error::other(format!("Docker refused: {message}")))
}

async fn document(response: Response<Incoming>) -> io::Result<Value> {
    let body = response.into_body().collect().await.map_err(Error::other)?.to_bytes();
    Ok(if body.is_empty() { Value::Null } else { serde_json::from_slice(&body)? })
}
