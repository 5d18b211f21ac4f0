//! Connections to backends, kept for the next request.
//!
//! One of HTTP/1.1 has no task: the request that has it drives it. That spares each request two changes of task, and an idle one
//! costs no wake-up.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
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

use skein_io::Stream;
use skein_routing::http::Upstream;

use crate::proxy::shared::{Shared, lock};
use crate::proxy::target::Pick;

use super::bodies::Question;
use super::connection::BUFFER;

/// How many are kept in all.
const MOST: usize = 1_024;
/// For how long, at least.
const KEPT: Duration = Duration::from_secs(30);
/// Servers close idle connections after as little as two seconds. A request that cannot be repeated does not risk meeting that.
const FRESH: Duration = Duration::from_secs(1);
/// Requests at once on one of HTTP/2: what every server is asked to allow.
const STREAMS: usize = 100;

pub(super) enum Line {
    One(http1::SendRequest<Question>, Option<BoxFuture<'static, ()>>),
    /// With what counts those who have it.
    Two(http2::SendRequest<Question>, Arc<()>),
}

impl Line {
    pub async fn open(stream: Stream, h2: bool) -> hyper::Result<Self> {
        if h2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // With room for all streams one client that does not read holds up no other.
            builder
                .initial_stream_window_size(256 << 10)
                .initial_connection_window_size((256 << 10) * (STREAMS as u32 + 1));
            let (sender, connection) =
                builder.max_header_list_size(BUFFER as u32).handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            return Ok(Self::Two(sender, Arc::default()));
        }
        let (sender, connection) =
            http1::Builder::new().title_case_headers(true).max_buf_size(BUFFER).handshake(TokioIo::new(stream)).await?;
        // What goes wrong the request hears.
        Ok(Self::One(sender, Some(connection.with_upgrades().map(drop).boxed())))
    }

    fn drive(&mut self, cx: &mut Context<'_>) {
        if let Self::One(_, connection) = self {
            connection.take_if(|connection| connection.poll_unpin(cx).is_ready());
        }
    }

    /// Tells whether it would take a request now; notices that the backend has closed it.
    fn is_ready(&mut self) -> bool {
        let ready = poll_fn(|cx| {
            self.drive(cx);
            Poll::Ready(match self {
                Self::One(sender, _) => sender.is_ready(),
                Self::Two(sender, _) => sender.is_ready(),
            })
        });
        // A task that has used up its turn would be told that there is nothing to read.
        tokio::task::unconstrained(ready).now_or_never() == Some(true)
    }

    fn share(&self) -> Option<Self> {
        let Self::Two(sender, users) = self else { return None };
        (sender.is_ready() && Arc::strong_count(users) <= STREAMS).then(|| Self::Two(sender.clone(), Arc::clone(users)))
    }
}

pub(super) type Key = (SocketAddrV4, Upstream);

#[derive(Default)]
pub(super) struct Pool(Mutex<Idle>);

#[derive(Default)]
struct Idle {
    /// The one that was used last is last.
    lines: BTreeMap<Key, Vec<(Instant, Line)>>,
    count: usize,
}

impl Pool {
    pub fn take(&self, key: &Key, repeatable: bool) -> Option<Line> {
        let Idle { lines, count } = &mut *lock(&self.0);
        let lines = lines.get_mut(key)?;
        if key.1.h2 {
            return lines.iter_mut().find_map(|(used, line)| line.share().inspect(|_| *used = Instant::now()));
        }
        loop {
            let (_, mut line) = lines.pop_if(|(used, _)| repeatable || used.elapsed() < FRESH)?;
            *count -= 1;
            if line.is_ready() {
                return Some(line);
            }
        }
    }

    fn put(&self, key: Key, line: Line) {
        let mut idle = lock(&self.0);
        if idle.count < MOST {
            idle.count += 1;
            idle.lines.entry(key).or_default().push((Instant::now(), line));
        }
    }

    pub fn tidy(&self) {
        let Idle { lines, count } = &mut *lock(&self.0);
        lines.values_mut().for_each(|lines| lines.retain_mut(|(used, line)| used.elapsed() < KEPT && line.is_ready()));
        lines.retain(|_, lines| !lines.is_empty());
        *count = lines.values().map(Vec::len).sum();
    }
}

/// A line that a request has. It goes back when dropped, if request and answer are whole.
pub(super) struct Lent {
    pub address: SocketAddrV4,
    pub pick: Option<Pick>,
    pub is_new: bool,
    line: Option<Line>,
    home: Option<(Arc<Shared>, Upstream)>,
}

impl Lent {
    /// Without a `pool` it is this request's alone.
    pub fn new(
        line: Line,
        (address, upstream): Key,
        pick: Option<Pick>,
        is_new: bool,
        pool: Option<&Arc<Shared>>,
    ) -> Self {
        if let Some((shared, twin)) = pool.filter(|_| is_new).and_then(|shared| Some((shared, line.share()?))) {
            shared.gateway.lines.put((address, upstream.clone()), twin);
        }
        let home = pool.filter(|_| !upstream.h2).map(|shared| (Arc::clone(shared), upstream));
        Self { address, pick, is_new, line: Some(line), home }
    }

    /// Polls something that comes by this line. One of HTTP/1.1 moves only here, so it need not wake anybody but through its socket.
    pub fn with<T>(&mut self, cx: &mut Context<'_>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let Some(line @ Line::One(..)) = &mut self.line else { return poll(cx) };
        let mut quiet = || {
            std::pin::pin!(tokio::task::unconstrained(poll_fn(&mut poll))).poll(&mut Context::from_waker(Waker::noop()))
        };
        let first = quiet();
        if first.is_ready() {
            return first;
        }
        line.drive(cx);
        quiet()
    }

    pub fn send(&mut self, request: Request<Question>) -> impl Future<Output = io::Result<Response<Incoming>>> + Unpin {
        let mut answer = match self.line.as_mut().expect("it is there until it is dropped") {
            Line::One(sender, _) => sender.send_request(request).boxed(),
            Line::Two(sender, _) => sender.send_request(request).boxed(),
        };
        poll_fn(move |cx| self.with(cx, |cx| answer.poll_unpin(cx)).map_err(io::Error::other))
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let (Some(mut line), Some((shared, upstream))) = (self.line.take(), self.home.take())
            && line.is_ready()
        {
            shared.gateway.lines.put((self.address, upstream), line);
        }
    }
}
