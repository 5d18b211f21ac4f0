//! The layout of the log in the quorum registers.
//!
//! An entry is cut into parts, each of which goes into any free register `write/N`. It is committed once all its parts
//! are, and gone once one of them is overwritten.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use skein_base::ids::Term;
use skein_consensus::election::{Register, Registers};

use super::wire::EntryId;

/// Prefix of the registers that hold the log of conditional writes.
pub const REGISTERS: &str = "write/";
/// Maximum size of a part. Registers share their lane with the heartbeats.
pub(super) const MAX_PART_BYTES: usize = 16 << 10;

#[derive(Encode, Decode)]
struct Part<'a> {
    #[n(0)]
    entry: EntryId,
    #[n(1)]
    index: usize,
    #[n(2)]
    count: usize,
    #[cbor(b(3), with = "minicbor::bytes")]
    bytes: &'a [u8],
}

/// Returns the register values for an encoded entry.
pub(super) fn split(entry: EntryId, encoded: &[u8]) -> Vec<Vec<u8>> {
    let count = encoded.len().div_ceil(MAX_PART_BYTES);
    let parts = encoded.chunks(MAX_PART_BYTES).enumerate().map(|(index, bytes)| Part { entry, index, count, bytes });
    parts.map(|part| minicbor::to_vec(part).expect("writing to a Vec cannot fail")).collect()
}

/// Lists the log's registers that have a value.
pub(super) fn filled(registers: &Registers) -> impl Iterator<Item = (&String, &Register)> {
    let all = registers.range(REGISTERS.to_owned()..).take_while(|(name, _)| name.starts_with(REGISTERS));
    all.filter(|(_, register)| !register.value.is_empty())
}

/// Returns the entry that a register holds a part of.
pub(super) fn entry_in(register: &Register) -> Option<EntryId> {
    minicbor::decode::<Part<'_>>(&register.value).ok().map(|part| part.entry)
}

/// Returns the parts of each complete entry, in order. Registers that the leader of `term` has not confirmed are
/// skipped: they may be so old that their objects were deleted and forgotten.
pub(super) fn complete(registers: &Registers, term: Term) -> BTreeMap<EntryId, Vec<&[u8]>> {
    let mut found = BTreeMap::<(EntryId, usize), BTreeMap<usize, &[u8]>>::new();
    for (_, register) in filled(registers).filter(|(_, register)| register.stamp.term == term) {
        if let Ok(Part { entry, index, count, bytes }) = minicbor::decode(&register.value) {
            found.entry((entry, count)).or_default().insert(index, bytes);
        }
    }
    found.retain(|(_, count), parts| parts.len() == *count);
    found.into_iter().map(|((entry, _), parts)| (entry, parts.into_values().collect())).collect()
}

/// Returns the first register that holds no part of an entry that `is_needed`.
pub(super) fn free(registers: &Registers, is_needed: impl Fn(EntryId) -> bool) -> String {
    let mut names = (0..=registers.len()).map(|number| format!("{REGISTERS}{number}"));
    let free = names.find(|name| !registers.get(name).and_then(entry_in).is_some_and(&is_needed));
    free.expect("there are more names than registers")
}

#[cfg(test)]
mod tests {
    use skein_consensus::election::Stamp;

    use super::*;

    #[test]
    fn an_entry_exists_only_with_all_its_parts() {
        let (id, stamp) = (EntryId { term: 1, number: 1 }, Stamp { term: Term(1), seq: 1 });
        let encoded: Vec<u8> = (0..251).cycle().take(11 * MAX_PART_BYTES + 1).collect();
        let mut registers = Registers::new();
        for value in split(id, &encoded) {
            assert!(complete(&registers, Term(1)).is_empty());
            registers.insert(free(&registers, |_| true), Register { stamp, value });
        }
        assert_eq!(complete(&registers, Term(1))[&id].concat(), encoded);
        assert!(complete(&registers, Term(2)).is_empty());
        assert_eq!(free(&registers, |_| false), "write/0");
    }
}
