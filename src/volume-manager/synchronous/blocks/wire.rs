//! The messages of a round. Each is in CBOR, after its length as four bytes, big-endian.

use std::fs::File;
use std::io::{self, Error, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use minicbor::{Decode, Encode};

use skein_volume_mirror::{HEADER_BYTES, Hash, Header};

use super::MAX_RANGE_BYTES;

const MAX_FRAME_BYTES: usize = 2 * MAX_RANGE_BYTES as usize;

/// The first message of a round.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct Begin {
    /// A random number that names the copy. It is not 0.
    #[n(0)]
    pub id: u64,
    /// Whether the copy starts empty. Otherwise the receiver must have the rounds before.
    #[n(1)]
    pub is_first: bool,
    /// The size of the volume.
    #[n(2)]
    pub length: u64,
    /// The space that the sender's file takes.
    #[n(3)]
    pub stored_bytes: u64,
    /// The pair of the sender's file, if that is a complete checkpoint.
    #[n(4)]
    pub checkpoint: Option<u64>,
}

/// A later message of the sender.
#[derive(Encode, Decode)]
pub enum Request<'a> {
    /// Names ranges that the receiver may have. It answers with [`Reply::Missing`].
    #[n(0)]
    Offer(#[n(0)] Vec<Offered>),
    #[n(1)]
    Write(#[n(0)] u64, #[cbor(b(1), with = "minicbor::bytes")] &'a [u8]),
    #[n(2)]
    Discard(#[n(0)] Range<u64>),
    /// Ends the round. The last one of a checkpoint brings its header.
    #[n(3)]
    End(#[n(0)] Option<Header>),
}

#[derive(Encode, Decode)]
pub struct Offered {
    #[n(0)]
    pub range: Range<u64>,
    #[cbor(n(1), with = "minicbor::bytes")]
    pub hash: Hash,
}

/// A message of the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    /// It awaits the round, and says whether it has a replica to take blocks from.
    #[n(0)]
    Ready(#[n(0)] bool),
    /// It has the complete checkpoint, durably.
    #[n(1)]
    HasIt,
    /// It lacks the rounds before this one.
    #[n(2)]
    Lacks,
    /// Its disk is too full. It says whether it has a replica, which could be overwritten in place.
    #[n(3)]
    NoRoom(#[n(0)] bool),
    /// It needs the ranges at these positions of the offer.
    #[n(4)]
    Missing(#[n(0)] Vec<u32>),
    /// The round is durable.
    #[n(5)]
    Done,
    /// It refuses or has failed, for this reason.
    #[n(6)]
    Failed(#[n(0)] String),
}

pub fn frame(message: &impl Encode<()>) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; size_of::<u32>()];
    minicbor::encode(message, &mut frame).map_err(|_| invalid())?;
    let length = (frame.len() - size_of::<u32>()) as u32;
    frame[..size_of::<u32>()].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

pub fn write(to: &mut dyn Write, message: &impl Encode<()>) -> io::Result<()> {
    to.write_all(&frame(message)?)
}

/// Returns a buffer for a message of the length that a frame starts with.
pub fn buffer(length: u32) -> io::Result<Vec<u8>> {
    (length as usize <= MAX_FRAME_BYTES).then(|| vec![0; length as usize]).ok_or_else(invalid)
}

/// Reads the body of a frame.
pub fn read(from: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut length = [0; size_of::<u32>()];
    from.read_exact(&mut length)?;
    let mut body = buffer(u32::from_be_bytes(length))?;
    from.read_exact(&mut body).map(|()| body)
}

pub fn decode<'a, T: Decode<'a, ()>>(body: &'a [u8]) -> io::Result<T> {
    minicbor::decode(body).map_err(|_| invalid())
}

/// Reads a range of a volume file into `buffer`.
pub fn read_range(file: &File, range: &Range<u64>, buffer: &mut Vec<u8>) -> io::Result<()> {
    let length = range.end.checked_sub(range.start).filter(|length| *length <= MAX_RANGE_BYTES).ok_or_else(invalid)?;
    buffer.resize(length as usize, 0);
    file.read_exact_at(buffer, HEADER_BYTES + range.start)
}

pub fn hash(data: &[u8]) -> Hash {
    blake3::hash(data).as_bytes().first_chunk().copied().unwrap_or_default()
}

pub fn invalid() -> Error {
    Error::new(ErrorKind::InvalidData, "the other node sent a corrupt or unexpected message")
}
