//! A read buffer for rustls, which asks its socket for only 4 KiB at a time.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

use super::line::MAX_FRAME_BYTES;

/// Bytes that were read from a socket but not yet asked for. Holds no memory while there are none.
#[derive(Default)]
pub(super) struct ReadAhead {
    bytes: Vec<u8>,
    consumed: usize,
}

impl ReadAhead {
    pub fn poll_read(
        &mut self,
        socket: &mut TcpStream,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.consumed == self.bytes.len() {
            // h2 reads until the socket is empty. Yielding lets the streams pass their data on while it is still in the
            // processor's cache.
            if std::mem::take(self).consumed >= MAX_FRAME_BYTES as usize {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            ready!(socket.poll_read_ready(cx))?;
            let mut bytes = Vec::with_capacity(MAX_FRAME_BYTES as usize);
            ready!(poll_read_buf(Pin::new(socket), cx, &mut bytes))?;
            self.bytes = bytes;
        }
        let unread = &self.bytes[self.consumed..];
        let length = unread.len().min(out.remaining());
        out.put_slice(&unread[..length]);
        self.consumed += length;
        Poll::Ready(Ok(()))
    }
}
