//! Encodes a change chunk byte for byte as Automerge does. The inverse of `scan`.

use sha2::{Digest, Sha256};

use super::hash::Hash;
use super::scan::{CHANGE, DELETE, MAGIC, PUT, Scanned, column};

/// Encodes a change without a time or a message. Returns the chunk and its hash.
pub fn encode(change: &Scanned<'_>) -> (Vec<u8>, Hash) {
    let mut body = Vec::with_capacity(128);
    count(&mut body, change.parents.len());
    body.extend_from_slice(change.parents.as_flattened());
    prefixed(&mut body, change.actors[0]);
    unsigned(&mut body, change.seq);
    unsigned(&mut body, change.start_op);
    body.extend([0, 0]); // time, message
    count(&mut body, change.actors.len() - 1);
    change.actors[1..].iter().for_each(|actor| prefixed(&mut body, actor));
    let columns = Columns::of(change);
    count(&mut body, columns.lengths.len());
    for (spec, length) in columns.lengths {
        unsigned(&mut body, spec);
        count(&mut body, length);
    }

    let length = body.len() + columns.data.len();
    let mut chunk = Vec::with_capacity(length + 16);
    chunk.extend(MAGIC);
    chunk.extend([0, 0, 0, 0, CHANGE]);
    count(&mut chunk, length);
    chunk.extend_from_slice(&body);
    chunk.extend_from_slice(&columns.data);
    let hash: Hash = Sha256::digest(&chunk[8..]).into();
    chunk[4..8].copy_from_slice(&hash[..4]);
    (chunk, hash)
}

/// The non-empty columns of a change.
struct Columns {
    /// Each column's specification and length.
    lengths: Vec<(u64, usize)>,
    data: Vec<u8>,
}

impl Columns {
    fn of(change: &Scanned<'_>) -> Self {
        let ops = || change.ops.iter();
        let values = || ops().map(|op| op.put.unwrap_or_default());
        let preds = || ops().flat_map(|op| &op.preds);
        let size = ops().zip(values()).map(|(op, (_, value))| op.key.len() + value.len() + 12).sum();
        let mut columns = Self { lengths: Vec::with_capacity(8), data: Vec::with_capacity(size) };
        if change.ops.is_empty() {
            return columns;
        }
        columns.add_runs(column::KEY, ops().map(|op| op.key.as_bytes()), prefixed);
        columns.add(column::INSERT, |out| count(out, change.ops.len()));
        columns.add_runs(column::ACTION, ops().map(|op| if op.put.is_some() { PUT } else { DELETE }), unsigned);
        columns.add_runs(column::VALUE_META, values().map(|(kind, value)| (value.len() as u64) << 4 | kind), unsigned);
        columns.add(column::VALUE, |out| values().for_each(|(_, value)| out.extend_from_slice(value)));
        columns.add_runs(column::PRED_COUNT, ops().map(|op| op.preds.len()), count);
        columns.add_runs(column::PRED_ACTOR, preds().map(|(_, actor)| *actor), count);
        let mut last = 0;
        let steps = preds().map(|(number, _)| number.wrapping_sub(std::mem::replace(&mut last, *number)).cast_signed());
        columns.add_runs(column::PRED_NUMBER, steps, signed);
        columns
    }

    fn add(&mut self, spec: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.data.len();
        write(&mut self.data);
        if self.data.len() > start {
            self.lengths.push((spec, self.data.len() - start));
        }
    }

    fn add_runs<T: Copy + Eq>(&mut self, spec: u64, rows: impl Iterator<Item = T>, write: fn(&mut Vec<u8>, T)) {
        self.add(spec, |out| runs(out, &rows.collect::<Vec<T>>(), write));
    }
}

/// Run-length encodes `rows`. Two or more equal rows are a run, and the rows between runs are one literal.
fn runs<T: Copy + Eq>(out: &mut Vec<u8>, mut rows: &[T], write: fn(&mut Vec<u8>, T)) {
    while let Some(first) = rows.first() {
        let literal = rows.windows(2).position(|pair| pair[0] == pair[1]).unwrap_or(rows.len());
        if literal > 0 {
            signed(out, -(literal as u64).cast_signed());
            rows[..literal].iter().for_each(|row| write(out, *row));
            rows = &rows[literal..];
        } else {
            let run = rows.iter().take_while(|row| *row == first).count();
            signed(out, (run as u64).cast_signed());
            write(out, *first);
            rows = &rows[run..];
        }
    }
}

fn prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    count(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn count(out: &mut Vec<u8>, count: usize) {
    unsigned(out, count as u64);
}

/// Appends an unsigned LEB128 number in its shortest form.
pub fn unsigned(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Appends a signed LEB128 number in its shortest form.
pub fn signed(out: &mut Vec<u8>, mut number: i64) {
    while !(-0x40..0x40).contains(&number) {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0] & 0x7f);
}
