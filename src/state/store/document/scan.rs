//! Validates a change chunk before Automerge parses it.
//!
//! A chunk's columns are run-length encoded, so 69 valid bytes can expand to two billion rows and cost seconds and
//! gigabytes. Automerge also accepts changes that produce a document it cannot load again. This module therefore parses
//! the whole chunk itself, with bounded expansion, and accepts only what Skein writes: puts and deletes of scalars in
//! the root map. The format is specified at <https://automerge.org/automerge-binary-format-spec/>.

use std::collections::BTreeSet;

use super::hash::Hash;
use super::leb::{Reader, deltas, falses, numbers, texts};
use super::scan_error::ScanError;

/// Maximum number of operations in a change, and of their predecessors in total. Applies to local changes too.
pub const MAX_ROWS: usize = 1 << 18;
/// Maximum number of direct dependencies of a change.
pub const MAX_PARENTS: usize = 256;
/// Maximum number of actors that a change references besides its own.
pub const MAX_ACTORS: usize = 256;
/// Maximum length of an actor id, a change message or a key, in bytes.
pub const MAX_NAME_BYTES: usize = 4 << 10;
/// Maximum sequence or operation number: far above any real count, and far below overflow.
const MAX_NUMBER: u64 = 1 << 31;

/// The first bytes of every chunk.
pub const MAGIC: [u8; 4] = [0x85, 0x6f, 0x4a, 0x83];
/// The chunk type of an uncompressed change.
pub const CHANGE: u8 = 1;
/// The action that sets a key.
pub const PUT: u64 = 1;
/// The action that deletes a key.
pub const DELETE: u64 = 3;

/// The specifications of the columns that Skein writes.
pub mod column {
    pub const KEY: u64 = 0x15;
    pub const INSERT: u64 = 0x34;
    pub const ACTION: u64 = 0x42;
    pub const VALUE_META: u64 = 0x56;
    pub const VALUE: u64 = 0x57;
    pub const PRED_COUNT: u64 = 0x70;
    pub const PRED_ACTOR: u64 = 0x71;
    pub const PRED_NUMBER: u64 = 0x73;
}

/// The parsed contents of a chunk.
#[derive(Debug, PartialEq, Eq)]
pub struct Scanned<'a> {
    /// The hashes of the direct dependencies.
    pub parents: Vec<Hash>,
    /// The author's sequence number.
    pub seq: u64,
    /// The number of the first operation.
    pub start_op: u64,
    /// The actors: the author first, then those whose operations are overwritten.
    pub actors: Vec<&'a [u8]>,
    /// The operations, in order.
    pub ops: Vec<Op<'a>>,
}

/// A written value: its type code and its bytes.
pub type Put<'a> = (u64, &'a [u8]);

/// A single operation in a change.
#[derive(Debug, PartialEq, Eq)]
pub struct Op<'a> {
    /// The key in the root map that is put or deleted.
    pub key: &'a str,
    /// The scalar that is put, or `None` for a delete.
    pub put: Option<Put<'a>>,
    /// The overwritten operations, each as its counter and an index into [`Scanned::actors`].
    pub preds: Vec<(u64, usize)>,
}

/// The raw columns of a chunk. An absent column is empty.
#[derive(Default)]
struct Columns<'a> {
    key: &'a [u8],
    insert: &'a [u8],
    action: &'a [u8],
    value_meta: &'a [u8],
    value: &'a [u8],
    pred_count: &'a [u8],
    pred_actor: &'a [u8],
    pred_number: &'a [u8],
}

/// Parses one uncompressed change chunk.
///
/// # Errors
/// [`ScanError`] if the chunk is malformed, unsupported or too large.
pub fn scan(bytes: &[u8]) -> Result<Scanned<'_>, ScanError> {
    if bytes.len() < 9 || bytes[..4] != MAGIC || bytes[8] != CHANGE {
        return Err(ScanError::NotAChange);
    }
    let mut input = Reader(&bytes[9..]);
    if input.unsigned()? != input.0.len() as u64 {
        return Err(ScanError::Malformed);
    }
    let header = header(&mut input)?;
    let columns = columns(&mut input)?;
    if !input.0.is_empty() {
        return Err(ScanError::Unsupported("bytes behind its columns"));
    }
    let ops = columns.ops(header.actors.len())?;
    Ok(Scanned { ops, ..header })
}

fn header<'a>(input: &mut Reader<'a>) -> Result<Scanned<'a>, ScanError> {
    let within = |count: u64, max: usize, what| if count > max as u64 { Err(ScanError::TooLong(what)) } else { Ok(()) };
    let parents = input.unsigned()?;
    within(parents, MAX_PARENTS, "parents")?;
    let parents = input.take(parents * 32)?.as_chunks().0.to_vec();
    let mut actors = vec![input.prefixed()?];
    let (seq, start_op) = (input.unsigned()?, input.unsigned()?);
    for number in [seq, start_op] {
        if number == 0 || number > MAX_NUMBER {
            return Err(ScanError::Unsupported("a number out of bounds"));
        }
    }
    input.signed()?; // time
    within(input.prefixed()?.len() as u64, MAX_NAME_BYTES, "messages")?;
    let others = input.unsigned()?;
    within(others, MAX_ACTORS, "actors")?;
    for _ in 0..others {
        actors.push(input.prefixed()?);
    }
    let longest = actors.iter().map(|actor| actor.len()).max().unwrap_or(0);
    within(longest as u64, MAX_NAME_BYTES, "actors")?;
    Ok(Scanned { parents, seq, start_op, actors, ops: Vec::new() })
}

fn columns<'a>(input: &mut Reader<'a>) -> Result<Columns<'a>, ScanError> {
    let count = input.unsigned()?;
    let mut heads = Vec::new();
    for _ in 0..count {
        let spec = input.unsigned()?;
        if heads.last().is_some_and(|(last, _)| *last >= spec) {
            return Err(ScanError::Malformed);
        }
        heads.push((spec, input.unsigned()?));
    }
    let mut columns = Columns::default();
    for (spec, length) in heads {
        let column = match spec {
            column::KEY => &mut columns.key,
            column::INSERT => &mut columns.insert,
            column::ACTION => &mut columns.action,
            column::VALUE_META => &mut columns.value_meta,
            column::VALUE => &mut columns.value,
            column::PRED_COUNT => &mut columns.pred_count,
            column::PRED_ACTOR => &mut columns.pred_actor,
            column::PRED_NUMBER => &mut columns.pred_number,
            spec if spec & 0b1000 != 0 => return Err(ScanError::NotAChange),
            _ => return Err(ScanError::Unsupported("a column")),
        };
        *column = input.take(length)?;
    }
    Ok(columns)
}

impl<'a> Columns<'a> {
    fn ops(&self, actors: usize) -> Result<Vec<Op<'a>>, ScanError> {
        let keys = texts(self.key, MAX_ROWS)?;
        if keys.iter().any(|key| key.len() > MAX_NAME_BYTES) {
            return Err(ScanError::TooLong("keys"));
        }
        if !keys.is_sorted_by(|one, next| one < next) && keys.iter().collect::<BTreeSet<_>>().len() != keys.len() {
            return Err(ScanError::Unsupported("a key twice"));
        }
        if falses(self.insert)? != keys.len() as u64 {
            return Err(ScanError::Malformed);
        }
        let values = self.values(keys.len())?;
        let preds = self.preds(keys.len(), actors)?;
        Ok(keys.into_iter().zip(values).zip(preds).map(|((key, put), preds)| Op { key, put, preds }).collect())
    }

    /// Reads one value per key and checks that its type is valid for a leaf.
    fn values(&self, rows: usize) -> Result<Vec<Option<Put<'a>>>, ScanError> {
        let (actions, metas) = (numbers(self.action, rows)?, numbers(self.value_meta, rows)?);
        if actions.len() != rows || metas.len() != rows {
            return Err(ScanError::Malformed);
        }
        let mut values = Reader(self.value);
        let mut read = Vec::with_capacity(rows);
        for (action, meta) in actions.into_iter().zip(metas) {
            let (kind, value) = (meta & 0xf, values.take(meta >> 4)?);
            read.push(match action {
                PUT => {
                    check_value(kind, value)?;
                    Some((kind, value))
                }
                DELETE if kind == 0 && value.is_empty() => None,
                _ => return Err(ScanError::Unsupported("an action")),
            });
        }
        if values.0.is_empty() { Ok(read) } else { Err(ScanError::Malformed) }
    }

    fn preds(&self, rows: usize, actors: usize) -> Result<Vec<Vec<(u64, usize)>>, ScanError> {
        let counts = numbers(self.pred_count, rows)?;
        let (owners, numbers) = (numbers(self.pred_actor, MAX_ROWS)?, deltas(self.pred_number, MAX_ROWS)?);
        let total = counts.iter().fold(0_u64, |sum, count| sum.saturating_add(*count));
        if counts.len() != rows || owners.len() != numbers.len() || total != owners.len() as u64 {
            return Err(ScanError::Malformed);
        }
        let mut all = numbers.into_iter().zip(owners);
        let pred = |(number, owner)| {
            let owner = usize::try_from(owner).ok().filter(|owner| *owner < actors);
            owner.map(|owner| (number, owner)).ok_or(ScanError::Malformed)
        };
        let of_one = |count: u64| all.by_ref().take(usize::try_from(count).unwrap_or(0)).map(pred).collect();
        counts.into_iter().map(of_one).collect()
    }
}

/// Checks a scalar: 0 null, 1 false, 2 true, 3 unsigned, 4 signed, 5 float, 6 text, 7 bytes.
fn check_value(kind: u64, value: &[u8]) -> Result<(), ScanError> {
    let mut input = Reader(value);
    match kind {
        0..=2 => {}
        3 => input.unsigned().map(|_| ())?,
        4 => input.signed().map(|_| ())?,
        5 => input.take(8).map(|_| ())?,
        6 => std::str::from_utf8(input.take(value.len() as u64)?).map(|_| ()).map_err(|_| ScanError::Malformed)?,
        7 => input.take(value.len() as u64).map(|_| ())?,
        _ => return Err(ScanError::Unsupported("a value")),
    }
    if input.0.is_empty() { Ok(()) } else { Err(ScanError::Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a chunk with these columns: no parents, actor 01, seq 1, start op 1, time 0, no message, no other actors.
    fn chunk(columns: &[(u8, &[u8])]) -> Vec<u8> {
        let mut body = vec![0, 1, 1, 1, 1, 0, 0, 0, u8::try_from(columns.len()).unwrap()];
        columns.iter().for_each(|(spec, column)| body.extend([*spec, u8::try_from(column.len()).unwrap()]));
        columns.iter().for_each(|(_, column)| body.extend(*column));
        let mut chunk = MAGIC.to_vec();
        chunk.extend([0, 0, 0, 0, CHANGE, u8::try_from(body.len()).unwrap()]);
        chunk.extend(body);
        chunk
    }

    fn refusal(columns: &[(u8, &[u8])]) -> Option<ScanError> {
        scan(&chunk(columns)).err()
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        const MILLIONS: [u8; 6] = [0x80, 0xa8, 0xd6, 0xb9, 0x07, 0x00];
        assert_eq!(refusal(&[(0x15, &MILLIONS)]), Some(ScanError::TooManyRows { max: MAX_ROWS }));
        let one: [(u8, &[u8]); 2] = [(0x15, &[1, 1, b'a']), (0x34, &[1])];
        assert_eq!(refusal(&[one[0], one[1], (0x42, &MILLIONS)]), Some(ScanError::TooManyRows { max: 1 }));
    }

    #[test]
    fn unsupported_features_are_rejected() {
        let columns = |action: u8, meta: u8| -> Option<ScanError> {
            refusal(&[(0x15, &[1, 1, b'a']), (0x34, &[1]), (0x42, &[1, action]), (0x56, &[1, meta]), (0x70, &[1, 0])])
        };
        assert_eq!(columns(1, 0), None);
        assert_eq!(columns(3, 0), None);
        assert_eq!(columns(0, 0), Some(ScanError::Unsupported("an action")), "a map");
        assert_eq!(columns(5, 0), Some(ScanError::Unsupported("an action")), "an increment");
        assert_eq!(columns(1, 8), Some(ScanError::Unsupported("a value")), "a counter");
        assert_eq!(columns(1, 0x16), Some(ScanError::Malformed), "missing string bytes");
        assert_eq!(refusal(&[(0x01, &[1, 0])]), Some(ScanError::Unsupported("a column")), "a nested object");
        assert_eq!(refusal(&[(0x15 | 8, &[])]), Some(ScanError::NotAChange), "compressed");
        assert_eq!(refusal(&[(0x15, &[2, 1, b'a'])]), Some(ScanError::Unsupported("a key twice")));
        assert_eq!(refusal(&[(0x34, &[1]), (0x15, &[])]), Some(ScanError::Malformed), "columns out of order");
        assert_eq!(refusal(&[]), None, "an empty change");
    }
}
