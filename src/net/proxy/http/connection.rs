//! Serving of one client connection.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use hyper::Response;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use skein_io::Stream;
use skein_routing::policy::GATEWAY;
use skein_routing::routes::{Backends, Listen};

use crate::proxy::access::Client;
use crate::proxy::dial::dial;
use crate::proxy::dispatch::target_for_rule;
use crate::proxy::shared::{Shared, lock};

use super::connection_state::{BUFFER_BYTES, Connection, FIRST_REQUEST_TIMEOUT};
use super::exchange;
use super::tls::{self, TlsAccepted};

pub(in crate::proxy) async fn serve(
    stream: TcpStream,
    client: Client,
    listen: Listen,
    tls: bool,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let client = Client { identity: GATEWAY, ..client };
    if !tls {
        return serve_requests(Box::new(stream), client, listen, None, shared).await;
    }
    match timeout(FIRST_REQUEST_TIMEOUT, Box::pin(tls::accept(stream, listen, shared))).await?? {
        (name, TlsAccepted::Http(stream)) => serve_requests(stream, client, listen, Some(name), shared).await,
        (name, accepted) => Box::pin(forward_tls_route(accepted, &name, client, listen, shared)).await,
    }
}

/// Forwards a connection according to a TLSRoute.
async fn forward_tls_route(
    accepted: TlsAccepted,
    name: &str,
    client: Client,
    listen: Listen,
    shared: &Shared,
) -> io::Result<()> {
    let found = shared
        .access
        .routes()
        .web
        .stream(listen, name)
        .and_then(|rule| target_for_rule(shared, rule))
        .map(|(t, to)| (t, to.clone()));
    let (target, upstream) = found.ok_or(io::ErrorKind::NotFound)?;
    let (_pick, mut server) = dial(&target, client, shared, None).await?;
    match accepted {
        TlsAccepted::Passthrough(mut stream, hello) => {
            server.send(&hello).await?;
            server.forward(&mut stream).await
        }
        TlsAccepted::Terminated(mut stream) | TlsAccepted::Http(mut stream) => {
            let mut server =
                shared.gateway.connectors.secure(server.into_stream(), &upstream, &shared.access.routes().web).await?;
            copy_bidirectional(&mut stream, &mut server).await.map(drop)
        }
    }
}

async fn serve_requests(
    stream: Stream,
    client: Client,
    listen: Listen,
    sni: Option<String>,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    let connection = Arc::new(Connection {
        shared: Arc::clone(shared),
        listen,
        client,
        address: client.from.ip().to_string().try_into().map_err(io::Error::other)?,
        port: client.to.port().into(),
        sni,
        upgraded: Mutex::default(),
        started: AtomicU64::new(0),
        finished: AtomicU64::new(0),
    });
    let service = service_fn(|request| exchange::handle(Arc::clone(&connection), request).map(Ok::<_, Infallible>));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(BUFFER_BYTES).header_read_timeout(None).title_case_headers(true);
    builder.http2().max_header_list_size(BUFFER_BYTES as u32).max_send_buf_size(BUFFER_BYTES);
    let mut serving = std::pin::pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let stopping = async {
        shared.stopping.cancelled().await;
        // Grace period: clients that just connected or are mid-request get a response that asks them to reconnect.
        sleep(Duration::from_secs(1)).await;
    };
    let served = tokio::select! {
        biased;
        served = &mut serving => Some(served),
        () = connection.idle() => None,
        () = stopping => None,
    };
    if served.transpose().map_err(io::Error::other)?.is_none() && connection.started.load(Ordering::Relaxed) > 0 {
        serving.as_mut().graceful_shutdown();
        tokio::select! {
            served = serving => served.map_err(io::Error::other)?,
            () = connection.idle() => {}
        }
    }
    let upgraded = lock(&connection.upgraded).take();
    if let Some(upgraded) = upgraded { upgraded.await } else { Ok(()) }
}

/// Serves a `healthCheckNodePort` as kube-proxy does.
pub(in crate::proxy) async fn health(stream: TcpStream, backends: &Backends) -> io::Result<()> {
    let ((namespace, name), count) = (backends.owner(), backends.endpoints.len());
    let body = serde_json::json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": count, "serviceProxyHealthy": true});
    let answer = |_| {
        let head =
            Response::builder().status(if count == 0 { 503 } else { 200 }).header("content-type", "application/json");
        std::future::ready(head.header("x-load-balancing-endpoint-weight", count).body(body.to_string()))
    };
    let serving = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(answer));
    timeout(FIRST_REQUEST_TIMEOUT, serving).await?.map_err(io::Error::other)
}
