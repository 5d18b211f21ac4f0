//! Symmetric encryption with AES-256-GCM-SIV, BLAKE3 key derivation and X25519 key agreement.
//!
//! The nonce is fixed. AES-GCM-SIV is designed to resist nonce reuse (RFC 8452): it leaks only whether two plaintexts
//! under the same key and label are equal. In exchange, encryption needs no random source, and unchanged data encrypts
//! to the same bytes.

use aes_gcm_siv::aead::{Aead as _, Payload};
use aes_gcm_siv::{Aes256GcmSiv, KeyInit as _, Nonce};
use ed25519_dalek::{SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// Returns whether this CPU has the instructions for AES-GCM. Without them ChaCha20 is the faster cipher.
pub fn has_aes() -> bool {
    // Some virtual CPUs have only the first, and `ring` then uses neither.
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// A 256-bit symmetric key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionKey(pub [u8; 32]);

/// Public identifier of an [`EncryptionKey`]: 16 hexadecimal digits that reveal nothing about the key.
pub type KeyId = String;

impl EncryptionKey {
    /// Derives the key shared by two members through X25519. Returns `None` if `other` is an invalid or weak public
    /// key.
    pub fn between(own: &SigningKey, other: &NodeId) -> Option<Self> {
        let other = VerifyingKey::from_bytes(&other.0).ok().filter(|key| !key.is_weak())?;
        let shared = other.to_montgomery().mul_clamped(own.to_scalar_bytes());
        Some(Self(blake3::derive_key("skein members 1", shared.as_bytes())))
    }

    /// Derives a subkey for `purpose`. The subkey reveals neither this key nor any other subkey.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Self {
        Self(*blake3::keyed_hash(&self.0, purpose.as_bytes()).as_bytes())
    }

    /// Returns the key's public identifier.
    pub fn id(&self) -> KeyId {
        hex::encode(&blake3::derive_key("skein name of a key 1", &self.0)[..8])
    }

    /// Encrypts `plaintext`, with `label` as associated data. Decryption requires the same `label`.
    pub fn encrypt(&self, label: &str, plaintext: &[u8]) -> Vec<u8> {
        let ciphertext = self.cipher().encrypt(&Nonce::default(), Payload { msg: plaintext, aad: label.as_bytes() });
        ciphertext.expect("plaintext is below the cipher's 64 GiB limit")
    }

    /// Decrypts `ciphertext`. Returns `None` if the key or label is wrong or the data was modified.
    pub fn decrypt(&self, label: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        self.cipher().decrypt(&Nonce::default(), Payload { msg: ciphertext, aad: label.as_bytes() }).ok()
    }

    fn cipher(&self) -> Aes256GcmSiv {
        Aes256GcmSiv::new(&self.0.into())
    }
}

impl std::fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "EncryptionKey({})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_rfc_8452_test_vector() {
        // The vectors in RFC 8452 C.2 use the nonce 03 00 ...; the counter-wrap vectors in C.3 use our all-zero nonce.
        let plaintext = hex::decode("eb3640277c7ffd1303c7a542d02d3e4c0000000000000000").unwrap();
        let ciphertext = "18ce4f0b8cb4d0cac65fea8f79257b20888e53e72299e56dffffffff000000000000000000000000";
        assert_eq!(hex::encode(EncryptionKey([0; 32]).encrypt("", &plaintext)), ciphertext);
    }

    #[test]
    fn decryption_needs_same_key_and_label() {
        let (key, ciphertext) = (EncryptionKey([1; 32]), EncryptionKey([1; 32]).encrypt("a", b"word"));
        assert_eq!(key.decrypt("a", &ciphertext).unwrap(), b"word");
        assert_eq!(
            [
                key.decrypt("b", &ciphertext),
                key.derive("a").decrypt("a", &ciphertext),
                key.decrypt("a", &ciphertext[1..])
            ],
            [None, None, None]
        );
    }

    #[test]
    fn shared_key_is_symmetric_and_unique_per_pair() {
        let [a, b, c] = [1, 2, 3].map(|n| SigningKey::from_bytes(&[n; 32]));
        let id = |key: &SigningKey| NodeId(key.verifying_key().to_bytes());
        assert_eq!(EncryptionKey::between(&a, &id(&b)).unwrap(), EncryptionKey::between(&b, &id(&a)).unwrap());
        assert_ne!(EncryptionKey::between(&a, &id(&b)), EncryptionKey::between(&c, &id(&a)));
    }
}
