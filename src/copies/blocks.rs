//! Finds the blocks of a file that are not as the copy has them.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::index::{Rows, key};
use super::wire::Step;

/// What is compared and sent as one: a page of PostgreSQL. Its hash takes a five-hundredth of that.
const BLOCK: usize = 8 << 10;
/// What is read as one, and has a row in the index.
const SEGMENT: u64 = 1 << 20;

/// Half of a BLAKE3 hash.
type Hash = [u8; 16];
/// Stands for a block of zeros, and so for a hole and for what lies beyond the end.
const ZEROS: Hash = [0; 16];

/// Compares the first `size` bytes of a file with the index, and brings that up to date. The copy's file has that size already.
pub fn compare(
    rows: &mut Rows<'_>,
    path: &[u8],
    file: &File,
    size: u64,
    mut send: impl FnMut(Step) -> io::Result<()>,
) -> io::Result<()> {
    let (mut bytes, mut from) = (Vec::new(), 0);
    while let Some(segment) = next(rows, path, file, size, from)? {
        let (key, start) = (key(path, &segment.to_be_bytes()), segment.saturating_mul(SEGMENT));
        let length = usize::try_from(size.saturating_sub(start).min(SEGMENT)).expect("a segment fits in memory");
        read(file, start, length, &mut bytes)?;
        let (known, hashes) = (rows.get(&key)?, Vec::from_iter(bytes.chunks(BLOCK).map(hash)));
        // For each block that differs, whether it has become zeros.
        let had = known.as_chunks().0.iter().chain(std::iter::repeat(&ZEROS));
        let news: Vec<_> = hashes.iter().zip(had).map(|(is, was)| (is != was).then_some(*is == ZEROS)).collect();
        let mut at = 0;
        for run in news.chunk_by(PartialEq::eq) {
            let (piece, offset) = (&bytes[at..length.min(at + run.len() * BLOCK)], start + at as u64);
            match run[0] {
                Some(true) => send(Step::Clear(offset, piece.len().try_into().expect("it is of a segment")))?,
                Some(false) => send(Step::Write(offset, piece.to_vec().into()))?,
                None => {}
            }
            at += piece.len();
        }
        let hashes = hashes[..hashes.iter().rposition(|hash| *hash != ZEROS).map_or(0, |last| last + 1)].as_flattened();
        if hashes != known {
            rows.set(&key, hashes)?;
        }
        from = segment.saturating_add(1);
    }
    Ok(())
}

/// Finds the next segment in which the file or its copy has anything: holes may be terabytes.
fn next(rows: &Rows<'_>, path: &[u8], file: &File, size: u64, from: u64) -> io::Result<Option<u64>> {
    let start = Some(from.saturating_mul(SEGMENT)).filter(|start| *start < size);
    let data = match start.map(|start| seek(file, SeekFrom::Data(start))).transpose() {
        Err(Errno::NXIO) => None,
        found => found?.filter(|at| *at < size).map(|at| at / SEGMENT),
    };
    if data == Some(from) {
        return Ok(data);
    }
    let known = rows.within(path, &from.to_be_bytes())?.next().transpose()?;
    Ok(known.and_then(|number| number.try_into().ok()).map(u64::from_be_bytes).into_iter().chain(data).min())
}

/// Reads whole blocks, with zeros for what the file lacks: it may shrink meanwhile.
fn read(file: &File, start: u64, length: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
    let (blocks, mut have) = (length.next_multiple_of(BLOCK), 0);
    if bytes.len() != blocks || length != blocks {
        *bytes = vec![0; blocks];
    }
    while have < length {
        match file.read_at(&mut bytes[have..length], start + have as u64)? {
            0 => break,
            more => have += more,
        }
    }
    bytes[have..length].fill(0);
    Ok(())
}

fn hash(block: &[u8]) -> Hash {
    static EMPTY: [u8; BLOCK] = [0; BLOCK];
    if block == EMPTY { ZEROS } else { *blake3::hash(block).as_bytes().first_chunk().expect("it has 32 bytes") }
}
