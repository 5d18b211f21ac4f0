//! Synchronous volumes (level 10): the start of a volume's file, and both directions of a link.
//!
//! The link's cipher is private to its crate, so this module has its own. A real replica checks it: that replica must
//! accept the requests, and it has written the replies.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use tempfile::NamedTempFile;

use skein_base::crypto::has_aes;
use skein_base::features::LEVEL;
use skein_volume_blockdev::link::Key;
use skein_volume_blockdev::{VolumeFile, replica};
use skein_volume_mirror::{HEADER_BYTES, Header, Reply, Request};

use super::{SECONDS, corpus, levels_from};

const KEY: Key = [7; 32];
const FROM_PRIMARY: u8 = 0;
const FROM_REPLICA: u8 = 1;
const LENGTH: u64 = 64 << 20;
const BITMAP_OFFSET: usize = 4_096;
/// The regions 0 and 2.
const BITMAP: u8 = 0b101;

/// Adds these files to the corpus.
pub fn write() {
    let to = corpus(LEVEL).join("synchronous");
    fs::create_dir(&to).unwrap();
    // The rest of the file is zeros.
    let mut start = header().encode();
    start.resize(BITMAP_OFFSET, 0);
    start.push(BITMAP);
    fs::write(to.join("volume-start"), start).unwrap();

    let mut stream = Vec::new();
    for (number, request) in requests().iter().enumerate() {
        let mut frame = minicbor::to_vec(request).unwrap();
        cipher().seal_in_place_append_tag(nonce(FROM_PRIMARY, number), Aad::empty(), &mut frame).unwrap();
        stream.extend(u32::try_from(frame.len()).unwrap().to_be_bytes());
        stream.extend(frame);
    }
    fs::write(to.join("requests"), &stream).unwrap();
    fs::write(to.join("replies"), replicate(volume(LEVEL).path(), &stream)).unwrap();
}

fn header() -> Header {
    Header {
        length: LENGTH,
        pair: 11,
        epoch: 4,
        generation: 2,
        is_alone: true,
        is_unlimited: true,
        compared_at: SECONDS,
        ..Header::default()
    }
}

fn requests() -> [Request<'static>; 7] {
    [
        Request::Begin { pair: 11, epoch: 4, generation: 3, length: LENGTH, is_torn: true, is_unlimited: false },
        Request::Write(0, b"tea"),
        Request::Write(4_096, b"coffee"),
        Request::Discard(4_096, 4_096),
        Request::Compare(0, vec![[9; 16]], None),
        Request::Grow(2 * LENGTH),
        Request::Flush(1, Some(5)),
    ]
}

/// Returns a whole volume file that starts like the one in a corpus.
fn volume(level: u32) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(&fs::read(corpus(level).join("synchronous/volume-start")).unwrap()).unwrap();
    file.as_file().set_len(HEADER_BYTES + LENGTH).unwrap();
    file
}

/// Runs a replica on a stream of requests, and returns the stream of its replies.
fn replicate(volume: &Path, requests: &[u8]) -> Vec<u8> {
    let (mut primary, socket) = UnixStream::pair().unwrap();
    primary.write_all(requests).unwrap();
    primary.shutdown(Shutdown::Write).unwrap();
    let volume_dir = tempfile::tempdir().unwrap();
    let end = replica::run(volume, volume_dir.path(), socket.into(), &KEY).unwrap_err();
    assert_eq!(end.kind(), ErrorKind::UnexpectedEof, "{end}");
    // The thread that sends signs of life keeps the socket open, so the replies have no end.
    primary.set_nonblocking(true).unwrap();
    let mut replies = Vec::new();
    primary.read_to_end(&mut replies).ok();
    replies
}

/// Decrypts the frames of one direction.
fn frames(mut stream: &[u8], sender: u8) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    while let Some((length, rest)) = stream.split_first_chunk() {
        let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        let mut frame = frame.to_vec();
        frames.push(cipher().open_in_place(nonce(sender, frames.len()), Aad::empty(), &mut frame).unwrap().to_vec());
        stream = rest;
    }
    frames
}

/// Decodes a replica's stream, without the signs of life that a slow disk adds.
fn replies(stream: &[u8]) -> Vec<Reply> {
    let all = frames(stream, FROM_REPLICA).into_iter().map(|frame| minicbor::decode(&frame).unwrap());
    all.filter(|reply| *reply != Reply::Busy).collect()
}

fn cipher() -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &KEY).unwrap())
}

fn nonce(sender: u8, frame: usize) -> Nonce {
    let mut nonce = [sender; 12];
    nonce[4..].copy_from_slice(&(frame as u64).to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[test]
fn the_header_of_a_volume_is_read() {
    for level in levels_from(10) {
        assert_eq!(VolumeFile::header(volume(level).path()).unwrap(), header());
    }
}

#[test]
fn the_requests_of_a_link_decode() {
    for level in levels_from(10) {
        let frames = frames(&fs::read(corpus(level).join("synchronous/requests")).unwrap(), FROM_PRIMARY);
        let decoded: Vec<Request<'_>> = frames.iter().map(|frame| minicbor::decode(frame).unwrap()).collect();
        assert_eq!(decoded, requests());
    }
}

#[test]
fn a_replica_applies_the_requests_and_replies_as_it_did() {
    for level in levels_from(10) {
        let stream = |name: &str| fs::read(corpus(level).join("synchronous").join(name)).unwrap();
        let volume = volume(level);
        let sent = replies(&replicate(volume.path(), &stream("requests")));
        assert_eq!(sent, replies(&stream("replies")));
        let [hello, Reply::Compared(0, differing, None), Reply::Flushed(1)] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(*hello, Reply::Hello { pair: 11, epoch: 4, dirty: vec![BITMAP] });
        assert_eq!(differing & 1, 1);

        let committed =
            Header { length: 2 * LENGTH, epoch: 5, generation: 3, is_alone: false, is_unlimited: false, ..header() };
        assert_eq!(Header { checksums: None, ..VolumeFile::header(volume.path()).unwrap() }, committed);
        let mut blocks = [0; 8_192];
        File::open(volume.path()).unwrap().read_exact_at(&mut blocks, HEADER_BYTES).unwrap();
        assert_eq!(&blocks[..3], b"tea");
        assert!(blocks[3..].iter().all(|byte| *byte == 0));
    }
}

#[test]
fn a_replica_offers_aes_after_each_reply_and_reads_its_frames() {
    let secret = Salt::new(HKDF_SHA256, b"skein link aes 1").extract(&KEY);
    let aes = LessSafeKey::new(secret.expand(&[&[0; 8]], &AES_256_GCM).unwrap().into());
    let mut stream = Vec::new();
    for (number, request) in requests().iter().enumerate() {
        let mut frame = minicbor::to_vec(request).unwrap();
        aes.seal_in_place_append_tag(nonce(FROM_PRIMARY, number), Aad::empty(), &mut frame).unwrap();
        stream.extend((1 << 31 | u32::try_from(frame.len()).unwrap()).to_be_bytes());
        stream.extend(frame);
    }
    let sent = replicate(volume(10).path(), &stream);
    assert_eq!(replies(&sent), replies(&fs::read(corpus(10).join("synchronous/replies")).unwrap()));
    for frame in frames(&sent, FROM_REPLICA) {
        let mut items = minicbor::Decoder::new(&frame);
        items.skip().unwrap();
        assert_eq!(items.bool().ok(), has_aes().then_some(true));
    }
}
