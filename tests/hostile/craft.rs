//! Builds records, chunks and frames byte by byte, in ways that Skein's own writers never would.

use minicbor::Encoder;

use skein_state::store::fuzzing;
use skein_state::store::record::{Body, Record};

use crate::member::{FAULTY, id, key};

const SIGNATURE_BYTES: usize = 64;

/// Returns a record without its signature.
pub fn envelope(record: &[u8]) -> &[u8] {
    &record[..record.len() - SIGNATURE_BYTES]
}

/// Signs an envelope as the faulty member.
pub fn sign(envelope: &[u8]) -> Vec<u8> {
    fuzzing::sign(envelope, &key(FAULTY))
}

/// Returns the chunk of a change record, or `None` for other records.
pub fn chunk(record: &[u8]) -> Option<&[u8]> {
    match Record::read(record).ok()?.body {
        Body::Change { chunk, .. } => Some(&record[chunk]),
        _ => None,
    }
}

/// Replaces the chunk in a change record and signs the result.
pub fn with_chunk(record: &[u8], other: &[u8]) -> Vec<u8> {
    let chunk = chunk(record).unwrap();
    let at = chunk.as_ptr() as usize - record.as_ptr() as usize;
    let envelope = envelope(record);
    // The chunk is in the body, which is the envelope's last field. Both have a length prefix that must be updated.
    let (before, behind) = (&envelope[..at - cbor_header(chunk.len()).len()], &envelope[at + chunk.len()..]);
    let begins = |body_at: &usize| {
        let head = cbor_header(envelope.len() - body_at);
        envelope[..*body_at].ends_with(&head)
    };
    let body_at = (1..before.len()).find(begins).unwrap();
    let prefix = &envelope[..body_at - cbor_header(envelope.len() - body_at).len()];
    let body = [&envelope[body_at..before.len()], &cbor_header(other.len()), other, behind].concat();
    sign(&[prefix, &cbor_header(body.len()), &body].concat())
}

/// Returns the CBOR header for a byte string of this length.
fn cbor_header(length: usize) -> Vec<u8> {
    let mut encoder = Encoder::new(Vec::new());
    encoder.bytes_len(length as u64).unwrap();
    encoder.into_writer()
}

/// Builds a record with any kind and body, signed by the faulty member.
pub fn record(seq: u64, kind: u8, body: &[u8]) -> Vec<u8> {
    let mut e = Encoder::new(Vec::new());
    e.map(7).unwrap().u8(0).unwrap().u8(1).unwrap().u8(1).unwrap().bytes(&id(FAULTY).0).unwrap();
    e.u8(2).unwrap().u64(1).unwrap().u8(3).unwrap().u64(1).unwrap().u8(4).unwrap().u64(seq).unwrap();
    e.u8(5).unwrap().u8(kind).unwrap().u8(6).unwrap().bytes(body).unwrap();
    sign(&e.into_writer())
}

/// Builds the first change of a made-up ConfigMap.
pub fn birth(seq: u64, uid: [u8; 16], name: &str, chunk: &[u8]) -> Vec<u8> {
    let mut e = Encoder::new(Vec::new());
    e.map(4).unwrap().u8(0).unwrap().bytes(&uid).unwrap();
    e.u8(1).unwrap().map(6).unwrap().u8(0).unwrap().str("").unwrap().u8(1).unwrap().str("configmaps").unwrap();
    e.u8(2).unwrap().str("default").unwrap().u8(3).unwrap().str(name).unwrap();
    e.u8(4).unwrap().i64(7).unwrap().u8(5).unwrap().u64(0).unwrap();
    e.u8(2).unwrap().bool(false).unwrap().u8(3).unwrap().bytes(chunk).unwrap();
    record(seq, 1, &e.into_writer())
}

/// Builds a frame from messages, each given as its kind and bytes.
pub fn frame(messages: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut e = Encoder::new(vec![1]);
    e.array(messages.len() as u64).unwrap();
    for (kind, bytes) in messages {
        e.array(2).unwrap().u8(*kind).unwrap().bytes(bytes).unwrap();
    }
    e.into_writer()
}

/// Builds a frame with one gossip batch from the faulty member.
pub fn batch(number: u64, records: &[Vec<u8>]) -> Vec<u8> {
    let mut e = Encoder::new(Vec::new());
    e.array(2).unwrap().u8(0).unwrap().array(2).unwrap();
    e.array(2).unwrap().bytes(&id(FAULTY).0).unwrap().u64(1).unwrap();
    e.array(1).unwrap().array(2).unwrap().u64(number).unwrap().array(records.len() as u64).unwrap();
    for record in records {
        e.bytes(record).unwrap();
    }
    frame(&[(3, e.into_writer())])
}

/// Encodes an unsigned LEB128 number.
pub fn leb(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number > 0x7f {
        bytes.push(0x80 | u8::try_from(number & 0x7f).unwrap());
        number >>= 7;
    }
    bytes.push(u8::try_from(number).unwrap());
    bytes
}

/// Encodes a positive number as signed LEB128.
pub fn signed_leb(number: u64) -> Vec<u8> {
    let mut bytes = leb(number);
    if bytes.last().unwrap() & 0x40 != 0 {
        *bytes.last_mut().unwrap() |= 0x80;
        bytes.push(0);
    }
    bytes
}

/// Builds a chunk body without parents. `head` is the sequence number and the first operation number.
pub fn body(actor: &[u8], head: [u64; 2], columns: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut body = vec![0];
    body.extend(leb(actor.len() as u64));
    body.extend(actor);
    head.iter().for_each(|number| body.extend(leb(*number)));
    body.extend([0, 0, 0]);
    body.extend(leb(columns.len() as u64));
    for (spec, column) in columns {
        body.push(*spec);
        body.extend(leb(column.len() as u64));
    }
    columns.iter().for_each(|(_, column)| body.extend(column));
    body
}

#[test]
fn replacing_chunk_with_itself_is_identity() {
    let records = crate::member::records(1);
    let changes = records.iter().filter(|record| chunk(record).is_some());
    assert!(changes.clone().count() > 100);
    for record in changes {
        assert_eq!(with_chunk(record, chunk(record).unwrap()), *record);
    }
}

#[test]
fn crafted_batch_decodes() {
    use skein_base::transport::Lane;
    use skein_node::message::{Message, decode_on, encode};
    let frame = batch(1, &crate::member::records(1)[..3]);
    let messages = decode_on(Lane::Bulk, &frame).unwrap();
    assert!(matches!(&messages[..], [Message::Gossip(_)]));
    assert_eq!(encode(&messages), frame);
}
