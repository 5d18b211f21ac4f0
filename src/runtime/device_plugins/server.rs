//! The server's side of HTTP/2 (RFC 9113), reduced to what a gRPC service with one small unary method needs.
//!
//! hyper cannot serve `kubelet.sock`. A Go client that dials a plain path, as NVIDIA's and the generic plugin do, sends
//! that path as `:authority`, and h2 resets such a request as malformed. With one method, no header needs to be read.

use std::collections::BTreeMap;
use std::io::{self, Error};

use bytes::BufMut as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Take};
use tokio::net::UnixStream;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// All that is read from one connection. It is the initial flow control window, which therefore needs no update.
const MAX_CONNECTION_BYTES: u64 = 65_535;
/// The default of `SETTINGS_MAX_FRAME_SIZE`.
const MAX_FRAME_BYTES: usize = 16_384;
/// Length limit of an error message, with which it fits one frame when it is percent-encoded.
const MAX_ERROR_CHARS: usize = 1_000;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// A client's connection.
pub struct Connection {
    socket: Take<UnixStream>,
    /// The incomplete request bodies, by stream.
    bodies: BTreeMap<u32, Vec<u8>>,
}

/// A complete request.
pub struct Call {
    stream: u32,
    body: Vec<u8>,
}

impl Call {
    /// Returns the encoded message; `None` unless the body is one uncompressed message.
    pub fn message(&self) -> Option<&[u8]> {
        let (length, message) = self.body.strip_prefix(&[0])?.split_first_chunk::<4>()?;
        (u32::from_be_bytes(*length) as usize == message.len()).then_some(message)
    }
}

impl Connection {
    /// Exchanges the connection prefaces.
    pub async fn accept(socket: UnixStream) -> io::Result<Self> {
        let mut connection = Self { socket: socket.take(MAX_CONNECTION_BYTES), bodies: BTreeMap::new() };
        connection.send(SETTINGS, 0, 0, &[]).await?;
        let mut preface = [0; PREFACE.len()];
        connection.socket.read_exact(&mut preface).await?;
        if preface == *PREFACE { Ok(connection) } else { Err(Error::other("the client does not speak HTTP/2")) }
    }

    /// Waits for the next request. Fails once the client has closed the connection.
    pub async fn receive(&mut self) -> io::Result<Call> {
        loop {
            let [high, middle, low, kind] = self.socket.read_u32().await?.to_be_bytes();
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let flags = self.socket.read_u8().await?;
            let stream = self.socket.read_u32().await? & (u32::MAX >> 1);
            if length > MAX_FRAME_BYTES {
                return Err(Error::other(format!("a frame of {length} bytes is too large")));
            }
            let mut payload = vec![0; length];
            self.socket.read_exact(&mut payload).await?;
            match kind {
                SETTINGS if flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[]).await?,
                PING if flags & ACK == 0 => self.send(PING, ACK, 0, &payload).await?,
                DATA => {
                    let data = unpadded(flags, &payload).ok_or_else(|| Error::other("invalid padding"))?;
                    self.bodies.entry(stream).or_default().extend_from_slice(data);
                }
                _ => {}
            }
            if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                return Ok(Call { stream, body: self.bodies.remove(&stream).unwrap_or_default() });
            }
        }
    }

    /// Answers with an empty message, or with the status `Unknown`, which the kubelet's errors have too.
    pub async fn respond(&mut self, call: &Call, result: io::Result<()>) -> io::Result<()> {
        let headers = header_block(&[(":status", "200"), ("content-type", "application/grpc")]);
        self.send(HEADERS, END_HEADERS, call.stream, &headers).await?;
        let trailers = match result {
            Ok(()) => {
                self.send(DATA, 0, call.stream, &[0; 5]).await?;
                header_block(&[("grpc-status", "0")])
            }
            Err(error) => {
                let message: String = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
                let message = utf8_percent_encode(&message, NON_ALPHANUMERIC).to_string();
                header_block(&[("grpc-status", "2"), ("grpc-message", &message)])
            }
        };
        self.send(HEADERS, END_HEADERS | END_STREAM, call.stream, &trailers).await
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(&frame(kind, flags, stream, payload)).await
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_slice(&[kind, flags]);
    frame.put_u32(stream);
    frame.put_slice(payload);
    frame
}

fn unpadded(flags: u8, payload: &[u8]) -> Option<&[u8]> {
    if flags & PADDED == 0 {
        return Some(payload);
    }
    let (padding, rest) = payload.split_first()?;
    rest.get(..rest.len().checked_sub(usize::from(*padding))?)
}

/// Encodes fields as literals without indexing (RFC 7541, section 6.2.2).
fn header_block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            // What exceeds a prefix of seven bits follows in the same form as a varint of protobuf.
            block.push(text.len().min(127) as u8);
            if let Some(rest) = text.len().checked_sub(127) {
                prost::encoding::encode_varint(rest as u64, &mut block);
            }
            block.put_slice(text.as_bytes());
        }
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn receive(frames: &[Vec<u8>]) -> io::Result<Call> {
        let (mut client, server) = UnixStream::pair()?;
        client.write_all(PREFACE).await?;
        client.write_all(&frames.concat()).await?;
        Connection::accept(server).await?.receive().await
    }

    #[tokio::test]
    async fn a_split_and_padded_request_with_a_path_as_authority_is_read() {
        let headers = frame(HEADERS, END_HEADERS, 1, &header_block(&[(":authority", "/plugins/kubelet.sock")]));
        let (first, last) = (frame(DATA, 0, 1, &[0, 0, 0, 0, 2, 7]), frame(DATA, PADDED | END_STREAM, 1, &[1, 8, 0]));
        let call = receive(&[headers, first, frame(DATA, 0, 3, &[9]), last]).await.unwrap();
        assert_eq!(call.message(), Some(&[7, 8][..]));
    }

    #[tokio::test]
    async fn invalid_frames_and_endless_bodies_end_the_connection() {
        assert!(receive(&[frame(DATA, PADDED | END_STREAM, 1, &[2, 0])]).await.is_err());
        assert!(receive(&[vec![0xff; 9]]).await.is_err());
        assert!(receive(&[frame(DATA, 0, 1, &[0; MAX_FRAME_BYTES]).repeat(4)]).await.is_err());
    }
}
