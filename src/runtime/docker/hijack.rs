//! Hijacked daemon connections, which carry a process's stdio.
//!
//! bollard can open them too, but it distinguishes raw terminal output from Docker's frames by the first byte, so some
//! terminal output breaks it.

use std::io::Cursor;

use bytes::{Buf as _, BytesMut};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio_util::codec::Decoder;

use skein_io::Frame;
use skein_io::task;

use super::error::{Error, reason};

/// Maximum number of payload bytes emitted as one frame.
const MAX_CHUNK_BYTES: usize = 1 << 20;

/// A connection that was upgraded to a process's stdio.
#[derive(Debug)]
pub struct Hijacked {
    /// Process output that was read together with the HTTP response. The daemon writes them back to back, so this
    /// happens on a busy machine.
    early: Bytes,
    stream: UnixStream,
}

impl Hijacked {
    /// Splits the connection into the process's complete output and its input.
    pub fn into_split(self) -> (impl AsyncRead + Unpin + Send, OwnedWriteHalf) {
        let (reader, writer) = self.stream.into_split();
        (AsyncReadExt::chain(Cursor::new(self.early), reader), writer)
    }
}

/// Sends an upgrade request and returns the upgraded connection.
pub async fn open(socket: &str, path: &str, body: String) -> Result<Hijacked, Error> {
    let broken = |why: String| Error::Unreachable { socket: socket.to_owned(), reason: why };
    let stream = UnixStream::connect(socket).await.map_err(|e| broken(reason(&e)))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|e| broken(e.to_string()))?;
    let connection_task = task::spawn(connection.with_upgrades());
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(HOST, "docker")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(|e| Error::InvalidResponse(e.to_string()))?;
    let response = sender.send_request(request).await.map_err(|e| broken(e.to_string()))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.map_err(|e| broken(e.to_string()))?.to_bytes();
        connection_task.abort();
        let message = serde_json::from_slice::<serde_json::Value>(&body).ok();
        let message = message.and_then(|m| m["message"].as_str().map(str::to_owned));
        return Err(Error::Refused {
            status,
            message: message.unwrap_or_else(|| String::from_utf8_lossy(&body).into_owned()),
        });
    }
    let upgraded = hyper::upgrade::on(response).await.map_err(|e| broken(e.to_string()))?;
    let parts = upgraded
        .downcast::<TokioIo<UnixStream>>()
        .map_err(|_| broken("the upgraded connection is not a Unix stream".into()))?;
    Ok(Hijacked { early: parts.read_buf, stream: parts.io.into_inner() })
}

/// Decodes process output as it arrives. Terminal output is raw. Otherwise it is framed with an 8-byte header: the
/// stream number, three zero bytes and the length.
pub struct OutputDecoder {
    /// Whether the process has a terminal.
    pub tty: bool,
    /// The stream number and remaining length of the current frame.
    pub remaining: (u8, usize),
}

impl Decoder for OutputDecoder {
    type Item = Frame;
    type Error = std::io::Error;

    fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Frame>, Self::Error> {
        if self.tty {
            return Ok((!bytes.is_empty()).then(|| Frame::Output(bytes.split().freeze())));
        }
        loop {
            if self.remaining.1 == 0 {
                let Some(head) = bytes.first_chunk::<8>() else { return Ok(None) };
                let length = u32::from_be_bytes([head[4], head[5], head[6], head[7]]) as usize;
                self.remaining = (head[0], length);
                bytes.advance(8);
                continue;
            }
            if bytes.is_empty() {
                return Ok(None);
            }
            let chunk = bytes.split_to(bytes.len().min(self.remaining.1).min(MAX_CHUNK_BYTES)).freeze();
            self.remaining.1 -= chunk.len();
            return Ok(Some(if self.remaining.0 == 2 { Frame::Error(chunk) } else { Frame::Output(chunk) }));
        }
    }

    fn decode_eof(&mut self, bytes: &mut BytesMut) -> Result<Option<Frame>, Self::Error> {
        // Any remainder is a partial header from a daemon that died mid-write.
        let frame = self.decode(bytes)?;
        if frame.is_none() {
            bytes.clear();
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::UnixListener;

    use super::*;

    fn read(tty: bool, chunks: &[&[u8]]) -> Vec<Frame> {
        let (mut output, mut bytes, mut frames) =
            (OutputDecoder { tty, remaining: (0, 0) }, BytesMut::new(), Vec::new());
        for chunk in chunks {
            bytes.extend_from_slice(chunk);
            while let Some(frame) = output.decode(&mut bytes).unwrap() {
                frames.push(frame);
            }
        }
        while let Some(frame) = output.decode_eof(&mut bytes).unwrap() {
            frames.push(frame);
        }
        frames
    }

    #[tokio::test]
    async fn output_sent_with_the_response_is_read_first() {
        const HEAD: &str = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        for early in ["", "prompt> "] {
            let daemon = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request_bytes = Vec::new();
                while !request_bytes.ends_with(b"{}") {
                    assert!(stream.read_buf(&mut request_bytes).await.unwrap() > 0);
                }
                stream.write_all(format!("{HEAD}{early}").as_bytes()).await.unwrap();
                stream
            };
            let path = socket.to_str().unwrap();
            let (opened, mut daemon) = tokio::join!(open(path, "/exec/1/start", "{}".into()), daemon);
            let (mut reader, mut writer) = opened.unwrap().into_split();
            let mut received = vec![0; early.len()];
            // The process writes nothing more until it gets input.
            reader.read_exact(&mut received).await.unwrap();
            assert_eq!(received, early.as_bytes());
            writer.write_all(b"ls").await.unwrap();
            let mut typed = [0; 2];
            daemon.read_exact(&mut typed).await.unwrap();
            daemon.write_all(&typed).await.unwrap();
            drop(daemon);
            let mut rest = String::new();
            reader.read_to_string(&mut rest).await.unwrap();
            assert_eq!(rest, "ls");
        }
    }

    #[test]
    fn streams_are_demultiplexed_at_any_split() {
        let whole = b"\x01\0\0\0\0\0\0\x03out\x02\0\0\0\0\0\0\x04fail\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x01!";
        for at in 0..whole.len() {
            let (mut out, mut err) = (Vec::new(), Vec::new());
            for frame in read(false, &[&whole[..at], &whole[at..]]) {
                match frame {
                    Frame::Output(chunk) => out.extend_from_slice(&chunk),
                    Frame::Error(chunk) => err.extend_from_slice(&chunk),
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!((out.as_slice(), err.as_slice()), (&b"out!"[..], &b"fail"[..]));
        }
    }

    #[test]
    fn terminal_output_is_not_parsed() {
        let raw = b"\x01\0\0\0\0\0\0\x03not a head";
        assert_eq!(read(true, &[raw]), [Frame::Output(Bytes::from_static(raw))]);
    }

    #[test]
    fn partial_header_at_eof_is_dropped() {
        assert_eq!(read(false, &[b"\x01\0\0"]), []);
    }
}
