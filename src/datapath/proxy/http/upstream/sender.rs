//! Sends requests to backends: acquires a connection, enforces timeouts and retries where that is safe.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::lazy;
use http_body_util::BodyExt;
use hyper::body::Body;
use hyper::header::{HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, Uri, Version};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use skein_base::transport::Protocol;
use skein_gateway::{BackendAddress, Rule, Upstream};
use skein_io::Stream;
use skein_routing::Preference;
use skein_topology::listen::Listen;

use crate::proxy::dial::{dial_preferred, no_endpoint};
use crate::proxy::shared::Shared;
use crate::proxy::socket_options::prepare;
use crate::proxy::target::Pick;

use super::pool::{BackendConn, Key, PooledConn};
use super::resolve;
use super::retries::Retries;
use super::timeouts::Timeouts;
use crate::proxy::http::bodies::ResponseBody;
use crate::proxy::http::connection::state::{BUFFER_BYTES, Connection};
use crate::proxy::http::headers::HOPS;
use crate::proxy::http::log::RequestRecord;
use crate::proxy::http::request_body::{Progress, RequestBody};

/// Timeout for reading a request body that is buffered for retries.
const BODY_BUFFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Maps an error to the status code for the client.
pub fn status(error: &io::Error, rule: &Rule) -> u16 {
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

/// Records a failure for the log and for Events, and returns the status code for the client.
pub fn report(error: &io::Error, rule: &Rule, record: &mut RequestRecord) -> u16 {
    record.connection.shared.gateway.refusals.record(&rule.source, error);
    record.error = Some(error.to_string());
    status(error, rule)
}

/// Sends a request to `to`, with the timeouts and retries of `rule`.
pub fn send(
    connection: &Connection,
    to: &Upstream,
    rule: &Rule,
    head: Parts,
    body: RequestBody,
) -> impl Future<Output = io::Result<Response<ResponseBody>>> {
    send_preferred(connection, to, rule, None, (Box::new(head), body))
}

/// Like [`send`], but picks endpoints by `preference` if there is one.
pub async fn send_preferred(
    connection: &Connection,
    to: &Upstream,
    rule: &Rule,
    mut preference: Option<&mut Preference>,
    (mut head, mut body): (Box<Parts>, RequestBody),
) -> io::Result<Response<ResponseBody>> {
    let mut retries = Retries::new(rule, &head.method);
    if retries.left > 0 && body.size_hint().exact().is_some_and(|length| (1..=BUFFER_BYTES as u64).contains(&length)) {
        body = Box::pin(buffer(body, retries.deadline)).await?;
    }
    set_target(&mut head, to, rule).or(Err(ErrorKind::InvalidInput))?;
    loop {
        let replay = match &body {
            RequestBody::Buffered(bytes) if retries.left > 0 => Some(bytes.clone()),
            _ => None,
        };
        let until = retries.attempt_deadline();
        let demands = Demands::new(rule, replay.is_some() && retries.repeats_errors(), preference.as_deref());
        // Dial errors are not retried: the dial has already tried all endpoints.
        let mut conn = match pooled(connection, to, demands) {
            Ok(conn) => conn,
            Err(first) => {
                let connected = until.into_iter().chain(rule.connect_timeout.map(|limit| Instant::now() + limit)).min();
                Box::pin(within(connected, connect(connection, to, first, demands))).await?
            }
        };
        let progress = body.progress();
        conn.send(addressed(&head, conn.address, connection, rule).as_deref().unwrap_or(&head), body);
        if let Some(outbox) = connection.outbox() {
            lazy(|cx| conn.queue(outbox, cx)).await;
        }
        body = {
            let outcome = receive(&mut conn, progress, until, rule).await;
            let Some(bytes) = replay.filter(|_| retries.take(&outcome)) else {
                conn.recycle(std::mem::take(&mut head.headers));
                return outcome.map(|it| it.map(|()| ResponseBody::of(conn, until, rule.idle_timeout)));
            };
            RequestBody::Buffered(bytes)
        };
        preference.iter_mut().for_each(|preference| preference.failed.push(conn.address));
        drop(conn);
        Box::pin(sleep(rule.backoff.unwrap_or_default())).await;
    }
}

/// Reads a small body, so that it can be sent again.
async fn buffer(body: RequestBody, deadline: Option<Instant>) -> io::Result<RequestBody> {
    let until = deadline.into_iter().fold(Instant::now() + BODY_BUFFER_TIMEOUT, Instant::min);
    Ok(RequestBody::Buffered(timeout_at(until, body.collect()).await?.or(Err(ErrorKind::InvalidInput))?.to_bytes()))
}

/// Returns `head` with the headers that depend on the endpoint, if there are any.
fn addressed(head: &Parts, endpoint: SocketAddrV4, connection: &Connection, rule: &Rule) -> Option<Box<Parts>> {
    let is_external = !connection.shared.config.pods.contains(endpoint.ip());
    let is_host = rule.options.as_ref().is_some_and(|options| options.endpoint_as_host);
    let mut head = (is_external || is_host).then(|| Box::new(head.clone()))?;
    if is_external {
        head.headers.append(HOPS, HeaderValue::from_static("1"));
    }
    if is_host && let (Some(host), Ok(address)) = (head.headers.get_mut(HOST), endpoint.to_string().parse()) {
        *host = address;
    }
    Some(head)
}

/// The demands of one attempt on its connection.
#[derive(Clone, Copy)]
struct Demands<'a> {
    /// Whether the request is sent again if the connection turns out to be closed.
    repeatable: bool,
    preference: Option<&'a Preference>,
    max_head_bytes: usize,
}

impl<'a> Demands<'a> {
    fn new(rule: &Rule, repeatable: bool, preference: Option<&'a Preference>) -> Self {
        Self { repeatable, preference, max_head_bytes: rule.options.as_ref().map_or(0, |o| o.max_head_bytes) }
    }
}

async fn within<T>(until: Option<Instant>, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match until {
        Some(until) => timeout_at(until, work).await?,
        None => work.await,
    }
}

/// Formats the request target for the backend's HTTP version.
fn set_target(head: &mut Parts, to: &Upstream, rule: &Rule) -> hyper::http::Result<()> {
    head.extensions.clear();
    head.version = match &rule.options {
        _ if to.h2 => Version::HTTP_2,
        Some(options) if options.http_10 => Version::HTTP_10,
        _ => Version::HTTP_11,
    };
    let path = || Uri::builder().path_and_query(head.uri.path_and_query().map_or("/", |path| path.as_str()));
    if let Some(host) = to.h2.then(|| head.headers.remove(HOST)).flatten() {
        head.uri = path().scheme(if to.tls.is_some() { "https" } else { "http" }).authority(host.as_bytes()).build()?;
    } else if head.uri.authority().is_some() {
        head.uri = path().build()?;
    }
    Ok(())
}

/// Waits for the head of the response, while the request's body makes `progress`.
async fn receive(
    conn: &mut PooledConn,
    progress: Option<Arc<Progress>>,
    until: Option<Instant>,
    rule: &Rule,
) -> io::Result<Response<()>> {
    let take_flag = |flag: fn(&Progress) -> &AtomicBool| {
        progress.as_deref().is_some_and(|p| flag(p).swap(false, Ordering::Relaxed))
    };
    let response = poll_fn(|cx| conn.poll_head(cx));
    let timeouts = Timeouts { send: rule.options.as_ref().and_then(|o| o.send_timeout), read: rule.idle_timeout };
    let outcome = if timeouts.send.or(timeouts.read).is_some() {
        Box::pin(within(until, timeouts.watch(response, progress.as_ref()))).await
    } else if until.is_some() {
        Box::pin(within(until, response)).await
    } else {
        response.await
    };
    match outcome {
        Ok(response) => Ok(response),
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
fn pooled(connection: &Connection, to: &Upstream, demands: Demands) -> Result<PooledConn, Option<Pick>> {
    let (Connection { shared, client, pool, .. }, BackendAddress::Service(listen)) = (connection, &to.destination)
    else {
        return Err(None);
    };
    let current = connection.routes();
    let pick = current.with_target(shared, *listen, |it| it.pick_preferred(*client.from.ip(), &[], demands.preference));
    let pick = pick.flatten().ok_or(None)?;
    let key = (pick.address, to.clone(), demands.max_head_bytes);
    let is_allowed = current.routes.policy.allows(Protocol::Tcp, client.identity, pick.address);
    match is_allowed.then(|| pool.take(&key, demands.repeatable)).flatten() {
        Some(conn) => {
            pick.succeeded();
            Ok(PooledConn::new(conn, key, Some(pick), false, Some(pool)))
        }
        None => Err(Some(pick)),
    }
}

async fn connect(
    connection: &Connection,
    to: &Upstream,
    mut first: Option<Pick>,
    demands: Demands<'_>,
) -> io::Result<PooledConn> {
    let (Connection { shared, client, pool, .. }, mut to) = (connection, to.clone());
    let listen = match &to.destination {
        BackendAddress::Service(listen) => *listen,
        BackendAddress::Named(host, port) | BackendAddress::Published(host, port) => {
            let address =
                resolve::external(&shared.access, host, *port, matches!(to.destination, BackendAddress::Published(..)))
                    .await?;
            return connect_direct(connection, (address, to, demands.max_head_bytes), demands).await;
        }
        BackendAddress::Cluster(name, port) => {
            let address = resolve::in_cluster(&shared.access.routes(), name, *port)?;
            if !shared.access.is_cluster_ip(*address.ip()) {
                return connect_direct(connection, (address, to, demands.max_head_bytes), demands).await;
            }
            let listen = Listen::Virtual { protocol: Protocol::Tcp, address };
            to.destination = BackendAddress::Service(listen);
            match pooled(connection, &to, demands) {
                Ok(conn) => return Ok(conn),
                Err(pick) => first = pick,
            }
            listen
        }
    };
    let target = shared.target(listen).ok_or_else(no_endpoint)?;
    let (pick, server) = dial_preferred(&target, *client, shared, first, demands.preference).await?;
    let key = (pick.address, to, demands.max_head_bytes);
    let conn = open(shared, server.into_stream(), &key).await?;
    // The PROXY protocol names one client for the whole connection, so it cannot be pooled.
    Ok(PooledConn::new(conn, key, Some(pick), true, Some(pool).filter(|_| !target.backends().proxy_protocol)))
}

async fn connect_direct(
    Connection { shared, client, pool, .. }: &Connection,
    key: Key,
    demands: Demands<'_>,
) -> io::Result<PooledConn> {
    if let Some(conn) = pool.take(&key, demands.repeatable) {
        return Ok(PooledConn::new(conn, key, None, false, Some(pool)));
    }
    let limit = demands.preference.and_then(|preference| preference.dial_timeout).unwrap_or(shared.config.dial_timeout);
    let stream = timeout(limit, shared.access.tcp(client.identity.into(), key.0)).await?.inspect(prepare)?;
    Ok(PooledConn::new(open(shared, Box::new(stream), &key).await?, key, None, true, Some(pool)))
}

async fn open(shared: &Shared, stream: Stream, (_, to, max_head_bytes): &Key) -> io::Result<BackendConn> {
    let stream = shared.gateway.connectors.secure(stream, to, &shared.access.routes().web).await?;
    BackendConn::open(stream, to.h2, *max_head_bytes).await.map_err(io::Error::other)
}
