//! One HTTP/1.1 connection. Its stream and body types are concrete, so that hyper's client is compiled once.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HeaderValue, USER_AGENT};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

use crate::{Error, Sink};

const AGENT: &str = concat!("skein/", env!("CARGO_PKG_VERSION"));
const FRAME_BYTES: usize = 64 << 10;

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Set whenever a part of a body moves.
pub(crate) type Progress = Arc<AtomicBool>;

/// Sends a request as it is on a stream that the caller has opened, such as to a pod.
///
/// # Errors
/// Fails unless a whole response of at most `max_bytes` arrives.
pub async fn exchange(
    stream: Box<dyn Duplex>,
    request: Request<Bytes>,
    max_bytes: usize,
) -> Result<Response<Bytes>, Error> {
    let ((head, body), progress) = (request.into_parts(), Progress::default());
    let mut connection = Connection::open(stream).await?;
    let (head, body) = connection.send(head, &[body], &progress).await?.into_parts();
    Ok(Response::from_parts(head, receive(body, max_bytes, None, &progress).await?))
}

/// A connection, which closes when it is dropped.
pub(crate) struct Connection {
    sender: SendRequest<Upload>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl Connection {
    pub async fn open(stream: Box<dyn Duplex>) -> Result<Self, Error> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { sender, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub async fn send(
        &mut self,
        mut head: Parts,
        body: &[Bytes],
        progress: &Progress,
    ) -> Result<Response<Incoming>, Error> {
        let reversed = body.iter().rev().filter(|part| !part.is_empty()).cloned().collect();
        let upload = Upload { reversed, progress: Arc::clone(progress) };
        head.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        // hyper omits the length of an empty body, and S3 requires it.
        if head.method == Method::PUT {
            head.headers.insert(CONTENT_LENGTH, upload.size_hint().lower().into());
        }
        self.sender.ready().await?;
        Ok(self.sender.send_request(Request::from_parts(head, upload)).await?)
    }
}

/// Reads a body into `sink`, or else returns it.
pub(crate) async fn receive(
    mut body: Incoming,
    max_bytes: usize,
    mut sink: Option<Sink<'_>>,
    progress: &Progress,
) -> Result<Bytes, Error> {
    let (mut kept, mut left) = (Vec::new(), max_bytes);
    while let Some(frame) = body.frame().await {
        progress.store(true, Ordering::Relaxed);
        let data = frame?.into_data().unwrap_or_default();
        left = left.checked_sub(data.len()).ok_or(Error::TooLarge)?;
        match &mut sink {
            Some(sink) => sink.write_all(&data).map_err(Error::Sink)?,
            None => kept.extend_from_slice(&data),
        }
    }
    Ok(kept.into())
}

/// A request body that records when it is consumed.
struct Upload {
    reversed: Vec<Bytes>,
    progress: Progress,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(mut part) = self.reversed.pop() else { return Poll::Ready(None) };
        if part.len() > FRAME_BYTES {
            self.reversed.push(part.split_off(FRAME_BYTES));
        }
        self.progress.store(true, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.reversed.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.reversed.iter().map(|part| part.len() as u64).sum())
    }
}
