//! The derived part of a name: short, and no word in any language.

use std::collections::BTreeSet;

use serde_json::Value;
use sha2::{Digest, Sha256};

use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

/// Longest name a pod gets from `generateName` (its host name has to fit a DNS label), and the part that is drawn.
const LONGEST: usize = 63;
const DRAWN: usize = 5;

/// Upstream's alphabet (`rand.SafeEncodeString`): no vowels, nothing that looks like another letter.
const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Spells `count` letters of a digest's first 16 bytes, each as likely as the next.
pub fn letters(digest: &[u8], count: usize) -> String {
    let mut rest = digest.iter().take(16).fold(0_u128, |n, byte| (n << 8) | u128::from(*byte));
    let mut spelt = String::with_capacity(count);
    for _ in 0..count {
        spelt.push(char::from(LETTERS[(rest % 27) as usize]));
        rest /= 27;
    }
    spelt
}

/// Names a pod template without what makes no difference. `collisions` counts the names that turned out to be taken.
///
/// Ten letters of 27: that two templates of one owner share them is out of the question.
pub fn of_template(plain: &Value, collisions: i32) -> String {
    let digest = Sha256::new().chain_update(plain.to_string()).chain_update(collisions.to_be_bytes());
    letters(&digest.finalize(), 10)
}

/// Finds a name for a pod of `owner` that nothing in the view has, nor another pod of this plan. `place` tells it from others that
/// are made of the same view.
///
/// The view's revision is part of what the letters are drawn from: it never comes again, not even on another node,
/// so neither does the name of a pod that is long gone, nor can two sides of a cut cluster make up the same one.
pub fn free_pod(view: &Snapshot, owner: &Entry, place: &[u8], named: &BTreeSet<Key>) -> Key {
    let base: String = format!("{}-", owner.key.name).chars().take(LONGEST - DRAWN).collect();
    let draw = |attempt: u64| {
        let hash = Sha256::new().chain_update(owner.uid.0).chain_update(place);
        let hash = hash.chain_update(view.revision().0.to_be_bytes()).chain_update(attempt.to_be_bytes());
        letters(&hash.finalize(), DRAWN)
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
    fn letters_are_of_the_alphabet_and_depend_on_the_digest() {
        let (one, other) = (letters(&[7; 32], 10), letters(&[8; 32], 10));
        assert_eq!(one.len(), 10);
        assert!(one.bytes().all(|b| LETTERS.contains(&b)));
        assert_ne!(one, other);
        assert_eq!(letters(&[7; 32], 5), one[..5]);
    }
}
