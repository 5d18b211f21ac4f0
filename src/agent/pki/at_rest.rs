//! Encryption at rest of a node's other private keys, while its own key is in a systemd credential (`--key-in host|tpm`).

use ed25519_dalek::SigningKey;

use skein_base::crypto::Seal;

use crate::config::KeyPlace;
use crate::disk::Identity;

use super::strongbox;

const PREFIX: &str = "encrypted:";
/// The label of [`Identity::authority_key`].
pub const CA_KEY: &str = "authority_key";

/// Encrypts texts for the data directory under a key that is derived from the machine's.
#[derive(Clone, Copy)]
pub struct AtRest {
    key: Seal,
    /// Whether texts are written encrypted. Both forms are always read, which is how the key changes its place.
    pub is_on: bool,
}

impl AtRest {
    /// Creates the cipher of a machine whose key is kept in `place`.
    pub fn new(machine: &SigningKey, place: KeyPlace) -> Self {
        Self { key: Seal(blake3::derive_key("skein at rest 1", machine.as_bytes())), is_on: place != KeyPlace::File }
    }

    /// Creates the cipher that an identity calls for.
    pub fn of(identity: &Identity, machine: &SigningKey) -> Self {
        Self::new(machine, strongbox::place_of(&identity.key))
    }

    /// Returns the form in which `text` is stored.
    pub fn protect(&self, label: &str, text: &str) -> String {
        if self.is_on {
            format!("{PREFIX}{}", hex::encode(self.key.close(label, text.as_bytes())))
        } else {
            text.into()
        }
    }

    /// Reverses [`AtRest::protect`]; `None` if the text is damaged or another machine's.
    pub fn reveal(&self, label: &str, stored: &str) -> Option<String> {
        let Some(encrypted) = stored.strip_prefix(PREFIX) else { return Some(stored.into()) };
        String::from_utf8(self.key.open(label, &hex::decode(encrypted).ok()?)?).ok()
    }
}
