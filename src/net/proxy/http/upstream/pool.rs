//! Connection pool for backends.
//!
//! An HTTP/1.1 connection has no task of its own: the request that holds it drives it. This saves two task switches per
//! request, and an idle connection causes no wake-ups.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddrV4;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};

use skein_gateway::Upstream;
use skein_io::Stream;

use crate::proxy::shared::lock;
use crate::proxy::target::Pick;

use super::inline_task::InlineTask;
use crate::proxy::http::connection::linger::BackendStream;
use crate::proxy::http::connection::state::BUFFER_BYTES;
use crate::proxy::http::request_body::RequestBody;

/// Maximum number of pooled connections in total.
const MAX_IDLE_CONNECTIONS: usize = 1_024;
/// Minimum time for which an idle connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum idle time of a connection used for a non-retryable request. Servers close idle connections after as little
/// as two seconds.
const MAX_IDLE_WITHOUT_RETRY: Duration = Duration::from_secs(1);
/// Maximum concurrent requests per HTTP/2 connection: the minimum that servers are advised to allow.
const MAX_STREAMS: usize = 100;

pub enum BackendConn {
    Http1(http1::SendRequest<RequestBody>, InlineTask),
    /// The `Arc` counts the connection's users.
    Http2(http2::SendRequest<RequestBody>, Arc<()>),
}

impl BackendConn {
    pub async fn open(stream: Stream, h2: bool, max_head_bytes: usize) -> hyper::Result<Self> {
        let buffer_bytes = max_head_bytes.max(BUFFER_BYTES);
        if h2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // The connection window covers all streams, so a client that stops reading does not block the others.
            builder
                .initial_stream_window_size(256 << 10)
                .initial_connection_window_size((256 << 10) * (MAX_STREAMS as u32 + 1));
            let (sender, connection) =
                builder.max_header_list_size(buffer_bytes as u32).handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            return Ok(Self::Http2(sender, Arc::default()));
        }
        let (sender, connection) = http1::Builder::new()
            .title_case_headers(true)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .max_buf_size(buffer_bytes)
            .handshake(TokioIo::new(BackendStream::new(stream)))
            .await?;
        // Connection errors are reported through the request.
        Ok(Self::Http1(sender, InlineTask::new(connection.with_upgrades().map(drop).boxed())))
    }

    /// Returns whether an idle connection can take a request now. Detects a close by the backend.
    fn is_ready(&mut self) -> bool {
        match self {
            Self::Http1(sender, task) => {
                if task.is_woken() {
                    task.run();
                }
                sender.is_ready()
            }
            Self::Http2(sender, _) => sender.is_ready(),
        }
    }

    /// Ends a request, and returns whether the connection can take another.
    fn finish(&mut self) -> bool {
        if let Self::Http1(_, task) = self {
            task.release();
            // Even without a wake-up: hyper has to notice any bytes that it has read beyond the response.
            task.run();
        }
        self.is_ready()
    }

    fn share(&self) -> Option<Self> {
        let Self::Http2(sender, users) = self else { return None };
        (sender.is_ready() && Arc::strong_count(users) <= MAX_STREAMS)
            .then(|| Self::Http2(sender.clone(), Arc::clone(users)))
    }
}

/// An endpoint, the way to speak to it, and the rule's own limit on response heads.
pub type Key = (SocketAddrV4, Upstream, usize);

/// The idle connections of one event loop.
pub struct Pool {
    idle: Mutex<Idle>,
    capacity: usize,
}

#[derive(Default)]
struct Idle {
    /// Idle connections, most recently used last.
    conns: BTreeMap<Key, Vec<(Instant, BackendConn)>>,
    count: usize,
}

impl Pool {
    /// Creates one of `count` pools, which share the limit equally.
    pub fn one_of(count: usize) -> Self {
        Self { idle: Mutex::default(), capacity: MAX_IDLE_CONNECTIONS / count }
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.idle).count == 0
    }

    pub fn take(&self, key: &Key, repeatable: bool) -> Option<BackendConn> {
        let Idle { conns, count } = &mut *lock(&self.idle);
        let conns = conns.get_mut(key)?;
        if key.1.h2 {
            return conns.iter_mut().find_map(|(used, conn)| conn.share().inspect(|_| *used = Instant::now()));
        }
        loop {
            let (_, mut conn) = conns.pop_if(|(used, _)| repeatable || used.elapsed() < MAX_IDLE_WITHOUT_RETRY)?;
            *count -= 1;
            if conn.is_ready() {
                return Some(conn);
            }
        }
    }

    fn put(&self, key: Key, conn: BackendConn) {
        let mut idle = lock(&self.idle);
        if idle.count < self.capacity {
            idle.count += 1;
            idle.conns.entry(key).or_default().push((Instant::now(), conn));
        }
    }

    pub fn prune(&self) {
        let Idle { conns, count } = &mut *lock(&self.idle);
        conns
            .values_mut()
            .for_each(|conns| conns.retain_mut(|(used, conn)| used.elapsed() < IDLE_TIMEOUT && conn.is_ready()));
        conns.retain(|_, conns| !conns.is_empty());
        *count = conns.values().map(Vec::len).sum();
    }
}

/// A connection checked out for a request. Returns to the pool on drop if the request and response are complete.
pub struct PooledConn {
    pub address: SocketAddrV4,
    pub pick: Option<Pick>,
    pub is_new: bool,
    conn: Option<BackendConn>,
    return_to: Option<(Arc<Pool>, Key)>,
}

impl PooledConn {
    /// Wraps a connection. Without a `pool`, it is used for this request only.
    pub fn new(conn: BackendConn, key: Key, pick: Option<Pick>, is_new: bool, pool: Option<&Arc<Pool>>) -> Self {
        if let Some((pool, shared_conn)) = pool.filter(|_| is_new).and_then(|pool| Some((pool, conn.share()?))) {
            pool.put(key.clone(), shared_conn);
        }
        let (address, return_to) = (key.0, pool.filter(|_| !key.1.h2).map(|pool| (Arc::clone(pool), key)));
        Self { address, pick, is_new, conn: Some(conn), return_to }
    }

    /// Polls something that depends on this connection. An HTTP/1.1 connection only makes progress here, so only its
    /// socket needs to wake the task.
    pub fn poll_with<T>(&mut self, cx: &mut Context<'_>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let Some(BackendConn::Http1(_, task)) = &mut self.conn else { return poll(cx) };
        task.poll_for(cx, || {
            tokio::task::unconstrained(poll_fn(&mut poll)).poll_unpin(&mut Context::from_waker(Waker::noop()))
        })
    }

    /// Queues a request. Its response must be polled through [`Self::poll_with`].
    pub fn send(&mut self, request: Request<RequestBody>) -> BoxFuture<'static, hyper::Result<Response<Incoming>>> {
        match self.conn.as_mut().expect("connection is present until drop") {
            BackendConn::Http1(sender, _) => sender.send_request(request).boxed(),
            BackendConn::Http2(sender, _) => sender.send_request(request).boxed(),
        }
    }
}

impl Drop for PooledConn {
    fn drop(&mut self) {
        if let (Some(mut conn), Some((pool, key))) = (self.conn.take(), self.return_to.take())
            && conn.finish()
        {
            pool.put(key, conn);
        }
    }
}
