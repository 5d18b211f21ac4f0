//! Encryption at rest of a node's other private keys, while its own key is in a systemd credential (`--key-in host|tpm`).

use ed25519_dalek::SigningKey;

use skein_base::crypto::EncryptionKey;
use skein_config::KeyStorage;
use skein_disk::Identity;

use crate::key_store;

const PREFIX: &str = "encrypted:";
/// The label of [`Identity::ca_key`].
pub const CA_KEY: &str = "authority_key";

/// Encrypts strings stored in the data directory, with a key derived from the machine key.
#[derive(Clone, Copy)]
pub struct AtRest {
    key: EncryptionKey,
    /// Whether strings are written encrypted. Both forms are always readable, which allows moving the key to another
    /// store.
    pub is_enabled: bool,
}

impl AtRest {
    /// Creates the cipher of a machine whose key is kept in `place`.
    pub fn new(machine: &SigningKey, place: KeyStorage) -> Self {
        Self {
            key: EncryptionKey(blake3::derive_key("skein at rest 1", machine.as_bytes())),
            is_enabled: place != KeyStorage::File,
        }
    }

    /// Creates the cipher that matches how `identity` stores its key.
    pub fn of(identity: &Identity, machine: &SigningKey) -> Self {
        Self::new(machine, key_store::place_of(&identity.key))
    }

    /// Returns the form in which `text` is stored.
    pub fn protect(&self, label: &str, text: &str) -> String {
        if self.is_enabled {
            format!("{PREFIX}{}", hex::encode(self.key.encrypt(label, text.as_bytes())))
        } else {
            text.into()
        }
    }

    /// Reverses [`AtRest::protect`]; `None` if the text is damaged or another machine's.
    pub fn reveal(&self, label: &str, stored: &str) -> Option<String> {
        let Some(encrypted) = stored.strip_prefix(PREFIX) else { return Some(stored.into()) };
        String::from_utf8(self.key.decrypt(label, &hex::decode(encrypted).ok()?)?).ok()
    }
}
