//! Calls: streams that start with a header stating their purpose. The header is a two-byte big-endian length followed
//! by JSON.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use libp2p::Stream as Raw;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};
use tracing::debug;

use skein_io::{Call, Stream};

use super::link::{Link, Purpose, Slot};
use super::{Event, limits};

/// Opens a call on a connection. The header is sent with the stream's negotiation, without waiting for a round trip.
///
/// # Errors
/// Fails if the connection has closed or has too many open calls.
pub(super) async fn open(link: &Arc<Link>, call: &Call) -> io::Result<Stream> {
    let busy = || io::Error::new(io::ErrorKind::QuotaExceeded, "too many calls to this node are open");
    let header = encode_header(call)?;
    let slot = link.reserve_outbound().ok_or_else(busy)?;
    let mut stream = link.open(Purpose::Call).await?.compat();
    stream.write_all(&header).await?;
    stream.flush().await?;
    Ok(Box::new(CallStream { stream, link: link.clone(), _slot: slot, broken: None, blocked_in: None }))
}

fn encode_header(call: &Call) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(call)?;
    if json.len() > limits::MAX_CALL_HEADER_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the call header is too long"));
    }
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    Ok([length.to_be_bytes().as_slice(), &json].concat())
}

/// Accepts an incoming call if it is well-formed and the caller may make it.
pub(super) async fn accept(link: Arc<Link>, slot: Slot, stream: Raw, events: mpsc::Sender<Event>) {
    let (from, address) = (link.node, link.address.map(|address| address.ip()));
    let mut stream = CallStream { stream: stream.compat(), link, _slot: slot, broken: None, blocked_in: None };
    let header = tokio::time::timeout(limits::CALL_HEADER_TIMEOUT, read_header(&mut stream)).await;
    match header.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(call) if stream.link.member.load().is_some() || matches!(call, Call::Join) => {
            let stream = Box::new(stream);
            let _ = events.send(Event::Call { from, address, call, stream }).await;
        }
        Ok(_) => debug!(peer = ?from, "refused a call from an unknown peer"),
        Err(error) => debug!(peer = ?from, %error, "dropped a call with an invalid header"),
    }
}

async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Call> {
    let length = usize::from(stream.read_u16().await?);
    if length > limits::MAX_CALL_HEADER_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the call header is too long"));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// The stream of a call. Received data counts as activity on its connection.
struct CallStream {
    stream: Compat<Raw>,
    link: Arc<Link>,
    _slot: Slot,
    /// The first read error. A failed negotiation shows up in the first read, and multistream-select panics if the
    /// stream is used after that.
    broken: Option<io::ErrorKind>,
    blocked_in: Option<u64>,
}

impl CallStream {
    fn usable(&mut self) -> io::Result<Pin<&mut Compat<Raw>>> {
        self.broken.map_or(Ok(Pin::new(&mut self.stream)), |kind| Err(kind.into()))
    }
}

impl AsyncRead for CallStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.usable()?.poll_read(cx, buffer)).inspect_err(|error| self.broken = Some(error.kind()))?;
        if buffer.filled().len() > before {
            self.link.record_activity();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CallStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.usable()?;
        let Self { link, stream, blocked_in, .. } = &mut *self;
        link.poll_write_paced(cx, stream, blocked_in, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.usable()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.usable()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn headers_round_trip_and_malformed_ones_are_refused() {
        let call = Call::Tcp("10.240.1.2:80".parse().unwrap());
        assert_eq!(read_header(&mut encode_header(&call).unwrap().as_slice()).await.unwrap(), call);
        for bytes in [&[0xff, 0xff, 1][..], &[0, 2, b'{', b'}'], &[0, 9, b'"'], &[]] {
            assert!(read_header(&mut &*bytes).await.is_err());
        }
    }
}
