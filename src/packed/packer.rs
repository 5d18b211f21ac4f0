//! Chooses dictionaries. Strings of one family and about the same length probably come from the same template, so each
//! such class has one current dictionary.
//!
//! A string keeps its dictionary alive. At worst it is the only one left to do so, and takes 1.6 times its length.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::{Compressed, Encoding, Packed};

/// The lengths that are compressed. Shorter strings save too little, and longer ones are mostly unique data.
const LENGTHS: RangeInclusive<usize> = 256..=32 << 10;
/// The lengths in a class agree in so many bits after the leading one.
const CLASS_BITS: u32 = 4;
/// A dictionary is replaced once its blocks add up to this multiple of its length, so a poor one is replaced sooner.
const MAX_OUTPUT_FACTOR: usize = 16;

/// Compresses strings against earlier ones of the same family `F`.
#[derive(Debug)]
pub struct Packer<F>(BTreeMap<(F, usize), Dictionary>);

#[derive(Debug)]
struct Dictionary {
    bytes: Arc<[u8]>,
    /// The total length of the blocks that were compressed with it.
    output: usize,
}

impl<F> Default for Packer<F> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<F: Ord> Packer<F> {
    /// Compresses `string` if that at least halves it. Otherwise it becomes the dictionary of its class.
    pub fn pack(&mut self, family: F, string: &mut Packed) {
        let Encoding::Plain(bytes) = &string.0 else { return };
        if !LENGTHS.contains(&bytes.len()) {
            return;
        }
        let shift = bytes.len().ilog2() - CLASS_BITS;
        let class = (family, bytes.len() >> shift << shift);
        if let Some(compressed) = self.0.get_mut(&class).and_then(|dictionary| dictionary.compress(bytes)) {
            *string = compressed;
        } else if self.0.insert(class, Dictionary { bytes: Arc::clone(bytes), output: 0 }).is_none() {
            // The map grows only here, so it never holds more than was in use at one time.
            self.0.retain(|_, dictionary| Arc::strong_count(&dictionary.bytes) > 1);
        }
    }
}

impl Dictionary {
    fn compress(&mut self, bytes: &[u8]) -> Option<Packed> {
        if self.output > MAX_OUTPUT_FACTOR * self.bytes.len() {
            return None;
        }
        let block = lz4_flex::block::compress_with_dict(bytes, &self.bytes);
        self.output += block.len();
        (block.len() + size_of::<Compressed>() <= bytes.len() / 2).then(|| {
            let compressed = Compressed::new(Arc::clone(&self.bytes), bytes.len(), &block);
            Packed(Encoding::Compressed(Arc::new(compressed)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    fn noise(seed: usize, len: usize) -> Vec<u8> {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        (0..len).flat_map(|at| hasher.hash_one((seed, at)).to_le_bytes()).take(len).collect()
    }

    fn pack(packer: &mut Packer<()>, bytes: &[u8]) -> Packed {
        let mut string = Packed::from(bytes.to_vec());
        packer.pack((), &mut string);
        string
    }

    fn stored_bytes(string: &Packed) -> usize {
        if let Encoding::Compressed(it) = &string.0 { it.block().len() } else { string.len() }
    }

    #[test]
    fn strings_of_any_length_keep_their_content() {
        let mut packer = Packer::default();
        for len in (1..700).chain(LENGTHS.end() - 2..LENGTHS.end() + 2) {
            let mut bytes = noise(len, len);
            let mut previous = pack(&mut packer, &bytes);
            for at in [0, len / 2, len.saturating_sub(13), len - 1] {
                bytes[at] ^= 1;
                let string = pack(&mut packer, &bytes);
                assert_eq!(stored_bytes(&string) < len, LENGTHS.contains(&len));
                assert_eq!((&*string.get(), &*string.shared(), string.len()), (&*bytes, &*bytes, len));
                assert!(string == Packed::from(bytes.clone()) && string.shared() == string);
                assert!(string != previous && previous.shared() != string);
                assert_eq!(*string.slice(at / 2..at), bytes[at / 2..at]);
                previous = string;
            }
        }
    }

    #[test]
    fn interleaved_templates_compress_and_a_poor_dictionary_is_replaced() {
        let mut packer = Packer::default();
        let _poor = pack(&mut packer, &[noise(0, 1_300), noise(9, 716)].concat());
        let of = |n: usize| [noise(n % 2, 2_000 >> (n % 2)), noise(n + 10, 16)].concat();
        let strings: Vec<_> = (0..1_000).map(|n| pack(&mut packer, &of(n))).collect();
        assert!(strings.iter().map(stored_bytes).sum::<usize>() < 100_000);
    }

    #[test]
    fn only_repetitive_strings_compress_without_a_dictionary() {
        for (len, times) in [(0, 1), (3, 1), (70_000, 1), (100, 10), (257, 255), (256, 256), (1_000, 4_000)] {
            let bytes = noise(0, len).repeat(times);
            let mut string = Packed::from(bytes.clone());
            string.compress();
            assert!(*string.get() == *bytes && string.len() == bytes.len());
            assert!(if times == 1 { stored_bytes(&string) == len } else { stored_bytes(&string) < bytes.len() / 4 });
        }
    }

    #[test]
    fn unused_dictionaries_are_dropped() {
        let mut packer = Packer::default();
        (3..40).for_each(|n| drop(pack(&mut packer, &noise(n, n * 100))));
        assert_eq!(packer.0.len(), 1);
    }
}
