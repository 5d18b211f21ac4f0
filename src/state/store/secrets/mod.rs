//! Encryption at rest for Secrets. Values are encrypted in records and decrypted in snapshots.
//!
//! ```text
//! Change -> encrypt -> document, records (disk, gossip, backups) -> decrypt -> Snapshot
//! ```
//!
//! Each Secret has its own key, derived from the cluster key and the Secret's name, so a node can be given access to
//! some Secrets only. Values are not re-encrypted when the cluster key is rotated, because that would be an edit and
//! could win against a user's. Instead, each live Secret stores its previous key *wrapped* (encrypted) with its new
//! one. Deleted Secrets get no wrapped key, so they become unreadable once the old cluster key is destroyed.
//!
//! Invariants:
//! - A state that cannot be decrypted is treated as not yet received, and the snapshot reports the Secret as
//!   undecryptable.
//! - A Secret that cannot be decrypted cannot be modified either.

mod keys;
mod text;

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use skein_base::ids::{Term, Uid};
use skein_base::order::IntoMap as _;
use skein_base::time::Now;
use skein_object::{Key, kinds};

use super::change::{Author, Change, Precondition, Rejected, check_size};
use super::epoch::CompactionCandidate;
use super::parts::{Object, Parts, render, to_json};
use super::state::Store;

pub(super) use keys::ENCRYPTED_FIELD;
pub use keys::SecretKeys;

/// The work that a Secret needs before an old cluster key can be destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretTask {
    /// The values are stored in plaintext.
    Encrypt,
    /// The history still contains plaintext values.
    Compact,
    /// Some values use an old key that is not wrapped with the current one.
    WrapKeys,
}

impl Store {
    /// Replaces the node's keys and republishes the affected Secrets.
    pub fn set_keys(&mut self, now: Now, keys: SecretKeys) {
        if keys != self.keys {
            self.advance(now);
            let mut affected = self.keys.named_not_in(&keys);
            affected.extend(self.snapshot.undecryptable());
            self.keys = keys;
            for key in affected {
                self.publish_or_queue(&key);
            }
        }
    }

    /// Returns whether a worker's keys decrypt the durable state of every Secret that they were granted for.
    pub fn decrypts_all_granted(&self) -> bool {
        self.keys.named_not_in(&SecretKeys::default()).iter().all(|key| !self.snapshot.is_undecryptable(key))
    }

    /// Returns whether this node is a worker with no key for a Secret. The Secret is then unpublished, so that a later
    /// pod waits for the key instead of starting with a stale value.
    pub(super) fn is_revoked(&self, secret: &Key) -> bool {
        let name = SecretKeys::name_of(secret);
        self.keys.is_partial && !self.keys.named.values().any(|names| names.contains_key(&name))
    }

    /// Lists all Secrets.
    pub fn secrets(&self) -> Vec<Uid> {
        let secrets = self.objects.iter().filter(|(_, object)| *object.working.birth.key.kind == kinds::SECRET);
        secrets.map(|(uid, _)| *uid).collect()
    }

    /// Returns the work that a Secret needs, or `None` if it needs none or this node cannot decrypt it.
    pub fn secret_task(&self, uid: Uid) -> Option<SecretTask> {
        let object = self.objects.get(&uid).filter(|object| !object.working.gone)?;
        let (parts, mut intent) = (&object.working, object.working.intent());
        self.keys.current.as_ref()?;
        if !keys::is_all_encrypted(&mut intent, self.keys.pads) {
            // A Secret that cannot be encrypted must not block a rotation or lose the values that are already
            // encrypted.
            if self.can_encrypt(uid, object) {
                return Some(SecretTask::Encrypt);
            }
        } else if intent[ENCRYPTED_FIELD].as_u64().is_some_and(|clean_from| epoch_of(object) < clean_from) {
            return Some(SecretTask::Compact);
        }
        (!self.keys_to_wrap(parts, keys::in_use(&mut intent)).is_empty()).then_some(SecretTask::WrapKeys)
    }

    /// Returns whether this node can decrypt a Secret, and the fully encrypted result still fits into a record.
    fn can_encrypt(&self, uid: Uid, object: &Object) -> bool {
        let (parts, mut intent) = (&object.working, object.working.intent());
        let key = &parts.birth.key;
        self.keys.decrypt(parts, &mut intent)
            && check_size(key, &self.decrypted(parts, render(uid, parts, None))).is_ok()
            && self.encrypt(key, Some(object), &mut intent).is_ok()
            && self.leaves_of(key, &Value::Object(intent)).is_ok()
    }

    /// Performs the next task that a Secret needs. Encrypting is an edit, so the caller must ensure that no unreachable
    /// member may have made a concurrent one.
    pub fn maintain_secret(&mut self, now: Now, term: Term, uid: Uid) {
        self.advance(now);
        let (Some(task), Some(object)) = (self.secret_task(uid), self.objects.get(&uid)) else { return };
        let parts = object.working.clone();
        match task {
            SecretTask::Encrypt => {
                let when = Precondition { uid: Some(uid), revision: None };
                let object = self.decrypted(&parts, render(uid, &parts, None));
                let change = Change::Update { key: parts.birth.key.clone(), object, when };
                if let Err(rejected) = self.commit_detached(Author::Leader, term, change) {
                    tracing::debug!(%rejected, "failed to encrypt a Secret");
                }
            }
            SecretTask::Compact => match CompactionCandidate::of(uid, object) {
                Some(at) if at.changes == 0 => self.write_empty(uid),
                Some(at) => drop(self.compact(now, at) || self.join(uid)),
                None => {}
            },
            SecretTask::WrapKeys => {
                let mut plan = self.plan_for(parts.birth.key.clone(), uid, object);
                let fields = self.keys_to_wrap(&parts, keys::in_use(&mut parts.intent()));
                self.plan_client_fields(&mut plan, fields);
                self.perform_detached(plan);
            }
        }
    }

    fn keys_to_wrap(
        &self,
        parts: &Parts,
        used: impl IntoIterator<Item = String>,
    ) -> BTreeMap<String, Option<std::sync::Arc<[u8]>>> {
        let wrap = |id: String| {
            let current = self.keys.current.as_deref().filter(|current| *current != id)?;
            let (secret_key, former) = (self.keys.granted(current, &parts.birth.key)?, self.keys.find(&id, parts)?);
            let text = text::encrypt(current, &secret_key, &id, &hex::encode(former.0), None);
            (keys::wrapped_key(&id, parts).as_ref() != Some(&text))
                .then(|| (format!("{}{id}", keys::WRAPPED_KEY_PREFIX), Some(to_json(&text.into()))))
        };
        used.into_iter().filter_map(wrap).into_map()
    }

    /// Decrypts `object` if it is a Secret. Returns `None` if decryption fails.
    pub(super) fn try_decrypt(&self, parts: &Parts, mut object: Value) -> Option<Value> {
        let secret = object.as_object_mut().filter(|_| *parts.birth.key.kind == kinds::SECRET);
        secret.is_none_or(|secret| self.keys.decrypt(parts, secret)).then_some(object)
    }

    /// Decrypts `object` if it is a Secret, leaving any values that cannot be decrypted as they are.
    pub(super) fn decrypted(&self, parts: &Parts, mut object: Value) -> Value {
        if let Some(secret) = object.as_object_mut().filter(|_| *parts.birth.key.kind == kinds::SECRET) {
            self.keys.decrypt(parts, secret);
        }
        object
    }

    /// Encrypts `intent` if it belongs to a Secret.
    ///
    /// # Errors
    /// [`Rejected::Unavailable`] if this node lacks the key.
    pub(super) fn encrypt(
        &self,
        key: &Key,
        found: Option<&Object>,
        intent: &mut Map<String, Value>,
    ) -> Result<(), Rejected> {
        let is_known = || found.is_none_or(|object| self.keys.decrypt(&object.working, &mut object.working.intent()));
        if *key.kind != kinds::SECRET || is_known() && self.keys.encrypt(key, found, self.now.wall, intent) {
            return Ok(());
        }
        Err(Rejected::Unavailable { message: format!("this node has not been given the key of {key} yet: try again") })
    }
}

fn epoch_of(object: &Object) -> u64 {
    object.epoch.as_ref().map_or(1, |epoch| epoch.name.number)
}
