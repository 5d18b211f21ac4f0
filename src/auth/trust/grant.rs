//! Key grants: the keys of individual Secrets, which the leader sends to a worker and the worker stores on its own
//! disk.
//!
//! A grant is a [`KeyEnvelope`] that only its worker can decrypt. From feature level 8 on it replaces the worker's
//! register.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::SigningKey;
use serde::{Deserialize, Serialize};

use skein_base::crypto::{EncryptionKey, KeyId};
use skein_base::ids::NodeId;
use skein_base::order::IntoMap as _;

use super::KeyRing;
use super::ring::{Grant, KeyEnvelope, digest};

/// Maximum total [`cost`] of the Secrets in one grant. In base64 this still fits in a frame.
pub const MAX_GRANT_BYTES: usize = 2 << 20;

/// A message between the leader and a worker. JSON on the wire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GrantMessage {
    /// From the leader: the worker's complete set of keys from now on.
    Grant(KeyEnvelope),
    /// From a worker: the digest of the grant that it uses, if that is on its disk.
    Stored(Option<String>),
}

/// The plaintext of a grant.
#[derive(Serialize, Deserialize)]
struct Content {
    /// The cluster keys that the Secrets' keys are derived from.
    ring: Vec<KeyId>,
    /// By `namespace/name`: one key for each of `ring`, concatenated, in base64.
    secrets: BTreeMap<String, String>,
}

/// Returns an upper bound for the plaintext bytes that a Secret adds to a grant of a ring with `ring_keys` keys.
pub fn cost(name: &str, ring_keys: usize) -> usize {
    name.len() + 8 + 44 * ring_keys
}

/// Returns the digest that identifies the grant of `secrets`, whichever leader encrypts it.
pub fn digest_of(ring: &[KeyId], secrets: &BTreeSet<String>) -> String {
    digest(&(ring, secrets))
}

/// Encrypts the keys of `secrets` for a worker. Returns `None` if `worker` is not a valid public key.
pub fn encrypt(
    ring: &KeyRing,
    secrets: &BTreeSet<String>,
    leader: &SigningKey,
    worker: &NodeId,
) -> Option<KeyEnvelope> {
    let ids: Vec<KeyId> = ring.secret_keys.iter().map(EncryptionKey::id).collect();
    let keys =
        |name: &str| STANDARD.encode(ring.secret_keys.iter().flat_map(|key| key.derive(name).0).collect::<Vec<u8>>());
    let digest = digest_of(&ids, secrets);
    let content = Content { ring: ids, secrets: secrets.iter().map(|name| (name.clone(), keys(name))).into_map() };
    KeyEnvelope::encrypt(&content, digest, leader, worker)
}

/// Decrypts a grant. Returns `None` if it is damaged or for another worker.
pub fn decrypt(envelope: &KeyEnvelope, worker: &SigningKey) -> Option<Grant> {
    let content: Content = envelope.decrypt(worker)?;
    let mut grant = Grant::new();
    for (name, keys) in content.secrets {
        let keys = STANDARD.decode(keys).ok().filter(|keys| keys.len() == 32 * content.ring.len())?;
        for (id, key) in content.ring.iter().zip(keys.as_chunks::<32>().0) {
            grant.entry(id.clone()).or_default().insert(name.clone(), EncryptionKey(*key));
        }
    }
    Some(grant)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{id, key};
    use super::super::ring::json;
    use super::*;

    #[test]
    fn grant_decrypts_only_for_its_worker_and_stays_within_cost() {
        let ring = KeyRing { secret_keys: vec![EncryptionKey([1; 32]), EncryptionKey([2; 32])], ..KeyRing::default() };
        let secrets: BTreeSet<String> = (0..300).map(|n| format!("shop/secret-{n}")).collect();
        let envelope = encrypt(&ring, &secrets, &key(1), &id(2)).unwrap();
        assert_eq!(decrypt(&envelope, &key(2)), Some(ring.grant(&secrets)));
        assert_eq!(decrypt(&envelope, &key(3)), None);
        let bound: usize = secrets.iter().map(|name| cost(name, 2)).sum();
        assert!(json(&envelope).len() < bound * 4 / 3 + 512);
    }
}
