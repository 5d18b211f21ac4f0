//! Bodies on their way, in both directions.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Response, StatusCode};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::lines::Lent;
use super::log::Visit;

/// A request with a longer body is not mirrored.
const MIRRORED: usize = 1 << 20;

type Next = Poll<Option<io::Result<Frame<Bytes>>>>;

/// A request's.
pub(super) enum Question {
    /// All there, so that it can be sent again.
    Whole(Bytes),
    Coming(Box<Coming>),
}

pub(super) struct Coming {
    body: Incoming,
    /// How many more bytes are allowed.
    pub left: u64,
    pub progress: Arc<Progress>,
    /// Who wants a copy when it is whole.
    pub mirrors: Vec<oneshot::Sender<Bytes>>,
    copy: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Progress {
    /// Something was sent since this was last cleared.
    pub moved: AtomicBool,
    pub too_long: AtomicBool,
    /// It is the client that has failed.
    pub broken: AtomicBool,
}

impl Question {
    pub fn of(body: Incoming) -> Self {
        if body.is_end_stream() {
            return Self::Whole(Bytes::new());
        }
        Self::Coming(Box::new(Coming {
            body,
            left: u64::MAX,
            progress: Arc::default(),
            mirrors: Vec::new(),
            copy: Vec::new(),
        }))
    }
}

impl Coming {
    fn next(&mut self, cx: &mut Context<'_>) -> Next {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose();
        let frame =
            frame.inspect_err(|_| self.progress.broken.store(true, Ordering::Relaxed)).map_err(io::Error::other)?;
        let data = frame.as_ref().and_then(Frame::data_ref);
        if let Some(data) = data {
            self.progress.moved.store(true, Ordering::Relaxed);
            self.progress.too_long.store(data.len() as u64 > self.left, Ordering::Relaxed);
            self.left = self.left.checked_sub(data.len() as u64).ok_or(io::Error::from(io::ErrorKind::FileTooLarge))?;
            if self.mirrors.is_empty() || self.copy.len() + data.len() > MIRRORED {
                self.mirrors.clear();
            } else {
                self.copy.extend_from_slice(data);
            }
        }
        if data.is_none() || self.body.is_end_stream() {
            let copy = Bytes::from(std::mem::take(&mut self.copy));
            self.mirrors.drain(..).for_each(|mirror| drop(mirror.send(copy.clone())));
        }
        Poll::Ready(frame.map(Ok))
    }
}

fn at_once(bytes: &mut Bytes) -> Next {
    Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
}

impl Body for Question {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Next {
        match self.get_mut() {
            Self::Whole(bytes) => at_once(bytes),
            Self::Coming(coming) => coming.next(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Coming(coming) => coming.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Coming(coming) => coming.body.size_hint(),
        }
    }
}

/// An answer's: a backend's, or the gateway's own text.
#[derive(Default)]
pub(super) struct Answer {
    text: Bytes,
    pub backend: Option<Box<Backend>>,
    pub visit: Option<Box<Visit>>,
}

pub(super) struct Backend {
    // Before the body, whose being dropped would have the line closed.
    pub line: Lent,
    body: Incoming,
    deadline: Option<Pin<Box<Sleep>>>,
    silence: Option<Duration>,
    /// Runs while it is the backend that is waited for, and not the client.
    silent: Option<Pin<Box<Sleep>>>,
}

impl Answer {
    pub fn own(status: u16, text: impl Into<Bytes>) -> Response<Self> {
        let mut answer = Response::new(Self { text: text.into(), ..Self::default() });
        *answer.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        answer
    }

    pub fn of(body: Incoming, line: Lent, deadline: Option<Instant>, silence: Option<Duration>) -> Self {
        let deadline = deadline.map(|at| Box::pin(sleep_until(at)));
        Self { backend: Some(Box::new(Backend { line, body, deadline, silence, silent: None })), ..Self::default() }
    }
}

impl Backend {
    fn next(&mut self, cx: &mut Context<'_>) -> Next {
        if let Poll::Ready(frame) = self.line.with(cx, |cx| Pin::new(&mut self.body).poll_frame(cx)) {
            self.silent = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)));
        }
        if self.silent.is_none() {
            self.silent = self.silence.map(|silence| Box::pin(sleep(silence)));
        }
        let is_late = self.deadline.iter_mut().chain(&mut self.silent).any(|timer| timer.as_mut().poll(cx).is_ready());
        if is_late { Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into()))) } else { Poll::Pending }
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Next {
        let Self { text, backend, visit } = self.get_mut();
        let frame = ready!(backend.as_mut().map_or_else(|| at_once(text), |backend| backend.next(cx)));
        match (visit, &frame) {
            (Some(visit), Some(Ok(frame))) => visit.bytes += frame.data_ref().map_or(0, Bytes::len),
            (Some(visit), Some(Err(error))) => visit.error = Some(error.to_string()),
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.backend.as_ref().map_or(self.text.is_empty(), |backend| backend.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.backend
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(self.text.len() as u64), |backend| backend.body.size_hint())
    }
}
