//! A client's TLS connection. It holds the connection permit, even after an upgrade, and closes with a lingering close
//! so that the client can read everything sent to it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::WaitForCancellationFutureOwned;

use skein_io::conn_limits::ConnPermit;

/// Time that a client gets to close its side after the server has closed its own.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes read and discarded while lingering.
const MAX_LINGER_BYTES: u64 = 16 << 20;

/// A client connection.
pub struct Socket {
    /// `None` only during drop.
    stream: Option<TlsStream<TcpStream>>,
    permit: Arc<ConnPermit>,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Whether the client has closed the connection.
    peer_closed: bool,
}

impl Socket {
    /// Wraps a connection that has completed its handshake.
    pub fn new(stream: TlsStream<TcpStream>, permit: Arc<ConnPermit>) -> Self {
        let evicted = Box::pin(permit.ended.clone().cancelled_owned());
        Self { stream: Some(stream), permit, evicted, peer_closed: false }
    }

    fn stream(&mut self) -> Pin<&mut TlsStream<TcpStream>> {
        Pin::new(self.stream.as_mut().expect("the stream is only taken on drop"))
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.evicted.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let (capacity, before) = (buffer.remaining(), buffer.filled().len());
        let done = std::task::ready!(self.stream().poll_read(cx, buffer));
        self.peer_closed |= done.is_err() || capacity > 0 && buffer.filled().len() == before;
        Poll::Ready(done)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

impl Drop for Socket {
    /// Closing a socket while the client is still sending makes the kernel reset it, and the client may lose unread
    /// data. So shut down the write side first, then drain the client's input.
    fn drop(&mut self) {
        let Some(mut stream) = self.stream.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.peer_closed || self.permit.ended.is_cancelled() {
            return;
        }
        let permit = Arc::clone(&self.permit);
        runtime.spawn(async move {
            let drain = async {
                stream.shutdown().await?;
                let (stream, _) = stream.into_inner();
                tokio::io::copy(&mut stream.take(MAX_LINGER_BYTES), &mut tokio::io::sink()).await
            };
            tokio::select! {
                _ = tokio::time::timeout(LINGER_TIMEOUT, drain) => {}
                () = permit.ended.cancelled() => {}
            }
        });
    }
}
