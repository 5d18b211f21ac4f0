//! A minimal reverse proxy on hyper and rustls, with one event loop per core.
//!
//! It sets the same forwarding headers as the gateway, but has no routes, checks, retries, timeouts, metrics or log.
//! Each backend connection has its own task, which costs two task switches per request that the gateway avoids.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::header::{CONNECTION, HOST, HeaderName, HeaderValue};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::ring::{Ticketer, default_provider, kx_group};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::Result;

thread_local! {
    static POOL: RefCell<Vec<SendRequest<Incoming>>> = const { RefCell::new(Vec::new()) };
}

pub fn acceptor(certificate: &str, key: &str) -> Result<TlsAcceptor> {
    let (chain, key) = (vec![CertificateDer::from_pem_file(certificate)?], PrivateKeyDer::from_pem_file(key)?);
    let provider = CryptoProvider { kx_groups: vec![kx_group::X25519], ..default_provider() };
    let builder = ServerConfig::builder_with_provider(provider.into());
    let mut config =
        builder.with_safe_default_protocol_versions()?.with_no_client_auth().with_single_cert(chain, key)?;
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config).into())
}

pub fn run(listen: SocketAddr, backend: SocketAddr, tls: Option<TlsAcceptor>) -> Result<()> {
    let event_loop = move || {
        tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(serve(listen, backend, tls))
    };
    for _ in 1..std::thread::available_parallelism()?.get() {
        let event_loop = event_loop.clone();
        std::thread::spawn(move || event_loop().expect("failed to serve"));
    }
    event_loop()
}

async fn serve(listen: SocketAddr, backend: SocketAddr, tls: Option<TlsAcceptor>) -> Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.set_nodelay(true)?;
    socket.bind(listen)?;
    let (listener, port) = (socket.listen(1024)?, HeaderValue::from_static(listen.port().to_string().leak()));
    loop {
        let (stream, from) = listener.accept().await?;
        let (client, port) = (HeaderValue::try_from(from.ip().to_string())?, port.clone());
        let service = service_fn(move |request| forward(with_headers(request, &client, &port), backend));
        let mut builder = server::Builder::new();
        builder.writev(false);
        if let Some(tls) = &tls {
            let handshake = tls.accept(stream);
            tokio::spawn(
                async move { builder.serve_connection(TokioIo::new(handshake.await.ok()?), service).await.ok() },
            );
        } else {
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    }
}

fn with_headers(mut request: Request<Incoming>, client: &HeaderValue, port: &HeaderValue) -> Request<Incoming> {
    let headers = request.headers_mut();
    headers.remove(CONNECTION);
    if let Some(host) = headers.get(HOST).cloned() {
        headers.insert(const { HeaderName::from_static("x-forwarded-host") }, host);
    }
    headers.insert(const { HeaderName::from_static("x-forwarded-for") }, client.clone());
    headers.insert(const { HeaderName::from_static("x-real-ip") }, client.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-port") }, port.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-proto") }, const { HeaderValue::from_static("http") });
    request
}

async fn forward(request: Request<Incoming>, backend: SocketAddr) -> Result<Response<Incoming>> {
    let idle = POOL.with_borrow_mut(|pool| pool.iter().rposition(SendRequest::is_ready).map(|at| pool.swap_remove(at)));
    let mut sender = match idle {
        Some(sender) => sender,
        None => Box::pin(connect(backend)).await?,
    };
    let mut response = sender.send_request(request).await?;
    POOL.with_borrow_mut(|pool| pool.push(sender));
    response.headers_mut().remove(CONNECTION);
    Ok(response)
}

async fn connect(backend: SocketAddr) -> Result<SendRequest<Incoming>> {
    let stream = TcpStream::connect(backend).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = client::Builder::new().writev(false).handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}
