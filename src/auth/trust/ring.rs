//! The key ring: the cluster's secret keys, and their distribution by envelope encryption.
//!
//! The leader encrypts the keys separately for each member and stores the result in a quorum register that only that
//! member can decrypt. A trusted member gets the whole [`KeyRing`]. A worker gets a [`Grant`], with keys derived from
//! the ring for the Secrets of its own pods; from feature level 8 on that is [sent directly](super::grant) instead. The
//! [`KeyRingSummary`] is public.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::SigningKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use skein_base::crypto::{EncryptionKey, KeyId};
use skein_base::ids::NodeId;
use skein_base::order::IntoMap as _;
use skein_base::time::Wall;

use super::{Ca, CaBundle};

/// Name prefix of the registers that hold members' key envelopes.
pub const REGISTERS: &str = "keys/";
/// The register that holds the summary. It is written after all envelopes.
pub const SUMMARY: &str = "keys";

/// All of the cluster's secret keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRing {
    /// A version number that grows with every change.
    pub serial: u64,
    /// The encryption keys for Secrets, oldest first.
    #[serde(rename = "seals")]
    pub secret_keys: Vec<EncryptionKey>,
    /// The key used for encryption: the newest, once every trusted member has it.
    pub current: Option<KeyId>,
    /// The creation time of the newest key.
    pub since: Wall,
    /// The CA certificates and key, once a member that held the key has handed it over.
    #[serde(rename = "authority")]
    pub ca: Option<(CaBundle, PrivateKeyPem)>,
}

/// A private key in PEM. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKeyPem(pub String);

impl std::fmt::Debug for PrivateKeyPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKeyPem(..)")
    }
}

/// The public part of the key ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRingSummary {
    /// The ring's version number.
    pub serial: u64,
    /// The ids of the ring's keys.
    #[serde(rename = "seals")]
    pub key_ids: Vec<KeyId>,
    /// The key used for encryption.
    pub current: Option<KeyId>,
    /// The creation time of the newest key.
    pub since: Wall,
    /// The CA certificates.
    #[serde(rename = "authorities")]
    pub ca_bundle: Option<CaBundle>,
}

/// A worker's keys, by the cluster key they are derived from and then by the Secret's `namespace/name`.
pub type Grant = BTreeMap<KeyId, BTreeMap<String, EncryptionKey>>;

impl KeyRing {
    /// Returns the public part of the ring.
    pub fn summary(&self) -> KeyRingSummary {
        KeyRingSummary {
            serial: self.serial,
            key_ids: self.secret_keys.iter().map(EncryptionKey::id).collect(),
            current: self.current.clone(),
            since: self.since,
            ca_bundle: self.ca.as_ref().map(|(ca_bundle, _)| ca_bundle.clone()),
        }
    }

    /// Derives the keys of the given Secrets.
    pub fn grant(&self, secrets: &BTreeSet<String>) -> Grant {
        let keys = |key: &EncryptionKey| secrets.iter().map(|name| (name.clone(), key.derive(name))).into_map();
        self.secret_keys.iter().map(|key| (key.id(), keys(key))).collect()
    }

    /// Returns the signing CA, if the ring has its key.
    pub fn signer(&self) -> Option<Ca> {
        let (ca_bundle, key) = self.ca.as_ref()?;
        Some(Ca::of_pem(&ca_bundle.current, &key.0).ok()?.with_cross_signed(&ca_bundle.cross_signed))
    }
}

/// Keys encrypted for one member, stored as JSON in that member's register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEnvelope {
    /// The leader that encrypted the envelope.
    from: NodeId,
    /// A digest of the contents, from which the next leader can see whether the envelope is up to date.
    pub digest: String,
    /// The Secrets that a worker's envelope covers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secrets: BTreeSet<String>,
    #[serde(rename = "sealed")]
    ciphertext: String,
}

impl KeyEnvelope {
    /// Returns the name of a member's register.
    pub fn register(id: &NodeId) -> String {
        format!("{REGISTERS}{id}")
    }

    /// Encrypts `content` for the member `to`. Returns `None` if `to` is not a valid public key.
    pub fn encrypt(content: &impl Serialize, digest: String, key: &SigningKey, to: &NodeId) -> Option<Self> {
        let sealed = EncryptionKey::between(key, to)?.encrypt(&Self::register(to), &json(content));
        let from = NodeId(key.verifying_key().to_bytes());
        Some(Self { from, digest, secrets: BTreeSet::new(), ciphertext: STANDARD.encode(sealed) })
    }

    /// Sets the Secrets that the envelope covers.
    #[must_use]
    pub fn with_secrets(self, secrets: BTreeSet<String>) -> Self {
        Self { secrets, ..self }
    }

    /// Parses an envelope from a register's value.
    pub fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Decrypts the envelope with the recipient's key.
    pub fn decrypt<T: DeserializeOwned>(&self, key: &SigningKey) -> Option<T> {
        let label = Self::register(&NodeId(key.verifying_key().to_bytes()));
        let text =
            EncryptionKey::between(key, &self.from)?.decrypt(&label, &STANDARD.decode(&self.ciphertext).ok()?)?;
        serde_json::from_slice(&text).ok()
    }
}

/// Serializes a register's value as JSON.
pub fn json(content: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(content).expect("all map keys are strings")
}

/// Returns a short hash of `content`, for detecting changes.
pub fn digest(content: &impl Serialize) -> String {
    hex::encode(&blake3::hash(&json(content)).as_bytes()[..12])
}
