//! Adapts the request and response bodies of an HTTP/2 exchange into one byte stream.

#![allow(clippy::disallowed_methods)]

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use skein_io::Stream;

/// Maximum time for written data to be sent after the stream is dropped.
const LINGER_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of bytes that one write copies.
const MAX_WRITE_BYTES: usize = 128 << 10;

pub(crate) struct H2Stream {
    incoming: Option<RecvStream>,
    unread: Bytes,
    out: Out,
    finished: bool,
}

enum Out {
    /// The response headers are sent on first use, in one packet with the first bytes.
    Pending(SendResponse<Bytes>),
    Open(SendStream<Bytes>),
}

impl H2Stream {
    pub fn of_caller(incoming: RecvStream, out: SendStream<Bytes>) -> Self {
        Self { incoming: Some(incoming), unread: Bytes::new(), out: Out::Open(out), finished: false }
    }

    pub fn of_callee(incoming: RecvStream, respond: SendResponse<Bytes>) -> Self {
        Self { incoming: Some(incoming), unread: Bytes::new(), out: Out::Pending(respond), finished: false }
    }

    /// Returns `stream` as this type, if it runs over a tunnel connection.
    pub fn downcast(stream: &mut Stream) -> Option<&mut Self> {
        (&mut **stream as &mut dyn Any).downcast_mut()
    }

    /// Takes the next bytes without copying them. They are empty at the end of the stream.
    pub fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        self.out()?;
        while self.unread.is_empty()
            && let Some(incoming) = &mut self.incoming
            && let Some(data) = ready!(incoming.poll_data(cx))
        {
            self.unread = data.map_err(broken)?;
            incoming.flow_control().release_capacity(self.unread.len()).map_err(broken)?;
        }
        Poll::Ready(Ok(std::mem::take(&mut self.unread)))
    }

    /// Waits until there is room to send, and then sends the `length` bytes that `data` returns without copying them.
    pub fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        length: usize,
        data: impl FnOnce() -> Bytes,
    ) -> Poll<io::Result<()>> {
        let out = self.out()?;
        out.reserve_capacity(length);
        while out.capacity() == 0 && length > 0 {
            ready!(out.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(broken)?;
        }
        // h2 buffers data beyond the capacity, and grants no more until it has been sent.
        Poll::Ready(out.send_data(data(), false).map_err(broken))
    }

    fn out(&mut self) -> io::Result<&mut SendStream<Bytes>> {
        if let Out::Pending(respond) = &mut self.out {
            self.out = Out::Open(respond.send_response(hyper::Response::new(()), false).map_err(broken)?);
        }
        if let Out::Open(out) = &mut self.out { Ok(out) } else { Err(io::ErrorKind::NotConnected.into()) }
    }
}

fn broken(error: h2::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}

impl AsyncRead for H2Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut data = ready!(self.poll_receive(cx))?;
        buffer.put_slice(&data.split_to(data.len().min(buffer.remaining())));
        self.unread = data;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for H2Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let length = bytes.len().min(MAX_WRITE_BYTES);
        self.poll_send(cx, length, || Bytes::copy_from_slice(&bytes[..length])).map_ok(|()| length)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.finished = true;
        // Ignore the error: the peer may have received all it needs and closed the stream.
        Poll::Ready(self.out().map(|out| drop(out.send_data(Bytes::new(), true))))
    }
}

impl Drop for H2Stream {
    /// Keeps the stream alive in the background. h2 resets a stream that is dropped before both sides have ended it,
    /// which discards unsent data.
    fn drop(&mut self) {
        if let Some(mut incoming) = self.incoming.take().filter(|incoming| self.finished && !incoming.is_end_stream()) {
            tokio::spawn(tokio::time::timeout(LINGER_TIMEOUT, async move { incoming.data().await }));
        }
    }
}
