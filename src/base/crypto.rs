//! Keys that seal: AES-256-GCM-SIV, with keys derived by BLAKE3 and agreed on by X25519.
//!
//! The nonce is always the same, which this cipher is made to bear (RFC 8452): all that it gives away is whether two
//! texts under one key and label are equal. In return nothing depends on a random source, and what has not changed is
//! sealed to the same bytes.

use aes_gcm_siv::aead::{Aead as _, Payload};
use aes_gcm_siv::{Aes256GcmSiv, KeyInit as _, Nonce};
use ed25519_dalek::{SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A secret of 256 bits.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal(pub [u8; 32]);

/// Names a [`Seal`], and gives nothing of it away: 16 hexadecimal digits.
pub type SealId = String;

impl Seal {
    /// Returns the key that two members share, and nobody else. `None` if `other` is no key.
    pub fn between(own: &SigningKey, other: &NodeId) -> Option<Self> {
        let other = VerifyingKey::from_bytes(&other.0).ok().filter(|key| !key.is_weak())?;
        let shared = other.to_montgomery().mul_clamped(own.to_scalar_bytes());
        Some(Self(blake3::derive_key("skein members 1", shared.as_bytes())))
    }

    /// Returns a key for one purpose, from which neither this one nor any other follows.
    #[must_use]
    pub fn of(&self, purpose: &str) -> Self {
        Self(*blake3::keyed_hash(&self.0, purpose.as_bytes()).as_bytes())
    }

    /// Returns its name.
    pub fn id(&self) -> SealId {
        hex::encode(&blake3::derive_key("skein name of a key 1", &self.0)[..8])
    }

    /// Seals a text. It opens under the same `label` only.
    pub fn close(&self, label: &str, text: &[u8]) -> Vec<u8> {
        let sealed = self.cipher().encrypt(&Nonce::default(), Payload { msg: text, aad: label.as_bytes() });
        sealed.expect("nothing here is near the cipher's limit of 64 GiB")
    }

    /// Opens one; `None` if key or label are others, or a bit is.
    pub fn open(&self, label: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.cipher().decrypt(&Nonce::default(), Payload { msg: sealed, aad: label.as_bytes() }).ok()
    }

    fn cipher(&self) -> Aes256GcmSiv {
        Aes256GcmSiv::new(&self.0.into())
    }
}

impl std::fmt::Debug for Seal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seal({})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_seals_as_the_standard_says() {
        // RFC 8452, C.2, has the nonce 03 00 ...; its counter-wrap vectors (C.3) have ours.
        let text = hex::decode("eb3640277c7ffd1303c7a542d02d3e4c0000000000000000").unwrap();
        let sealed = "18ce4f0b8cb4d0cac65fea8f79257b20888e53e72299e56dffffffff000000000000000000000000";
        assert_eq!(hex::encode(Seal([0; 32]).close("", &text)), sealed);
    }

    #[test]
    fn only_the_same_key_and_label_open() {
        let (key, sealed) = (Seal([1; 32]), Seal([1; 32]).close("a", b"word"));
        assert_eq!(key.open("a", &sealed).unwrap(), b"word");
        assert_eq!(
            [key.open("b", &sealed), key.of("a").open("a", &sealed), key.open("a", &sealed[1..])],
            [None, None, None]
        );
    }

    #[test]
    fn two_members_share_a_key_that_a_third_has_not() {
        let [a, b, c] = [1, 2, 3].map(|n| SigningKey::from_bytes(&[n; 32]));
        let id = |key: &SigningKey| NodeId(key.verifying_key().to_bytes());
        assert_eq!(Seal::between(&a, &id(&b)).unwrap(), Seal::between(&b, &id(&a)).unwrap());
        assert_ne!(Seal::between(&a, &id(&b)), Seal::between(&c, &id(&a)));
    }
}
