//! A minimal reverse proxy on hyper, with one event loop per core.
//!
//! It sets the same forwarding headers as the gateway, but has no routes, checks, retries, timeouts, metrics or log.
//! Each backend connection has its own task, which costs two task switches per request that the gateway avoids.

use std::cell::RefCell;
use std::net::SocketAddr;

use hyper::body::Incoming;
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::header::{CONNECTION, HOST, HeaderName, HeaderValue};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream};

use crate::Result;

thread_local! {
    static POOL: RefCell<Vec<SendRequest<Incoming>>> = const { RefCell::new(Vec::new()) };
}

pub fn run(listen: SocketAddr, backend: SocketAddr) -> Result<()> {
    let event_loop =
        move || tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(serve(listen, backend));
    for _ in 1..std::thread::available_parallelism()?.get() {
        std::thread::spawn(move || event_loop().expect("failed to serve"));
    }
    event_loop()
}

async fn serve(listen: SocketAddr, backend: SocketAddr) -> Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.set_nodelay(true)?;
    socket.bind(listen)?;
    let (listener, port) = (socket.listen(1024)?, HeaderValue::from_static(listen.port().to_string().leak()));
    loop {
        let (stream, from) = listener.accept().await?;
        let (client, port) = (HeaderValue::try_from(from.ip().to_string())?, port.clone());
        let service = service_fn(move |request| forward(with_headers(request, &client, &port), backend));
        tokio::spawn(server::Builder::new().writev(false).serve_connection(TokioIo::new(stream), service));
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
