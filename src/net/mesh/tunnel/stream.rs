//! Adapts the request and response bodies of an HTTP/2 exchange into one byte stream.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum time for written data to be sent after the stream is dropped.
const LINGER_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct H2Stream {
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
        self.out()?;
        let Self { incoming: Some(incoming), unread, .. } = &mut *self else { return Poll::Ready(Ok(())) };
        while unread.is_empty() {
            let Some(data) = ready!(incoming.poll_data(cx)) else { return Poll::Ready(Ok(())) };
            *unread = data.map_err(broken)?;
            incoming.flow_control().release_capacity(unread.len()).map_err(broken)?;
        }
        buffer.put_slice(&unread.split_to(unread.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for H2Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let out = self.out()?;
        out.reserve_capacity(bytes.len());
        while out.capacity() == 0 && !bytes.is_empty() {
            ready!(out.poll_capacity(cx)).ok_or(io::ErrorKind::BrokenPipe)?.map_err(broken)?;
        }
        // h2 buffers data beyond the capacity, and grants no more until it has been sent.
        let length = bytes.len().min(super::line::MAX_FRAME_BYTES as usize);
        Poll::Ready(out.send_data(Bytes::copy_from_slice(&bytes[..length]), false).map(|()| length).map_err(broken))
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
