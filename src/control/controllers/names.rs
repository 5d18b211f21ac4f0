//! Generated name suffixes: short, and unable to spell words.

use std::collections::BTreeSet;

use serde_json::Value;
use sha2::{Digest, Sha256};

use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

/// Maximum length of a pod name from `generateName`, since its hostname must fit in a DNS label. `SUFFIX_LEN` of that
/// is the generated suffix.
const MAX_NAME_LEN: usize = 63;
const SUFFIX_LEN: usize = 5;

/// Upstream's alphabet (`rand.SafeEncodeString`), without vowels or confusable characters.
const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Encodes the first 16 bytes of `digest` as `count` uniformly distributed letters.
pub fn letters(digest: &[u8], count: usize) -> String {
    let mut rest = digest.iter().take(16).fold(0_u128, |n, byte| (n << 8) | u128::from(*byte));
    let mut encoded = String::with_capacity(count);
    for _ in 0..count {
        encoded.push(char::from(LETTERS[(rest % 27) as usize]));
        rest /= 27;
    }
    encoded
}

/// Hashes a normalized pod template together with the owner's `collisionCount`.
///
/// With ten letters from an alphabet of 27, a collision between one owner's templates is practically impossible.
pub fn of_template(plain: &Value, collisions: i32) -> String {
    let digest = Sha256::new().chain_update(plain.to_string()).chain_update(collisions.to_be_bytes());
    letters(&digest.finalize(), 10)
}

/// Returns a key for a pod of `owner` that is unused in the snapshot and in `named`. `salt` distinguishes pods created
/// from the same snapshot.
///
/// The hash includes the snapshot's revision, which never repeats, even across nodes. So the name of a deleted pod is
/// not reused, and the two sides of a partition cannot generate the same name.
pub fn free_pod(view: &Snapshot, owner: &Entry, salt: &[u8], named: &BTreeSet<Key>) -> Key {
    let base: String = format!("{}-", owner.key.name).chars().take(MAX_NAME_LEN - SUFFIX_LEN).collect();
    let draw = |attempt: u64| {
        let hash = Sha256::new().chain_update(owner.uid.0).chain_update(salt);
        let hash = hash.chain_update(view.revision().0.to_be_bytes()).chain_update(attempt.to_be_bytes());
        letters(&hash.finalize(), SUFFIX_LEN)
    };
    (0_u64..)
        .map(|attempt| Key::new(&kinds::POD, owner.key.namespace.clone(), format!("{base}{}", draw(attempt))))
        .find(|key| view.get(key).is_none() && !named.contains(key))
        .expect("there are more names than pods")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_use_alphabet_and_depend_on_digest() {
        let (one, other) = (letters(&[7; 32], 10), letters(&[8; 32], 10));
        assert_eq!(one.len(), 10);
        assert!(one.bytes().all(|b| LETTERS.contains(&b)));
        assert_ne!(one, other);
        assert_eq!(letters(&[7; 32], 5), one[..5]);
    }
}
