//! What the two ends of a round say, on a stream and in journals. A frame is its length and its CRC-32, four bytes each and big-endian,
//! then a message: CBOR, compressed as a block of LZ4 behind its own length.
//!
//! Fields may be added at the end of a message: who does not know them passes over them. Any other change needs a new [`VERSION`].

use std::io::{self, BufRead, ErrorKind};

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::item::{Attributes, Item, Shape};

/// The most bytes of a message: a segment of a file, and room to spare.
const MOST: usize = 2 << 20;
/// The format of rounds and journals. The first builds did not name it.
pub const VERSION: u32 = 1;

/// One message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Message {
    /// The copy begins: which round it is of, if it knows, and the format that it speaks.
    #[n(0)]
    Has(#[n(0)] Option<u64>, #[n(1)] Option<u32>),
    /// It is to tell what it holds: rows of an index, then `Done`.
    #[n(1)]
    Describe,
    #[n(2)]
    Row(#[n(0)] ByteVec, #[n(1)] ByteVec),
    /// It is to do something at a path, which begins with `./`.
    #[n(3)]
    Step(#[n(0)] ByteVec, #[n(1)] Step),
    /// A pass is over. The steps of one can be done again from its beginning, those of several cannot.
    #[n(4)]
    Pass,
    /// The round is over and has this number. Answered by `Done` once all is on the disk.
    #[n(5)]
    Commit(#[n(0)] u64),
    #[n(6)]
    Done,
    /// Either end gives up.
    #[n(7)]
    Failed(#[n(0)] String),
}

/// What to do at a path.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Step {
    #[n(0)]
    Remove,
    /// Make it anew, in place of whatever is there; a file of zeros.
    #[n(1)]
    Make(#[n(0)] Shape),
    #[n(2)]
    Resize(#[n(0)] u64),
    #[n(3)]
    Write(#[n(0)] u64, #[n(1)] ByteVec),
    /// Make so many bytes at an offset zeros.
    #[n(4)]
    Clear(#[n(0)] u64, #[n(1)] u32),
    #[n(5)]
    Finish(#[n(0)] Attributes),
}

impl Message {
    pub fn frame(&self) -> Vec<u8> {
        framed(&lz4_flex::compress_prepend_size(&minicbor::to_vec(self).expect("a vector takes any number of bytes")))
    }

    /// Reads the next one, and returns it with its frame. `Failed` becomes an error.
    pub fn read(from: &mut impl BufRead) -> io::Result<(Self, Vec<u8>)> {
        let mut head = [[0; 4]; 2];
        from.read_exact(head.as_flattened_mut())?;
        let [length, sum] = head.map(u32::from_be_bytes);
        let mut frame = head.concat();
        frame.resize(8 + Some(length as usize).filter(|length| *length <= MOST).ok_or_else(nonsense)?, 0);
        from.read_exact(&mut frame[8..])?;
        let (size, block) = lz4_flex::block::uncompressed_size(&frame[8..]).map_err(|_| nonsense())?;
        if size > MOST || crc32fast::hash(&frame[8..]) != sum {
            return Err(nonsense());
        }
        match minicbor::decode(&lz4_flex::decompress(block, size).map_err(|_| nonsense())?).map_err(|_| nonsense())? {
            Self::Failed(why) => Err(io::Error::other(why)),
            message => Ok((message, frame)),
        }
    }
}

fn framed(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("a message holds a segment at most");
    [&length.to_be_bytes()[..], &crc32fast::hash(body).to_be_bytes(), body].concat()
}

/// Reads bytes as frames and, since a fuzzer guesses no checksum, as what is in a frame: compressed and not.
pub fn fuzz(bytes: &[u8]) {
    for stream in [bytes, &framed(bytes), &framed(&lz4_flex::compress_prepend_size(bytes))] {
        let mut rest = stream;
        while let Ok((message, _)) = Message::read(&mut rest) {
            if let Message::Row(_, value) = &message {
                drop(minicbor::decode::<Item>(value));
            }
            drop(message.frame());
        }
    }
}

/// Refuses a format that this build does not know.
pub fn check_version(named: Option<u32>) -> io::Result<()> {
    match named.filter(|named| *named != VERSION) {
        Some(other) => {
            Err(io::Error::other(format!("the copy is of format {other}, and this build knows {VERSION}: upgrade it")))
        }
        None => Ok(()),
    }
}

/// Returns what to send to either end of a round that does not begin.
pub fn refusal(why: &str) -> Vec<u8> {
    Message::Failed(why.to_owned()).frame()
}

pub fn nonsense() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a message of the round is damaged or out of place")
}

/// Returns what adds a path to an error.
pub fn at(path: &[u8]) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        io::Error::new(error.kind(), format!("{:?}: {error}", String::from_utf8_lossy(&path[..path.len().min(200)])))
    }
}
