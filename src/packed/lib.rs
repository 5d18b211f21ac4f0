//! Immutable byte strings that are compressed in memory.
//!
//! A single object compresses poorly, but objects of one kind share their field names and defaults, and those of one
//! workload nearly everything. So a [`Packer`] leaves some strings as they are, and uses them as LZ4 dictionaries for
//! the others. Reading a string then takes a few dozen copies, which is little next to parsing it.
//!
//! This is a crate of its own so that it can be optimised for speed: `lz4_flex` is compiled into its caller.

mod packer;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

pub use packer::Packer;

/// A byte string that may be compressed. Cheap to clone, and compared by content.
#[derive(Clone, Debug)]
pub struct Packed(Encoding);

#[derive(Clone, Debug)]
enum Encoding {
    Plain(Arc<[u8]>),
    Compressed(Arc<Compressed>),
}

#[derive(Debug)]
struct Compressed {
    dictionary: Arc<[u8]>,
    /// The length before compression as a `u32`, then the LZ4 block. A field for the length would put every string into
    /// the allocator's next size class.
    bytes: Box<[u8]>,
}

impl Compressed {
    fn new(dictionary: Arc<[u8]>, len: usize, block: &[u8]) -> Self {
        let len = u32::try_from(len).expect("objects and records are far below 4 GiB");
        Self { dictionary, bytes: [&len.to_ne_bytes(), block].concat().into() }
    }

    fn len(&self) -> usize {
        u32::from_ne_bytes([self.bytes[0], self.bytes[1], self.bytes[2], self.bytes[3]]) as usize
    }

    fn block(&self) -> &[u8] {
        &self.bytes[size_of::<u32>()..]
    }
}

impl Packed {
    /// Compresses a string that repeats itself and so needs no dictionary, if that saves a quarter of it.
    pub fn compress(&mut self) {
        let Encoding::Plain(bytes) = &self.0 else { return };
        let block = lz4_flex::block::compress_with_dict(bytes, &[]);
        if block.len() + size_of::<Compressed>() <= bytes.len() / 4 * 3 {
            self.0 = Encoding::Compressed(Arc::new(Compressed::new(Arc::default(), bytes.len(), &block)));
        }
    }

    /// Returns the bytes, decompressing them if necessary.
    pub fn get(&self) -> Cow<'_, [u8]> {
        match &self.0 {
            Encoding::Plain(bytes) => Cow::Borrowed(bytes),
            Encoding::Compressed(it) => {
                let bytes = lz4_flex::block::decompress_with_dict(it.block(), it.len(), &it.dictionary);
                Cow::Owned(bytes.expect("the block was compressed with this dictionary"))
            }
        }
    }

    /// Returns the bytes in `range`.
    pub fn slice(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        match self.get() {
            Cow::Borrowed(bytes) => Cow::Borrowed(&bytes[range]),
            Cow::Owned(mut bytes) => {
                bytes.truncate(range.end);
                bytes.drain(..range.start);
                Cow::Owned(bytes)
            }
        }
    }

    /// Returns the bytes in an `Arc`, which is the original one unless they are compressed.
    pub fn shared(&self) -> Arc<[u8]> {
        match &self.0 {
            Encoding::Plain(bytes) => Arc::clone(bytes),
            Encoding::Compressed(_) => self.get().into(),
        }
    }

    /// Returns whether this is the very allocation `bytes`, uncompressed.
    pub fn ptr_eq(&self, bytes: &Arc<[u8]>) -> bool {
        matches!(&self.0, Encoding::Plain(own) if Arc::ptr_eq(own, bytes))
    }

    /// Returns the length before compression.
    pub fn len(&self) -> usize {
        match &self.0 {
            Encoding::Plain(bytes) => bytes.len(),
            Encoding::Compressed(it) => it.len(),
        }
    }

    /// Returns whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl From<Arc<[u8]>> for Packed {
    fn from(bytes: Arc<[u8]>) -> Self {
        Self(Encoding::Plain(bytes))
    }
}

impl From<&Arc<[u8]>> for Packed {
    fn from(bytes: &Arc<[u8]>) -> Self {
        Arc::clone(bytes).into()
    }
}

impl From<Vec<u8>> for Packed {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Encoding::Plain(bytes.into()))
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Encoding::Plain(a), Encoding::Plain(b)) if Arc::ptr_eq(a, b) => true,
            (Encoding::Compressed(a), Encoding::Compressed(b)) if Arc::ptr_eq(a, b) => true,
            _ => self.len() == other.len() && self.get() == other.get(),
        }
    }
}

impl PartialEq<Packed> for Arc<[u8]> {
    fn eq(&self, other: &Packed) -> bool {
        self.len() == other.len() && **self == *other.get()
    }
}
