//! The frames of a link: a length, four bytes big-endian, and an encrypted message in CBOR.
//!
//! The agents agree on a new key for each link over the mesh. The nonce is the direction and the frame's number, so a
//! frame cannot be dropped, repeated or reordered.
//!
//! The cipher is ChaCha20-Poly1305, which is fast on boards without AES instructions. A replica that has them puts `true`
//! after each message, where older primaries do not look. A primary that has them too then sends AES-256-GCM, and marks
//! those frames with the highest bit of the length.

use std::io::{self, Error, ErrorKind, Read};

use minicbor::{Decode, Encode};
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};

/// The key of one link.
pub type Key = [u8; 32];

/// Room for the bitmap of the largest volume.
const MAX_FRAME_BYTES: usize = 576 << 10;
const LENGTH_BYTES: usize = 4;
const READ_BYTES: usize = 64 << 10;
const AES_BIT: u32 = 1 << 31;
const AES_SALT: &[u8] = b"skein link aes 1";
/// A link can last for years. These frames hold at most 144 GiB, and RFC 8446, 5.5 allows one key of AES-GCM 362 GiB.
const FRAMES_PER_AES_KEY: u64 = 1 << 18;

/// The sender of frames.
#[derive(Clone, Copy)]
enum Sender {
    Primary,
    Replica,
}

/// The keys and the nonces of one direction of a link.
struct Cipher {
    chacha: LessSafeKey,
    aes_secret: Prk,
    /// The last AES key that was derived, after its number.
    aes: Option<(u64, LessSafeKey)>,
    sender: Sender,
    frames: u64,
}

impl Cipher {
    fn new(key: &Key, sender: Sender) -> io::Result<Self> {
        let chacha = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| invalid())?);
        let aes_secret = Salt::new(HKDF_SHA256, AES_SALT).extract(key);
        Ok(Self { chacha, aes_secret, aes: None, sender, frames: 0 })
    }

    /// Returns the key and the nonce of the next frame.
    fn advance(&mut self, is_aes: bool) -> io::Result<(&LessSafeKey, Nonce)> {
        let frame = self.frames;
        self.frames += 1;
        let mut nonce = [self.sender as u8; 12];
        nonce[4..].copy_from_slice(&frame.to_be_bytes());
        let key = if is_aes { self.aes_key(frame / FRAMES_PER_AES_KEY)? } else { &self.chacha };
        Ok((key, Nonce::assume_unique_for_key(nonce)))
    }

    fn aes_key(&mut self, number: u64) -> io::Result<&LessSafeKey> {
        if self.aes.as_ref().is_none_or(|(last, _)| *last != number) {
            let info: [&[u8]; 1] = [&number.to_be_bytes()];
            let derived = self.aes_secret.expand(&info, &AES_256_GCM).map_err(|_| invalid())?;
            self.aes = Some((number, LessSafeKey::new(derived.into())));
        }
        self.aes.as_ref().map(|(_, key)| key).ok_or_else(invalid)
    }
}

/// The sending end of a direction.
pub(crate) struct Encoder {
    cipher: Cipher,
    offers_aes: bool,
    uses_aes: bool,
}

/// Returns the two ends that a primary has.
pub(crate) fn for_primary(key: &Key) -> io::Result<(Encoder, Decoder)> {
    let encoder = Encoder { cipher: Cipher::new(key, Sender::Primary)?, offers_aes: false, uses_aes: false };
    Ok((encoder, Decoder::new(Cipher::new(key, Sender::Replica)?)))
}

/// Returns the two ends that a replica has.
pub(crate) fn for_replica(key: &Key, offers_aes: bool) -> io::Result<(Encoder, Decoder)> {
    let encoder = Encoder { cipher: Cipher::new(key, Sender::Replica)?, offers_aes, uses_aes: false };
    Ok((encoder, Decoder::new(Cipher::new(key, Sender::Primary)?)))
}

impl Encoder {
    /// Appends a frame.
    pub fn encode(&mut self, message: &impl Encode<()>, out: &mut Vec<u8>) -> io::Result<()> {
        let start = out.len() + LENGTH_BYTES;
        let (key, nonce) = self.cipher.advance(self.uses_aes)?;
        out.resize(start, 0);
        minicbor::encode(message, &mut *out).map_err(|_| invalid())?;
        if self.offers_aes {
            minicbor::encode(true, &mut *out).map_err(|_| invalid())?;
        }
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]).map_err(|_| invalid())?;
        out.extend_from_slice(tag.as_ref());
        let prefix = (out.len() - start) as u32 | if self.uses_aes { AES_BIT } else { 0 };
        out[start - LENGTH_BYTES..start].copy_from_slice(&prefix.to_be_bytes());
        Ok(())
    }

    /// Sends AES from here on, if the other end has offered that to `decoder`.
    pub fn accept_aes(&mut self, decoder: &Decoder) {
        self.uses_aes |= decoder.is_aes_offered;
    }
}

/// The receiving end of a direction.
pub(crate) struct Decoder {
    cipher: Cipher,
    buffer: Vec<u8>,
    /// The part of the buffer that is read but not decoded.
    unread: std::ops::Range<usize>,
    is_aes_offered: bool,
}

impl Decoder {
    fn new(cipher: Cipher) -> Self {
        Self { cipher, buffer: Vec::new(), unread: 0..0, is_aes_offered: false }
    }

    /// Reads once. The end of the stream is an error.
    pub fn fill(&mut self, mut from: impl Read) -> io::Result<()> {
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        self.buffer.resize(self.buffer.len().max(self.unread.end + READ_BYTES), 0);
        match from.read(&mut self.buffer[self.unread.end..])? {
            0 => return Err(Error::new(ErrorKind::UnexpectedEof, "the other node has closed the link")),
            length => self.unread.end += length,
        }
        Ok(())
    }

    /// Returns the next message, if all of it has arrived.
    pub fn next<'a, T: Decode<'a, ()>>(&'a mut self) -> io::Result<Option<T>> {
        let Some((prefix, rest)) = self.buffer[self.unread.clone()].split_first_chunk_mut() else { return Ok(None) };
        let prefix = u32::from_be_bytes(*prefix);
        let length = (prefix & !AES_BIT) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(invalid());
        }
        let Some(frame) = rest.get_mut(..length) else { return Ok(None) };
        self.unread.start += LENGTH_BYTES + length;
        let (key, nonce) = self.cipher.advance(prefix & AES_BIT != 0)?;
        let plain = key.open_in_place(nonce, Aad::empty(), frame).map_err(|_| invalid())?;
        let mut items = minicbor::Decoder::new(plain);
        let message = items.decode().map_err(|_| invalid())?;
        self.is_aes_offered |= items.bool().unwrap_or(false);
        Ok(Some(message))
    }
}

pub(crate) fn invalid() -> Error {
    Error::new(ErrorKind::InvalidData, "the other node sent a corrupt or unexpected message")
}

#[cfg(test)]
mod tests {
    use skein_volume_mirror::Reply;

    use super::*;

    const KEY: Key = [7; 32];

    fn frame(encoder: &mut Encoder, message: &impl Encode<()>) -> Vec<u8> {
        let mut frame = Vec::new();
        encoder.encode(message, &mut frame).unwrap();
        frame
    }

    fn read(mut decoder: Decoder, frames: &[&[u8]]) -> io::Result<Vec<String>> {
        let mut all = Vec::new();
        for byte in frames.concat() {
            decoder.fill(&[byte][..])?;
            all.extend(decoder.next::<String>()?);
        }
        Ok(all)
    }

    fn at_replica() -> Decoder {
        for_replica(&KEY, false).unwrap().1
    }

    /// Returns a primary's encoder after it has heard `reply` from a replica.
    fn primary_after(reply: &Reply, offers_aes: bool) -> Encoder {
        let (mut encoder, mut decoder) = for_primary(&KEY).unwrap();
        let sent = frame(&mut for_replica(&KEY, offers_aes).unwrap().0, reply);
        decoder.fill(&sent[..]).unwrap();
        assert_eq!(decoder.next::<Reply>().unwrap().as_ref(), Some(reply));
        encoder.accept_aes(&decoder);
        encoder
    }

    #[test]
    fn frames_are_secret_and_count_only_in_their_place() {
        for offers_aes in [false, true] {
            let mut encoder = primary_after(&Reply::Busy, offers_aes);
            let first = frame(&mut encoder, &"password");
            let second = frame(&mut encoder, &"second");
            assert!(!first.windows(8).any(|bytes| bytes == b"password"));
            assert_eq!(read(at_replica(), &[&first, &second]).unwrap(), ["password", "second"]);
            assert!(read(for_primary(&KEY).unwrap().1, &[&first]).is_err());
            let other_cipher = [&[first[0] ^ 0x80], &first[1..]].concat();
            for frames in [&[&second[..]][..], &[&first, &first], &[&[0xff; 4]], &[&other_cipher]] {
                assert!(read(at_replica(), frames).is_err());
            }
        }
    }

    #[test]
    fn aes_is_sent_only_to_a_replica_that_has_offered_it() {
        // An older replica offers nothing, and would take the bit for a part of the length.
        for reply in [Reply::Busy, Reply::Hello { pair: 1, epoch: 2, dirty: vec![0xf5] }, Reply::Compared(1, 2, None)] {
            let is_aes = |offers_aes| frame(&mut primary_after(&reply, offers_aes), &"data")[0] & 0x80 != 0;
            assert_eq!([false, true].map(is_aes), [false, true], "{reply:?}");
        }
    }

    /// The numbers are spelt out, since another build must change the key at the same frame.
    #[test]
    fn both_ends_change_the_aes_key_after_2_to_the_18_frames() {
        let mut encoder = primary_after(&Reply::Busy, true);
        let mut decoder = at_replica();
        encoder.cipher.frames = 0x3_ffff;
        decoder.cipher.frames = 0x3_ffff;
        let last = frame(&mut encoder, &"last");
        let next = frame(&mut encoder, &"next");
        assert_eq!(read(decoder, &[&last, &next]).unwrap(), ["last", "next"]);

        let secret = Salt::new(HKDF_SHA256, b"skein link aes 1").extract(&KEY);
        for (mut frame, key, [a, b, c]) in [(last, 0, [3, 0xff, 0xff]), (next, 1, [4, 0, 0])] {
            let key = LessSafeKey::new(secret.expand(&[&[0, 0, 0, 0, 0, 0, 0, key]], &AES_256_GCM).unwrap().into());
            let nonce = Nonce::assume_unique_for_key([0, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c]);
            key.open_in_place(nonce, Aad::empty(), &mut frame[LENGTH_BYTES..]).unwrap();
        }
    }
}
