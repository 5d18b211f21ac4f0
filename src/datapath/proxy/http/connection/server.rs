//! Serving of one client connection.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::Response;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use skein_gateway::{Filter, GatewayPort};
use skein_io::Stream;
use skein_routing::policy::GATEWAY;
use skein_routing::routes::Backends;
use skein_topology::listen::Listen;

use crate::proxy::access::Client;
use crate::proxy::dial::dial;
use crate::proxy::dispatch::target_for_rule;
use crate::proxy::shared::{Shared, lock};

use super::linger;
use super::proxy_protocol::{self, Origin};
use super::state::{BUFFER_BYTES, Connection, FIRST_REQUEST_TIMEOUT};
use super::stream::ClientStream;
use crate::proxy::http::client_cert::handshake::Presented;
use crate::proxy::http::request_body::RequestBody;
use crate::proxy::http::tls::{self, TlsAccepted};
use crate::proxy::http::{auth, exchange};

/// The SNI name of a TLS connection, and the client's certificates if they were asked for.
type Session = (String, Option<Box<Presented>>);

/// A client that has connected to a port of the gateway.
#[derive(Clone, Copy)]
struct Caller {
    client: Client,
    listen: Listen,
    /// The index of the event loop that serves it.
    event_loop: usize,
    /// The client according to the PROXY protocol.
    origin: Option<Origin>,
}

impl Caller {
    fn address(&self) -> IpAddr {
        self.origin.map_or(self.client.address(), |(address, _)| address)
    }
}

pub async fn serve(
    stream: std::net::TcpStream,
    client: Client,
    listen: Listen,
    tls: bool,
    event_loop: usize,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    let mut caller = Caller { client: Client { identity: GATEWAY, ..client }, listen, event_loop, origin: None };
    let is_trusted = shared.access.routes_rx.borrow().web.trusted_proxies.contains(caller.address());
    if is_trusted {
        caller.origin = Box::pin(timeout(FIRST_REQUEST_TIMEOUT, proxy_protocol::read(&mut stream))).await??;
    }
    if !tls {
        return serve_requests(Box::new(stream), caller, None, shared).await;
    }
    match timeout(FIRST_REQUEST_TIMEOUT, Box::pin(accept_tls(stream, listen, shared))).await?? {
        (name, TlsAccepted::Http(stream, presented)) => {
            serve_requests(stream, caller, Some((name, presented)), shared).await
        }
        (name, accepted) => Box::pin(forward_tls_route(accepted, &name, caller, shared)).await,
    }
}

async fn accept_tls(stream: TcpStream, listen: Listen, shared: &Shared) -> io::Result<(String, TlsAccepted)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0].is_ascii_uppercase() && shared.access.routes().web.port(listen).is_some_and(GatewayPort::speaks_http) {
        linger::refuse_plain_text(stream).await?;
        return Err(io::Error::other("plain HTTP on a TLS port"));
    }
    tls::accept(stream, listen, shared).await
}

/// Forwards a connection according to a TLSRoute or `ssl-passthrough`.
async fn forward_tls_route(accepted: TlsAccepted, name: &str, caller: Caller, shared: &Shared) -> io::Result<()> {
    let found = shared
        .access
        .routes()
        .web
        .stream(caller.listen, name)
        .filter(|rule| rule.filters.iter().all(|guard| admits_stream(guard, caller.address())))
        .and_then(|rule| target_for_rule(shared, rule))
        .map(|(t, to)| (t, to.clone()));
    let (target, upstream) = found.ok_or(io::ErrorKind::NotFound)?;
    let (_pick, mut server) = dial(&target, caller.client, shared, None).await?;
    match accepted {
        TlsAccepted::Passthrough(mut stream, hello) => {
            server.send(&hello).await?;
            server.forward(&mut stream).await
        }
        TlsAccepted::Terminated(mut stream) | TlsAccepted::Http(mut stream, _) => {
            let mut server =
                shared.gateway.connectors.secure(server.into_stream(), &upstream, &shared.access.routes().web).await?;
            copy_bidirectional(&mut stream, &mut server).await.map(drop)
        }
    }
}

/// Returns whether a stream passes a guard. Only source ranges can act on one.
fn admits_stream(guard: &Filter, client: IpAddr) -> bool {
    matches!(guard, Filter::Allow(_) | Filter::Deny(_)) && !auth::refuses(guard, client)
}

fn open(caller: Caller, session: Option<Session>, shared: &Arc<Shared>) -> io::Result<Connection> {
    let (sni, presented) = session.unzip();
    let proxied_port = caller.origin.map(|(_, port)| port);
    Ok(Connection {
        shared: Arc::clone(shared),
        event_loop: caller.event_loop,
        pool: Arc::clone(&shared.gateway.pools[caller.event_loop]),
        listen: caller.listen,
        client: caller.client,
        peer: caller.address(),
        address: caller.address().to_string().try_into().map_err(io::Error::other)?,
        port: proxied_port.unwrap_or(caller.client.to.port()).into(),
        proxied_port,
        sni,
        client_cert: presented.flatten(),
        upgraded: Mutex::default(),
        started: AtomicU64::new(0),
        finished: AtomicU64::new(0),
        open_payloads: AtomicU64::new(0),
    })
}

async fn serve_requests(
    stream: Stream,
    caller: Caller,
    session: Option<Session>,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let connection = Arc::new(open(caller, session, shared)?);
    let service = service_fn(|request| {
        // Unboxed, the large future would be copied several times, and take room in every idle connection.
        Box::pin(exchange::handle(Arc::clone(&connection), RequestBody::adopt(request, &connection)))
    });
    let mut stream = ClientStream::new(stream, Arc::clone(&connection));
    let mut ending = pin!(skein_io::when_woken(ending(&connection)));
    let is_http1 = tokio::select! {
        biased;
        is_http1 = poll_fn(|cx| stream.poll_is_http1(cx)) => is_http1?,
        () = &mut ending => return Ok(()),
    };
    if is_http1 {
        let mut builder = http1::Builder::new();
        // The buffer may be larger than was asked for, so its size alone does not limit a head.
        builder.max_buf_size(BUFFER_BYTES).max_header_size(BUFFER_BYTES);
        builder.header_read_timeout(None).title_case_headers(true);
        let serving = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
        drive(serving, http1::UpgradeableConnection::graceful_shutdown, ending, &connection).await?;
    } else {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_header_list_size(BUFFER_BYTES as u32).max_send_buf_size(BUFFER_BYTES);
        // Boxed, or every HTTP/1 connection would be as large as this one.
        let mut serving = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
        drive(serving.as_mut(), http2::Connection::graceful_shutdown, ending, &connection).await?;
    }
    let upgraded = lock(&connection.upgraded).take();
    if let Some(upgraded) = upgraded { upgraded.await } else { Ok(()) }
}

/// Completes when the connection is idle or the proxy stops.
async fn ending(connection: &Connection) {
    let stopping = async {
        connection.shared.stopping.cancelled().await;
        // Grace period: clients that just connected or are mid-request get a response that asks them to reconnect.
        sleep(Duration::from_secs(1)).await;
    };
    tokio::select! {
        () = connection.idle() => {}
        () = stopping => {}
    }
}

/// Serves requests until the client is done, or until `ending` and the end of those in flight.
async fn drive<C: Future<Output = hyper::Result<()>>>(
    mut serving: Pin<&mut C>,
    shut_down: fn(Pin<&mut C>),
    ending: Pin<&mut impl Future<Output = ()>>,
    connection: &Connection,
) -> io::Result<()> {
    tokio::select! {
        biased;
        served = &mut serving => return served.map_err(io::Error::other),
        () = ending => {}
    }
    if connection.started.load(Ordering::Relaxed) == 0 {
        return Ok(());
    }
    shut_down(serving.as_mut());
    tokio::select! {
        served = serving => served.map_err(io::Error::other),
        () = connection.idle() => Ok(()),
    }
}

/// Serves a `healthCheckNodePort` as kube-proxy does.
pub async fn health(stream: TcpStream, backends: &Backends) -> io::Result<()> {
    let ((namespace, name), count) = (backends.owner(), backends.endpoints.len());
    let body = serde_json::json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": count, "serviceProxyHealthy": true});
    let answer = |_| {
        let head =
            Response::builder().status(if count == 0 { 503 } else { 200 }).header("content-type", "application/json");
        std::future::ready(head.header("x-load-balancing-endpoint-weight", count).body(body.to_string()))
    };
    let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service_fn(answer));
    timeout(FIRST_REQUEST_TIMEOUT, serving).await?.map_err(io::Error::other)
}
