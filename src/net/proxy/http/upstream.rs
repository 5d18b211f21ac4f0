//! Sends requests to backends: acquires a connection, enforces timeouts and retries where that is safe.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Body;
use hyper::header::{HOST, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{Request, Response, Uri, Version};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use skein_base::transport::Protocol;
use skein_io::Stream;
use skein_routing::http::{BackendAddress, Rule, Upstream};
use skein_routing::routes::Listen;

use crate::proxy::dial::dial;
use crate::proxy::shared::Shared;
use crate::proxy::socket_options::prepare;
use crate::proxy::target::Pick;

use super::bodies::ResponseBody;
use super::connection_state::{BUFFER_BYTES, Connection};
use super::headers::HOPS;
use super::pool::{BackendConn, Key, PooledConn};
use super::request_body::{Progress, RequestBody};
use super::resolve;

/// Number of retries for idempotent requests if the route sets none.
const DEFAULT_RETRIES: u32 = 2;
/// Timeout for reading a request body that is buffered for retries.
const BODY_BUFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Maps an error to the status code for the client.
pub(super) fn status(error: &io::Error, rule: &Rule) -> u16 {
    match error.kind() {
        ErrorKind::InvalidInput => 400,
        ErrorKind::FileTooLarge => 413,
        ErrorKind::NotFound => 503,
        ErrorKind::TimedOut => 504,
        // The Gateway API expects 503 once a route's own retries are exhausted.
        _ if rule.retries.is_some() => 503,
        _ => 502,
    }
}

pub(super) async fn send(
    connection: &Connection,
    to: &Upstream,
    rule: &Rule,
    mut head: Parts,
    mut body: RequestBody,
) -> io::Result<Response<ResponseBody>> {
    let deadline = rule.request_timeout.map(|limit| Instant::now() + limit);
    let mut left = rule.retries.unwrap_or(if head.method.is_idempotent() { DEFAULT_RETRIES } else { 0 });
    if left > 0 && body.size_hint().exact().is_some_and(|length| (1..=BUFFER_BYTES as u64).contains(&length)) {
        let until = deadline.into_iter().fold(Instant::now() + BODY_BUFFER_TIMEOUT, Instant::min);
        body = RequestBody::Buffered(
            Box::pin(timeout_at(until, body.collect())).await?.or(Err(ErrorKind::InvalidInput))?.to_bytes(),
        );
    }
    set_target(&mut head, to, &body).or(Err(ErrorKind::InvalidInput))?;
    loop {
        let replay = if let (1.., RequestBody::Buffered(bytes)) = (left, &body) {
            Some((head.clone(), bytes.clone()))
        } else {
            None
        };
        let until = deadline.into_iter().chain(rule.attempt_timeout.map(|attempt| Instant::now() + attempt)).min();
        let connected = until.into_iter().chain(rule.connect_timeout.map(|connect| Instant::now() + connect)).min();
        // Dial errors are not retried: the dial has already tried all endpoints.
        let conn = match pooled(connection, to, replay.is_some()) {
            Ok(conn) => conn,
            Err(first) => Box::pin(within(connected, connect(connection, to, first, replay.is_some()))).await?,
        };
        if !connection.shared.config.pods.contains(conn.address.ip()) {
            head.headers.append(HOPS, HeaderValue::from_static("1"));
        }
        let outcome = attempt(conn, Request::from_parts(head, body), until, rule.idle_timeout).await;
        let has_failed = match &outcome {
            Ok(response) => rule.retry_codes.contains(&response.status().as_u16()),
            Err(error) => error.kind() != ErrorKind::TimedOut || rule.retries.is_some(),
        };
        let pause = rule.backoff.unwrap_or_default();
        match replay.filter(|_| has_failed && deadline.is_none_or(|deadline| Instant::now() + pause < deadline)) {
            Some((same, bytes)) => (head, body, left) = (same, RequestBody::Buffered(bytes), left - 1),
            None => return outcome,
        }
        sleep(pause).await;
    }
}

async fn within<T>(until: Option<Instant>, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match until {
        Some(until) => timeout_at(until, work).await?,
        None => work.await,
    }
}

/// Formats the request target for the backend's HTTP version.
fn set_target(head: &mut Parts, to: &Upstream, body: &RequestBody) -> hyper::http::Result<()> {
    head.extensions.clear();
    head.version = if to.h2 { Version::HTTP_2 } else { Version::HTTP_11 };
    let path = || Uri::builder().path_and_query(head.uri.path_and_query().map_or("/", |path| path.as_str()));
    if let Some(host) = to.h2.then(|| head.headers.remove(HOST)).flatten() {
        head.uri = path().scheme(if to.tls.is_some() { "https" } else { "http" }).authority(host.as_bytes()).build()?;
    } else if head.uri.authority().is_some() {
        head.uri = path().build()?;
    }
    if !to.h2 && body.size_hint().exact().is_none() {
        // Otherwise hyper assumes that a GET has no body.
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    Ok(())
}

async fn attempt(
    mut conn: PooledConn,
    request: Request<RequestBody>,
    until: Option<Instant>,
    idle_timeout: Option<Duration>,
) -> io::Result<Response<ResponseBody>> {
    let progress = if let RequestBody::Streaming(streaming) = request.body() {
        Some(Arc::clone(&streaming.progress))
    } else {
        None
    };
    let take_flag = |flag: fn(&Progress) -> &AtomicBool| {
        progress.as_deref().is_some_and(|p| flag(p).swap(false, Ordering::Relaxed))
    };
    let mut response = conn.send(request);
    let outcome = loop {
        let idle_deadline = idle_timeout
            .map(|idle_timeout| Instant::now() + idle_timeout)
            .filter(|idle_deadline| until.is_none_or(|until| *idle_deadline < until));
        match within(idle_deadline.or(until), &mut response).await {
            // A backend that is still receiving the body is not idle.
            Err(error) if error.kind() == ErrorKind::TimedOut && idle_deadline.is_some() && take_flag(|p| &p.moved) => {
            }
            outcome => break outcome,
        }
    };
    drop(response);
    match outcome {
        Ok(response) => Ok(response.map(|body| ResponseBody::of(body, conn, until, idle_timeout))),
        Err(_) if take_flag(|p| &p.too_long) => Err(ErrorKind::FileTooLarge.into()),
        Err(_) if take_flag(|p| &p.broken) => Err(ErrorKind::InvalidInput.into()),
        Err(error) => {
            // Eject the endpoint so that the retry goes elsewhere. A closed pooled connection says nothing about its
            // health.
            conn.pick.iter().filter(|_| conn.is_new).for_each(Pick::failed);
            Err(error)
        }
    }
}

/// Picks an endpoint and returns a pooled connection to it, or else the pick for dialling.
fn pooled(connection: &Connection, to: &Upstream, repeatable: bool) -> Result<PooledConn, Option<Pick>> {
    let (Connection { shared, client, .. }, BackendAddress::Service(listen)) = (connection, &to.destination) else {
        return Err(None);
    };
    let pick = shared.target(*listen).and_then(|target| target.pick(*client.from.ip(), &[])).ok_or(None)?;
    let key = (pick.address, to.clone());
    match shared
        .access
        .check(Protocol::Tcp, client.identity, pick.address)
        .ok()
        .and_then(|()| shared.gateway.pool.take(&key, repeatable))
    {
        Some(conn) => {
            pick.succeeded();
            Ok(PooledConn::new(conn, key, Some(pick), false, Some(shared)))
        }
        None => Err(Some(pick)),
    }
}

async fn connect(
    connection: &Connection,
    to: &Upstream,
    mut first: Option<Pick>,
    repeatable: bool,
) -> io::Result<PooledConn> {
    let (Connection { shared, client, .. }, mut to) = (connection, to.clone());
    let listen = match &to.destination {
        BackendAddress::Service(listen) => *listen,
        BackendAddress::Named(host, port) | BackendAddress::Published(host, port) => {
            let address =
                resolve::external(&shared.access, host, *port, matches!(to.destination, BackendAddress::Published(..)))
                    .await?;
            return connect_direct(connection, (address, to), repeatable).await;
        }
        BackendAddress::Cluster(name, port) => {
            let address = resolve::in_cluster(&shared.access.routes(), name, *port)?;
            if !shared.access.is_cluster_ip(*address.ip()) {
                return connect_direct(connection, (address, to), repeatable).await;
            }
            let listen = Listen::Virtual { protocol: Protocol::Tcp, address };
            to.destination = BackendAddress::Service(listen);
            match pooled(connection, &to, repeatable) {
                Ok(conn) => return Ok(conn),
                Err(pick) => first = pick,
            }
            listen
        }
    };
    let target = shared.target(listen).ok_or(ErrorKind::NotFound)?;
    let (pick, server) = dial(&target, *client, shared, first).await?;
    let conn = open(shared, server.into_stream(), &to).await?;
    // The PROXY protocol names one client for the whole connection, so it cannot be pooled.
    Ok(PooledConn::new(
        conn,
        (pick.address, to),
        Some(pick),
        true,
        Some(shared).filter(|_| !target.backends().proxy_protocol),
    ))
}

async fn connect_direct(
    Connection { shared, client, .. }: &Connection,
    key: Key,
    repeatable: bool,
) -> io::Result<PooledConn> {
    if let Some(conn) = shared.gateway.pool.take(&key, repeatable) {
        return Ok(PooledConn::new(conn, key, None, false, Some(shared)));
    }
    let stream =
        timeout(shared.config.dial_timeout, shared.access.tcp(client.identity, key.0)).await?.inspect(prepare)?;
    Ok(PooledConn::new(open(shared, Box::new(stream), &key.1).await?, key, None, true, Some(shared)))
}

async fn open(shared: &Shared, stream: Stream, to: &Upstream) -> io::Result<BackendConn> {
    let stream = shared.gateway.connectors.secure(stream, to, &shared.access.routes().web).await?;
    BackendConn::open(stream, to.h2).await.map_err(io::Error::other)
}
