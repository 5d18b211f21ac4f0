//! A plain TCP relay without framing or copies in user space, which can also pay for the tunnel's cipher.

use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Instant;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use crate::Result;

/// The data path's largest read.
const READ_BYTES: usize = 252 << 10;
/// The payload of a TLS record.
const RECORD_BYTES: usize = 16 << 10;

pub fn run(listen: SocketAddr, backend: SocketAddr, has_cipher: bool) -> Result<()> {
    for client in TcpListener::bind(listen)?.incoming() {
        let (client, Ok(server)) = (client?, TcpStream::connect(backend)) else { continue };
        for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            std::thread::spawn(move || copy(&from, &to, has_cipher).or_else(|_| to.shutdown(Shutdown::Both)));
        }
    }
    Ok(())
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, has_cipher: bool) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (mut buffer, key) = (vec![0; READ_BYTES], key());
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return to.shutdown(Shutdown::Write);
        }
        if has_cipher {
            encrypt_scratch(&key, length);
        }
        to.write_all(&buffer[..length])?;
    }
}

pub fn cipher_nanos_per_byte() -> f64 {
    let (key, bytes, started) = (key(), 1 << 30, Instant::now());
    encrypt_scratch(&key, bytes);
    started.elapsed().as_nanos() as f64 / bytes as f64
}

fn key() -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[0; 16]).expect("the key has the cipher's length"))
}

/// Spends the time that encrypting `length` bytes takes. Decrypting them is the same work.
fn encrypt_scratch(key: &LessSafeKey, length: usize) {
    let mut record = [0; RECORD_BYTES];
    for start in (0..length).step_by(RECORD_BYTES) {
        let (nonce, record) = (Nonce::assume_unique_for_key([0; 12]), &mut record[..RECORD_BYTES.min(length - start)]);
        black_box(key.seal_in_place_separate_tag(nonce, Aad::empty(), record).ok());
    }
}
