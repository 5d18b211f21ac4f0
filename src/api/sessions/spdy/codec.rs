//! A sans-IO codec for the subset of SPDY/3.1 that client-go uses.
//!
//! Like the client, it omits flow control in both directions and relies on the connection's backpressure.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

use super::dictionary::dictionary;

const VERSION: u16 = 0x8003;
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const FIN: u8 = 1;
/// Maximum frame size in bytes.
const MAX_FRAME: usize = 1 << 20;
/// Maximum decompressed size of one stream's headers, in bytes.
const MAX_HEADERS: usize = 16 * 1024;

/// A frame from the client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientFrame {
    /// Opens a stream (`SYN_STREAM`).
    Open {
        /// The stream ID.
        stream: u32,
        /// Headers, with lowercase names.
        headers: BTreeMap<String, String>,
        /// The client's half is closed.
        fin: bool,
    },
    /// Data on a stream.
    Data {
        /// The stream ID.
        stream: u32,
        /// The payload.
        bytes: Bytes,
        /// The client's half is closed.
        fin: bool,
    },
    /// Aborts a stream (`RST_STREAM`).
    Reset(u32),
    /// A ping, to be echoed.
    Ping(u32),
    /// The client is closing the session (`GOAWAY`).
    GoAway,
}

/// A fatal SPDY protocol error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("SPDY: {0}")]
pub struct ProtocolError(&'static str);

/// Decodes the client's frames.
pub struct Reader {
    bytes: BytesMut,
    headers: Decompress,
    dictionary: Vec<u8>,
}

impl Reader {
    /// Creates the reader for a new connection.
    pub fn new() -> Self {
        Self { bytes: BytesMut::new(), headers: Decompress::new(true), dictionary: dictionary() }
    }

    /// Buffers received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next frame, if it is complete.
    ///
    /// # Errors
    /// [`ProtocolError`] if the input is not SPDY or exceeds a limit. The reader is unusable afterwards.
    pub fn next(&mut self) -> Result<Option<ClientFrame>, ProtocolError> {
        loop {
            let Some(head) = self.bytes.first_chunk::<8>() else { return Ok(None) };
            let first = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
            let rest = u32::from_be_bytes([head[4], head[5], head[6], head[7]]);
            let (flags, length) = (head[4], (rest & 0x00ff_ffff) as usize);
            if length > MAX_FRAME {
                return Err(ProtocolError("a frame is too long"));
            }
            if self.bytes.len() < 8 + length {
                return Ok(None);
            }
            self.bytes.advance(8);
            let payload = self.bytes.split_to(length).freeze();
            let fin = flags & FIN != 0;
            if first >> 31 == 0 {
                return Ok(Some(ClientFrame::Data { stream: first, bytes: payload, fin }));
            }
            if (first >> 16) as u16 != VERSION {
                return Err(ProtocolError("not version 3"));
            }
            if let Some(frame) = self.control((first & 0xffff) as u16, &payload, fin)? {
                return Ok(Some(frame));
            }
        }
    }

    fn control(&mut self, kind: u16, payload: &[u8], fin: bool) -> Result<Option<ClientFrame>, ProtocolError> {
        let number = |at: usize| {
            let bytes = payload.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
            bytes.map(u32::from_be_bytes).ok_or(ProtocolError("a frame is too short"))
        };
        Ok(match kind {
            SYN_STREAM => {
                let stream = number(0)? & 0x7fff_ffff;
                let block = payload.get(10..).ok_or(ProtocolError("a frame is too short"))?;
                Some(ClientFrame::Open { stream, headers: parse(&self.decompress(block)?)?, fin })
            }
            RST_STREAM => Some(ClientFrame::Reset(number(0)? & 0x7fff_ffff)),
            PING => Some(ClientFrame::Ping(number(0)?)),
            GOAWAY => Some(ClientFrame::GoAway),
            // Settings, window updates and further headers are not needed.
            _ => None,
        })
    }

    /// Decompresses a header block. All blocks of a connection form one zlib stream.
    fn decompress(&mut self, block: &[u8]) -> Result<Vec<u8>, ProtocolError> {
        let broken = ProtocolError("failed to decompress headers");
        let (mut unpacked, start) = (Vec::with_capacity(1024), self.headers.total_in());
        loop {
            let at = usize::try_from(self.headers.total_in() - start).expect("a block is in memory");
            if at >= block.len() && unpacked.len() < unpacked.capacity() {
                return Ok(unpacked);
            }
            if unpacked.len() == unpacked.capacity() {
                if unpacked.len() >= MAX_HEADERS {
                    return Err(ProtocolError("headers are too long"));
                }
                unpacked.reserve(1024);
            }
            let before = (self.headers.total_in(), unpacked.len());
            match self.headers.decompress_vec(&block[at..], &mut unpacked, FlushDecompress::Sync) {
                Ok(Status::StreamEnd) => return Err(broken),
                Ok(_) if (self.headers.total_in(), unpacked.len()) == before && at < block.len() => return Err(broken),
                // All input is consumed and no output is pending.
                Ok(_) if (self.headers.total_in(), unpacked.len()) == before => return Ok(unpacked),
                Ok(_) => {}
                Err(error) if error.needs_dictionary().is_some() => {
                    self.headers
                        .set_dictionary(&self.dictionary)
                        .map_err(|_| ProtocolError("wrong compression dictionary"))?;
                }
                Err(_) => return Err(broken),
            }
        }
    }
}

fn parse(mut block: &[u8]) -> Result<BTreeMap<String, String>, ProtocolError> {
    let short = ProtocolError("headers are truncated");
    let number = |block: &mut &[u8]| block.try_get_u32().map_err(|_| short);
    let text = |block: &mut &[u8]| {
        let length = number(block)? as usize;
        let (bytes, rest) = block.split_at_checked(length).ok_or(short)?;
        *block = rest;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    };
    let count = number(&mut block)?;
    let mut headers = BTreeMap::new();
    for _ in 0..count {
        let name = text(&mut block)?;
        headers.insert(name.to_ascii_lowercase(), text(&mut block)?);
    }
    Ok(headers)
}

/// Encodes the server's frames.
pub struct Writer {
    headers: Compress,
}

impl Writer {
    /// Creates the writer for a new connection.
    pub fn new() -> Self {
        let mut headers = Compress::new(Compression::fast(), true);
        headers.set_dictionary(&dictionary()).expect("nothing is compressed yet");
        Self { headers }
    }

    /// Encodes a client's `SYN_STREAM`.
    #[cfg(test)]
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)]) -> Bytes {
        tests::open(&mut self.headers, stream, headers)
    }

    /// Encodes a `SYN_REPLY` without headers, which accepts `stream`.
    pub fn reply(&mut self, stream: u32) -> Bytes {
        let mut block = Vec::with_capacity(64);
        let none = 0_u32.to_be_bytes();
        self.headers.compress_vec(&none, &mut block, FlushCompress::Sync).expect("four bytes fit");
        control(SYN_REPLY, &[&stream.to_be_bytes(), block.as_slice()].concat())
    }
}

/// Encodes a data frame of at most `MAX_CHUNK_BYTES` bytes. `fin` closes the server's half of the stream.
pub fn data(stream: u32, bytes: &[u8], fin: bool) -> Bytes {
    frame(stream, u8::from(fin), bytes)
}

/// Encodes the reply to a ping.
pub fn pong(id: u32) -> Bytes {
    control(PING, &id.to_be_bytes())
}

fn control(kind: u16, payload: &[u8]) -> Bytes {
    frame(u32::from(VERSION) << 16 | u32::from(kind), 0, payload)
}

fn frame(first: u32, flags: u8, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + payload.len());
    bytes.put_u32(first);
    let length = u32::try_from(payload.len()).expect("a frame is short");
    bytes.put_u32(u32::from(flags) << 24 | length);
    bytes.put_slice(payload);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a client's `SYN_STREAM`.
    pub fn open(compressor: &mut Compress, stream: u32, headers: &[(&str, &str)]) -> Bytes {
        let mut block = u32::try_from(headers.len()).unwrap().to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            block.extend_from_slice(&u32::try_from(text.len()).unwrap().to_be_bytes());
            block.extend_from_slice(text.as_bytes());
        }
        let mut packed = Vec::with_capacity(4096);
        compressor.compress_vec(&block, &mut packed, FlushCompress::Sync).unwrap();
        control(SYN_STREAM, &[&stream.to_be_bytes()[..], &[0; 6], &packed].concat())
    }

    fn compressor() -> Compress {
        let mut compressor = Compress::new(Compression::default(), true);
        assert_eq!(compressor.set_dictionary(&dictionary()).unwrap(), 0xe3c6_a7c2, "the checksum that SPDY/3 names");
        compressor
    }

    fn read_all(reader: &mut Reader) -> Vec<ClientFrame> {
        std::iter::from_fn(|| reader.next().unwrap()).collect()
    }

    #[test]
    fn frames_decode_at_any_message_boundary() {
        let mut packer = compressor();
        let bytes = [
            open(&mut packer, 1, &[("Streamtype", "error"), ("port", "80"), ("requestid", "0")]),
            data(1, b"", true),
            open(&mut packer, 3, &[("Streamtype", "data"), ("port", "80"), ("requestid", "0")]),
            data(3, b"hello", false),
            pong(7),
            control(RST_STREAM, &[0, 0, 0, 3, 0, 0, 0, 5]),
            control(GOAWAY, &[0; 8]),
        ]
        .concat();
        let mut whole = Reader::new();
        whole.push(&bytes);
        let expected = read_all(&mut whole);
        assert_eq!(expected.len(), 7);
        let ClientFrame::Open { stream: 3, headers, fin: false } = &expected[2] else { panic!("{expected:?}") };
        assert_eq!((headers["streamtype"].as_str(), headers["port"].as_str()), ("data", "80"));
        assert_eq!(expected[3], ClientFrame::Data { stream: 3, bytes: "hello".into(), fin: false });
        assert_eq!(expected[4..], [ClientFrame::Ping(7), ClientFrame::Reset(3), ClientFrame::GoAway]);
        for at in 1..bytes.len() {
            let mut reader = Reader::new();
            reader.push(&bytes[..at]);
            let mut read = read_all(&mut reader);
            reader.push(&bytes[at..]);
            read.extend(read_all(&mut reader));
            assert_eq!(read, expected, "cut at {at}");
        }
    }

    #[test]
    fn replies_are_one_stream_of_zlib() {
        let (mut writer, mut reader) = (Writer::new(), Reader::new());
        for stream in [1, 3, 5] {
            let reply = writer.reply(stream);
            assert_eq!(reader.decompress(&reply[12..]).unwrap(), [0; 4]);
        }
    }

    #[test]
    fn malformed_input_is_rejected_without_panic() {
        let mut long = Reader::new();
        long.push(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff]);
        assert_eq!(long.next(), Err(ProtocolError("a frame is too long")));
        let mut packer = compressor();
        let bomb = "x".repeat(MAX_HEADERS);
        let mut reader = Reader::new();
        let mut packed = Vec::with_capacity(1 << 16);
        packer.compress_vec(bomb.repeat(4).as_bytes(), &mut packed, FlushCompress::Sync).unwrap();
        reader.push(&control(SYN_STREAM, &[&[0; 10][..], &packed].concat()));
        assert_eq!(reader.next(), Err(ProtocolError("headers are too long")));
        let good = open(&mut self::compressor(), 1, &[("port", "80")]);
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.to_vec();
                bad[at] ^= 1 << bit;
                let mut reader = Reader::new();
                reader.push(&bad);
                while let Ok(Some(_)) = reader.next() {}
            }
        }
    }
}
