//! Length-prefixed frames: a length, four bytes big-endian, followed by that many bytes.

use std::io::{self, ErrorKind, Read};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_util::codec::LengthDelimitedCodec;

/// The size limit of one protocol's frames. Readers check it before they allocate, and never read ahead.
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    /// Maximum size of a frame, without its prefix.
    pub max_bytes: usize,
    /// Creates the protocol's error for a frame of this many bytes, which is over the limit.
    pub too_large: fn(usize) -> io::Error,
}

impl Framing {
    /// Creates a framing that refuses a larger frame with [`ErrorKind::InvalidData`].
    pub const fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            too_large: |length| io::Error::new(ErrorKind::InvalidData, format!("frame too large: {length} bytes")),
        }
    }

    /// Encodes the prefix of a frame of `length` bytes. Fails only if the length does not fit in it.
    pub fn prefix(length: usize) -> io::Result<[u8; 4]> {
        u32::try_from(length).map(u32::to_be_bytes).map_err(io::Error::other)
    }

    /// Returns a frame of the bytes that `fill` appends, without copying them.
    pub fn encode(fill: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<Vec<u8>> {
        let mut frame = vec![0; 4];
        fill(&mut frame)?;
        let prefix = Self::prefix(frame.len() - 4)?;
        frame[..4].copy_from_slice(&prefix);
        Ok(frame)
    }

    /// Decodes a prefix and checks it against the limit.
    pub fn length(self, prefix: [u8; 4]) -> io::Result<usize> {
        self.check(u32::from_be_bytes(prefix) as usize)
    }

    /// Sends a frame in one write, and flushes. Sends nothing if it is over the limit.
    pub async fn write(self, stream: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> io::Result<()> {
        stream.write_all(&[&Self::prefix(self.check(body.len())?)?, body].concat()).await?;
        stream.flush().await
    }

    /// Reads a frame. The end of the stream is [`ErrorKind::UnexpectedEof`].
    pub async fn read(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
        self.next(stream).await?.ok_or_else(|| ErrorKind::UnexpectedEof.into())
    }

    /// Reads a frame, or returns `None` if the stream ends before its prefix does.
    pub async fn next(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
        let mut body = match stream.read_u32().await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            length => vec![0; self.check(length? as usize)?],
        };
        stream.read_exact(&mut body).await?;
        Ok(Some(body))
    }

    /// Like [`Self::read`], for a blocking stream.
    pub fn read_blocking(self, stream: &mut dyn Read) -> io::Result<Vec<u8>> {
        let mut prefix = [0; 4];
        stream.read_exact(&mut prefix)?;
        let mut body = vec![0; self.length(prefix)?];
        stream.read_exact(&mut body)?;
        Ok(body)
    }

    /// Returns a codec for the same frames, which reads ahead and has errors of its own.
    pub fn codec(self) -> LengthDelimitedCodec {
        LengthDelimitedCodec::builder().max_frame_length(self.max_bytes).new_codec()
    }

    fn check(self, length: usize) -> io::Result<usize> {
        if length <= self.max_bytes { Ok(length) } else { Err((self.too_large)(length)) }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const FRAMING: Framing = Framing::new(3);

    #[tokio::test]
    async fn readers_agree_and_leave_the_rest() {
        for (bytes, expected, rest) in [
            ("\0\0\0\0x", Ok(""), "x"),
            ("\0\0\0\x03abcx", Ok("abc"), "x"),
            ("\0\0\0\x04abcd", Err(ErrorKind::InvalidData), "abcd"),
            ("\x7f\0\0\0", Err(ErrorKind::InvalidData), ""),
            ("\0\0\0\x03", Err(ErrorKind::UnexpectedEof), ""),
            ("\0\0", Err(ErrorKind::UnexpectedEof), ""),
            ("", Err(ErrorKind::UnexpectedEof), ""),
        ] {
            let (mut one, mut other) = (bytes.as_bytes(), bytes.as_bytes());
            for read in [FRAMING.read(&mut one).await, FRAMING.read_blocking(&mut other)] {
                assert_eq!(read.map_err(|error| error.kind()), expected.map(Vec::from), "{bytes:?}");
            }
            assert_eq!([one, other], [rest.as_bytes(); 2], "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn stream_may_end_between_frames_only() {
        assert_eq!(FRAMING.next(&mut &b""[..]).await.unwrap(), None);
        assert!(FRAMING.next(&mut &b"\0\0\0\x02a"[..]).await.is_err());
    }

    #[tokio::test]
    async fn writers_agree_and_an_oversized_frame_is_not_sent() {
        let mut sent = Vec::new();
        FRAMING.write(&mut sent, b"abc").await.unwrap();
        assert!(FRAMING.write(&mut sent, b"abcd").await.is_err());
        assert_eq!(sent, b"\0\0\0\x03abc");
        assert_eq!(Framing::encode(|frame| Write::write_all(frame, b"abc")).unwrap(), sent);
    }
}
