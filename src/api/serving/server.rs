//! The HTTPS server: TLS, HTTP/1.1 and HTTP/2 on one port, timeouts and graceful shutdown.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use skein_io::conn_limits::{ConnLimiter, ConnPermit, MAX_CONNECTIONS};
use skein_io::task::Tasks;

use crate::auth::client_certificate::Verifier;
use crate::auth::credentials::ClientCert;
use crate::auth::revocation::ClientTracker;
use crate::auth::ui_login::{LoginCodes, LoginRequest, UI_LOGIN_PATH};
use crate::serving::relays::{Relay, Relays};
use crate::serving::repoll::repoll;
use crate::serving::socket::Socket;
use crate::serving::state::Api;
use crate::serving::tls::{ApiError, Certificate, Tls, tls_error};

/// Timeout for the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for reading request headers, and for an idle HTTP/1.1 connection; as upstream.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(90);

/// Maximum number of headers per request.
pub const MAX_HEADERS: usize = 100;

/// Maximum header bytes of an HTTP/2 request. HTTP/1.1 is bounded by its read buffer.
pub const MAX_HEADER_BYTES: u32 = 64 * 1024;

/// Maximum number of concurrent requests on one HTTP/2 connection.
pub const MAX_STREAMS: u32 = 100;

/// Interval and timeout of keepalive probes on an idle connection. Upstream's clients probe the server in the same way.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Time after which a connection is closed if the client does not read sent data (`TCP_USER_TIMEOUT`).
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum bytes buffered for a slow client, per connection or stream. The rest of the response is produced as the
/// client reads.
pub const MAX_BUFFER_BYTES: usize = 128 * 1024;

/// Time for in-flight requests to finish at shutdown.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before the next accept when connections or file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Answers the requests of a [`Server`] that does not serve the API.
pub trait Site: Send + Sync {
    /// Handles a request. Its extensions hold the client's address, its `Arc<ConnPermit>` and any [`Relay`].
    fn handle(self: Arc<Self>, request: Request<Body>) -> BoxFuture<'static, Response<Body>>;
}

/// Returns whether a new connection is served.
pub type ClientFilter = Arc<dyn Fn(&TcpStream) -> bool + Send + Sync>;

enum Handler {
    Api(Arc<Api>, ClientTracker),
    Site(Arc<dyn Site>),
}

/// The connection handler of the API, or of a [`Site`].
pub struct Server {
    handler: Handler,
    login_codes: Option<Arc<dyn LoginCodes>>,
    acceptor: TlsAcceptor,
    connections: auto::Builder<TokioExecutor>,
    limiter: Arc<ConnLimiter>,
    relays: Relays,
    admits: ClientFilter,
}

impl Server {
    /// Creates a server for `api`.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if the certificates or the key are invalid.
    pub fn new(api: Arc<Api>, tls: &Tls) -> Result<Self, ApiError> {
        let certificate = Certificate::default();
        certificate.set(&tls.chain, &tls.key)?;
        Self::with(api, certificate, &tls.client_ca)
    }

    /// Creates a server for `api` that presents the current content of `certificate`. `client_ca` is the PEM CA for
    /// client certificates, used until the trust state names one.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if the CA certificate is invalid.
    pub fn with(api: Arc<Api>, certificate: Certificate, client_ca: &str) -> Result<Self, ApiError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Arc::new(Verifier::new(client_ca, provider)?);
        let clients = ClientTracker::new(Arc::clone(&verifier), api.handle.clone());
        Self::of(Handler::Api(api, clients), certificate, verifier)
    }

    /// Creates a server for `site`. It asks for no client certificate, which a browser would prompt for.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if TLS cannot be configured.
    pub fn for_site(site: Arc<dyn Site>, certificate: Certificate) -> Result<Self, ApiError> {
        Self::of(Handler::Site(site), certificate, Arc::new(rustls::server::NoClientAuth))
    }

    fn of(handler: Handler, certificate: Certificate, verifier: Arc<dyn ClientCertVerifier>) -> Result<Self, ApiError> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(tls_error)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(certificate));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let (acceptor, limiter) = (TlsAcceptor::from(Arc::new(config)), ConnLimiter::new(MAX_CONNECTIONS));
        Ok(Self {
            handler,
            login_codes: None,
            acceptor,
            connections: connections(),
            limiter,
            relays: Relays::default(),
            admits: Arc::new(|_| true),
        })
    }

    /// Limits the number of concurrent connections. Each uses one file descriptor.
    #[must_use]
    pub fn with_max_connections(mut self, connections: usize) -> Self {
        self.limiter = ConnLimiter::new(connections.min(MAX_CONNECTIONS));
        self
    }

    /// Attributes the connections in `relays` to their workers, in connection limits and in the audit log.
    #[must_use]
    pub fn with_relays(mut self, relays: Relays) -> Self {
        self.relays = relays;
        self
    }

    /// Closes the connections that `admits` refuses, before TLS.
    #[must_use]
    pub fn with_client_filter(mut self, admits: ClientFilter) -> Self {
        self.admits = admits;
        self
    }

    /// Lets clients of the API ask `codes` for a login to the web UI.
    #[must_use]
    pub fn with_login_codes(mut self, codes: Arc<dyn LoginCodes>) -> Self {
        self.login_codes = Some(codes);
        self
    }

    /// Serves connections from `listener` until `shutdown`, then gives in-flight requests [`DRAIN_TIMEOUT`] to finish.
    pub async fn run(self, listener: TcpListener, shutdown: CancellationToken) {
        let server = Arc::new(self);
        let tasks = Tasks::default();
        let watcher = Arc::clone(&server);
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(async move {
            if let Handler::Api(_, clients) = &watcher.handler {
                clients.watch().await;
            }
        }));
        loop {
            let accepted = tokio::select! {
                () = shutdown.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) if !(server.admits)(&stream) => {}
                Ok((stream, from)) => {
                    let (relay, permit) = (server.relays.get(&from), server.relays.permit(&from));
                    let from = relay.as_ref().and_then(|relay| relay.address).map_or(from, |ip| SocketAddr::new(ip, 0));
                    let permit = permit.unwrap_or_else(|| server.limiter.admit(from.ip()));
                    tasks.spawn(Arc::clone(&server).connection(stream, from, relay, permit, shutdown.clone()));
                    // Evicted connections still hold file descriptors, so let them close before accepting many more.
                    let _ = tokio::time::timeout(ACCEPT_BACKOFF, server.limiter.wait_for_evicted()).await;
                }
                Err(error) => {
                    // Usually out of file descriptors. Retrying immediately would spin.
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        drop(listener);
        tasks.close();
        tasks.wait().await;
    }

    async fn connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        relay: Option<Relay>,
        permit: Arc<ConnPermit>,
        shutdown: CancellationToken,
    ) {
        keep_alive(&stream);
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, async {
            let is_site = matches!(self.handler, Handler::Site(_));
            self.acceptor.accept(if is_site { refuse_plain_http(stream).await? } else { stream }).await
        });
        let stream = tokio::select! {
            () = shutdown.cancelled() => return,
            () = permit.ended.cancelled() => return,
            done = handshake => match done {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
                Err(_) => return tracing::debug!("TLS handshake timed out"),
            },
        };
        let mut chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let client_cert = Arc::new(match &self.handler {
            Handler::Api(_, clients) => clients.register(&permit, chain.clone()),
            Handler::Site(_) => ClientCert::Absent,
        });
        if matches!(*client_cert, ClientCert::Valid(_)) {
            permit.promote();
        } else {
            chain.clear();
        }
        let socket = Socket::new(stream, Arc::clone(&permit));
        let service = service_fn(|request: Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(from);
            if let Some(relay) = &relay {
                request.extensions_mut().insert(relay.clone());
            }
            request.extensions_mut().insert(Arc::clone(&permit));
            if let Some(codes) = self.login_codes.as_ref().filter(|_| request.uri().path() == UI_LOGIN_PATH) {
                let login = LoginRequest::of(codes, &chain, &request);
                request.extensions_mut().insert(login);
            }
            if request.uri().path().starts_with(crate::endpoints::sources::PATH)
                && let Some(credential) = chain.first().and_then(|it| skein_auth::trust::Credential::of_der(it))
            {
                request.extensions_mut().insert(credential);
            }
            let response = self.handler.handle(request, &client_cert);
            async move { Ok::<_, Infallible>(response.await) }
        });
        let connection = self.connections.serve_connection_with_upgrades(TokioIo::new(socket), service);
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = repoll(connection.as_mut()) => ended,
            () = permit.ended.cancelled() => return tracing::debug!(%from, "connection closed: evicted, or its credentials are no longer valid"),
            () = shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                match tokio::time::timeout(DRAIN_TIMEOUT, connection).await {
                    Ok(ended) => ended,
                    Err(_) => return tracing::warn!("a request was still in flight when the shutdown timeout expired"),
                }
            }
        };
        if let Err(error) = ended {
            tracing::debug!(error, "connection ended");
        }
    }
}

impl Handler {
    /// The future is boxed so that it is freed once the response starts. Otherwise each of thousands of watches would
    /// retain its full size.
    fn handle(&self, request: Request<Body>, client_cert: &Arc<ClientCert>) -> BoxFuture<'static, Response<Body>> {
        match self {
            Self::Api(api, _) => {
                let (api, client_cert) = (Arc::clone(api), Arc::clone(client_cert));
                Box::pin(async move { api.handle_request(request, &client_cert).await })
            }
            Self::Site(site) => Arc::clone(site).handle(request),
        }
    }
}

/// Answers a browser that was given the address without `https://`, which would otherwise show an unreadable alert.
async fn refuse_plain_http(mut stream: TcpStream) -> std::io::Result<TcpStream> {
    const RESPONSE: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n\
        This port serves HTTPS: begin the address with https://\n";
    let mut first = [0];
    stream.peek(&mut first).await?;
    if !first[0].is_ascii_uppercase() {
        return Ok(stream);
    }
    stream.write_all(RESPONSE).await?;
    stream.shutdown().await?;
    // Closing with unread input would reset the connection.
    tokio::io::copy(&mut stream.take(MAX_HEADER_BYTES.into()), &mut tokio::io::sink()).await?;
    Err(std::io::ErrorKind::InvalidData.into())
}

fn connections() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_BUFFER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_send_buf_size(MAX_BUFFER_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_INTERVAL);
    builder
}

/// Enables TCP keepalive and a send timeout. A watch may be idle for an hour, but a dead client must still be detected,
/// and one that does not read must not block the server.
fn keep_alive(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    let socket = SockRef::from(stream);
    let set = socket.set_tcp_keepalive(&keepalive).and_then(|()| socket.set_tcp_user_timeout(Some(SEND_TIMEOUT)));
    let set = set.and_then(|()| stream.set_nodelay(true));
    if let Err(error) = set {
        tracing::debug!(%error, "failed to set socket options");
    }
}
