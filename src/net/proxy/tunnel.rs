//! Bidirectional copying between a TCP connection and a mesh stream, with chunked framing.
//!
//! A mesh stream ends the same way whether its sender finished, was reset or lost its node. Bytes are therefore sent in
//! chunks with a two-byte big-endian length prefix, and an empty chunk signals that the sender has finished
//! (half-close). If the stream ends without one, the connection is reset, so a truncated response is never mistaken for
//! a complete one.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::poll_fn;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf as NearReader;

use skein_io::Stream;

use super::relay::{finish, reset, write_all};

/// Read size in bytes, including the header.
const CHUNK_BYTES: usize = 64 * 1024;
/// Size of a chunk's length prefix.
const HEADER_BYTES: usize = 2;
/// The empty chunk that marks the end of the stream.
const END: [u8; HEADER_BYTES] = [0; HEADER_BYTES];

thread_local! {
    /// One buffer per thread serves all connections, because it is never held across an await.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]);
}

/// Copies in both directions. An error, or dropping the future, aborts the stream, and the remote node resets its
/// connection.
pub(super) async fn tunnel(local: &mut TcpStream, remote: Stream) -> io::Result<()> {
    let (mut from_local, to_local) = local.split();
    let (reader, writer) = split(remote);
    let copied = tokio::try_join!(outward(&mut from_local, writer), inward(reader, to_local.as_ref()));
    if copied.is_err() {
        reset(local);
    }
    copied.map(|_| ())
}

/// The result of one copy attempt.
enum Copied {
    /// Everything read was written.
    Whole,
    /// The sender has finished.
    End,
    /// The receiver would block; these bytes remain to be written.
    Rest(Vec<u8>),
}

async fn outward(local: &mut NearReader<'_>, mut remote: WriteHalf<Stream>) -> io::Result<()> {
    loop {
        // Reading consumes the task's coop budget, so two fast peers cannot starve other tasks on this thread.
        match poll_fn(|cx| send_some(cx, local, &mut remote)).await? {
            Copied::Whole => {}
            Copied::End => {
                remote.write_all(&END).await?;
                return remote.shutdown().await;
            }
            Copied::Rest(rest) => remote.write_all(&rest).await?,
        }
    }
}

fn send_some(
    cx: &mut Context<'_>,
    local: &mut NearReader<'_>,
    remote: &mut WriteHalf<Stream>,
) -> Poll<io::Result<Copied>> {
    BUFFER.with_borrow_mut(|buffer| {
        let mut space = ReadBuf::new(&mut buffer[HEADER_BYTES..]);
        let Poll::Ready(read) = Pin::new(local).poll_read(cx, &mut space) else {
            // No more input for now, so flush the stream. If the flush is pending, it wakes this task again.
            let flushed = Pin::new(remote).poll_flush(cx);
            return if let Poll::Ready(Err(e)) = flushed { Poll::Ready(Err(e)) } else { Poll::Pending };
        };
        read?;
        let length = space.filled().len();
        if length == 0 {
            return Poll::Ready(Ok(Copied::End));
        }
        let header = u16::try_from(length).expect("a chunk and its header fit the 64 KiB buffer");
        buffer[..HEADER_BYTES].copy_from_slice(&header.to_be_bytes());
        let mut rest = &buffer[..HEADER_BYTES + length];
        while !rest.is_empty() {
            match Pin::new(&mut *remote).poll_write(cx, rest) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => rest = &rest[written..],
                Poll::Ready(Err(e)) => return Poll::Ready(Err(e)),
                Poll::Pending => return Poll::Ready(Ok(Copied::Rest(rest.to_vec()))),
            }
        }
        Poll::Ready(Ok(Copied::Whole))
    })
}

async fn inward(mut remote: ReadHalf<Stream>, local: &TcpStream) -> io::Result<()> {
    let mut decoder = ChunkDecoder::default();
    loop {
        match poll_fn(|cx| receive_some(cx, &mut remote, &mut decoder, local)).await? {
            Copied::Rest(rest) => write_all(local, &rest).await?,
            _ => tokio::task::consume_budget().await,
        }
        if decoder.ended {
            return finish(local);
        }
    }
}

fn receive_some(
    cx: &mut Context<'_>,
    remote: &mut ReadHalf<Stream>,
    decoder: &mut ChunkDecoder,
    local: &TcpStream,
) -> Poll<io::Result<Copied>> {
    BUFFER.with_borrow_mut(|buffer| {
        let mut space = ReadBuf::new(buffer);
        ready!(Pin::new(remote).poll_read(cx, &mut space))?;
        let read = space.filled().len();
        if read == 0 {
            let what = "the stream from the other node was aborted";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, what)));
        }
        let length = decoder.unpack(&mut buffer[..read]);
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            match local.try_write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Poll::Ready(Ok(Copied::Rest(rest.to_vec()))),
                Err(e) => return Poll::Ready(Err(e)),
            }
        }
        Poll::Ready(Ok(Copied::Whole))
    })
}

/// Incremental decoder for the chunked framing.
#[derive(Debug, Default)]
pub(super) struct ChunkDecoder {
    /// Remaining bytes of the current chunk.
    left: usize,
    /// The first byte of a header that was split across reads.
    half: Option<u8>,
    /// Whether the final chunk has arrived. Anything after it is ignored.
    pub ended: bool,
}

impl ChunkDecoder {
    /// Moves the payload of all chunks in `buffer` to its front and returns its length.
    pub fn unpack(&mut self, buffer: &mut [u8]) -> usize {
        let (mut read, mut written) = (0, 0);
        while read < buffer.len() && !self.ended {
            if self.left == 0 {
                let byte = buffer[read];
                read += 1;
                match self.half.take() {
                    None => self.half = Some(byte),
                    Some(first) => {
                        self.left = usize::from(u16::from_be_bytes([first, byte]));
                        self.ended = self.left == 0;
                    }
                }
                continue;
            }
            let length = self.left.min(buffer.len() - read);
            buffer.copy_within(read..read + length, written);
            (read, written) = (read + length, written + length);
            self.left -= length;
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unpack_in(step: usize, packed: &[u8]) -> (Vec<u8>, bool) {
        let (mut decoder, mut whole) = (ChunkDecoder::default(), Vec::new());
        for part in packed.chunks(step) {
            let mut part = part.to_vec();
            let length = decoder.unpack(&mut part);
            whole.extend(&part[..length]);
        }
        (whole, decoder.ended)
    }

    #[test]
    fn chunks_decode_at_any_read_size() {
        let packed = [&[0, 3][..], b"abc", &[0, 1], b"d", &[1, 0], &[b'x'; 256], &[0, 0], b"late"].concat();
        let expected = [b"abcd".as_slice(), &[b'x'; 256]].concat();
        for step in 1..packed.len() {
            assert_eq!(unpack_in(step, &packed), (expected.clone(), true), "in steps of {step}");
        }
        assert_eq!(unpack_in(2, &packed[..6]), (b"abc".to_vec(), false));
    }
}
