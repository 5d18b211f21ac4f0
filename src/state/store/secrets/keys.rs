//! A node's keys for Secrets, and the encryption and decryption of whole Secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use skein_base::crypto::{EncryptionKey, KeyId};
use skein_base::order::IntoMap as _;
use skein_base::time::Wall;
use skein_object::{Key, kinds};

use crate::store::parts::{Object, Parts};

use super::epoch_of;
use super::text::{self, Padding};

/// The intent field that marks a Secret as encrypted. Its value is the first epoch whose history has no plaintext.
pub(in crate::store) const ENCRYPTED_FIELD: &str = "sealed";
/// Prefix of the status parts that hold a Secret's previous key, wrapped with a later one.
pub(super) const WRAPPED_KEY_PREFIX: &str = "field/sealed-";

/// Values are padded to a multiple of this size, so that all shorter passwords have the same length.
const BLOCK_BYTES: usize = 64;
/// A Secret with more values is not padded to whole blocks, or it might not fit into a record.
const MAX_VALUES_IN_BLOCKS: usize = 1_000;

/// The keys for Secrets that one node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretKeys {
    /// The cluster keys, from which every Secret's key is derived.
    pub cluster: Vec<EncryptionKey>,
    /// The cluster key used for encryption. If `None`, Secrets are stored in plaintext.
    pub current: Option<KeyId>,
    /// Keys for individual Secrets, by the id of the cluster key they are derived from and then by
    /// [`SecretKeys::name_of`].
    pub named: BTreeMap<KeyId, BTreeMap<String, EncryptionKey>>,
    /// Whether these are a worker's keys, which are granted and revoked along with its pods.
    pub is_partial: bool,
    /// Whether new values are padded and salted, and annotations encrypted.
    pub pads: bool,
}

impl SecretKeys {
    /// Returns the name from which a Secret's key is derived.
    pub fn name_of(secret: &Key) -> String {
        format!("{}/{}", secret.namespace, secret.name)
    }

    /// Lists the Secrets that have an individual key here but not in `other`.
    pub(super) fn named_not_in(&self, other: &Self) -> BTreeSet<Key> {
        let has = |id: &KeyId, name: &String| other.named.get(id).is_some_and(|names| names.contains_key(name));
        let names = self.named.iter().flat_map(|(id, names)| names.keys().filter(move |name| !has(id, name)));
        names
            .filter_map(|name| name.split_once('/'))
            .map(|(namespace, name)| Key::new(&kinds::SECRET, namespace, name))
            .collect()
    }

    pub(super) fn granted(&self, id: &str, secret: &Key) -> Option<EncryptionKey> {
        let name = Self::name_of(secret);
        let cluster_key = self.cluster.iter().find(|encryption_key| encryption_key.id() == id);
        cluster_key
            .map(|encryption_key| encryption_key.derive(&name))
            .or_else(|| self.named.get(id)?.get(&name).copied())
    }

    /// Returns a Secret's key for the cluster key `id`, either granted directly or unwrapped from the Secret.
    pub(super) fn find(&self, id: &str, parts: &Parts) -> Option<EncryptionKey> {
        let secret = &parts.birth.key;
        self.granted(id, secret).or_else(|| {
            let wrapped = wrapped_key(id, parts)?;
            let plaintext = text::decrypt(&self.granted(text::key_of(id, &wrapped)?, secret)?, id, &wrapped)?;
            Some(EncryptionKey(hex::decode(plaintext).ok()?.try_into().ok()?))
        })
    }

    /// Decrypts one value. A plaintext value is returned unchanged.
    fn decrypt_value(&self, parts: &Parts, label: &str, value: &str) -> Option<String> {
        text::key_of(label, value)
            .map_or_else(|| Some(value.to_owned()), |id| text::decrypt(&self.find(id, parts)?, label, value))
    }

    /// Decrypts a Secret or its intent in place. Returns whether all values were decrypted.
    pub(super) fn decrypt(&self, parts: &Parts, secret: &mut Map<String, Value>) -> bool {
        secret.remove("status");
        if secret.remove(ENCRYPTED_FIELD).is_none() {
            return true;
        }
        let open = |(label, value): (String, &mut String)| {
            self.decrypt_value(parts, &label, value).map(|plaintext| *value = plaintext)
        };
        text::values(secret, false).into_iter().map(open).filter(Option::is_none).count() == 0
    }

    /// Encrypts a Secret's intent in place. An unchanged value keeps its ciphertext, so it is not an edit that could
    /// conflict with another. Returns `false` if a required key is missing.
    pub(super) fn encrypt(
        &self,
        key: &Key,
        before: Option<&Object>,
        now: Wall,
        intent: &mut Map<String, Value>,
    ) -> bool {
        intent.remove(ENCRYPTED_FIELD);
        let mut old = before.map(|object| object.working.intent()).unwrap_or_default();
        let mark = old.get(ENCRYPTED_FIELD).and_then(Value::as_u64);
        let Some((id, encryption_key)) = self.current.as_ref().and_then(|id| Some((id, self.granted(id, key)?))) else {
            return mark.is_none();
        };
        // A node that has not learned the new feature level yet must not write in plaintext what another node has
        // encrypted.
        let has_annotations = text::values(&mut old, false).iter().any(|(label, _)| text::is_other_annotation(label));
        let pads = self.pads || mark.is_some() && has_annotations;
        let is_clean = is_all_encrypted(&mut old, pads);
        // The writer saw the published state, so a value that it leaves unchanged must not undo a change that is still
        // waiting for the disk.
        let states = before.into_iter().flat_map(|object| object.published.iter().chain([&object.working]));
        let states: Vec<_> = states.map(|parts| (parts, encrypted_values(&mut parts.intent()))).collect();
        let values = text::values(intent, pads);
        let block = if values.len() <= MAX_VALUES_IN_BLOCKS { BLOCK_BYTES } else { 1 };
        for (label, value) in values {
            let same = states.iter().find_map(|(parts, old)| {
                old.get(&label).filter(|old| self.decrypt_value(parts, &label, old).as_ref() == Some(value))
            });
            let replaced = states.last().and_then(|(_, old)| old.get(&label));
            let padding = || pads.then(|| Padding { salt: salt(before, replaced, now), block });
            *value = same.map_or_else(|| text::encrypt(id, &encryption_key, &label, value, padding()), String::clone);
        }
        // Compaction retains the previous epoch for late changes, so it takes two to purge the plaintext.
        let clean_from = mark.filter(|_| is_clean).or(before.map(|object| epoch_of(object) + 2));
        intent.insert(ENCRYPTED_FIELD.into(), clean_from.unwrap_or_default().into());
        true
    }
}

/// Returns a salt that this value has not had before. For an edit it is derived from the edited state, so the same edit
/// on both sides of a partition gives the same bytes and does not conflict.
fn salt(before: Option<&Object>, replaced: Option<&String>, now: Wall) -> [u8; 8] {
    let source = match (before, replaced) {
        (_, Some(replaced)) => blake3::hash(replaced.as_bytes()),
        (Some(object), None) => {
            let (born, changes) = (object.working.birth.created.0, object.changes.len());
            blake3::hash(format!("{born} {} {changes}", epoch_of(object)).as_bytes())
        }
        (None, None) => return now.0.to_le_bytes(),
    };
    std::array::from_fn(|index| source.as_bytes()[index])
}

/// Returns the encrypted values of a Secret by their labels.
fn encrypted_values(intent: &mut Map<String, Value>) -> BTreeMap<String, String> {
    let is_marked = intent.contains_key(ENCRYPTED_FIELD);
    let values = text::values(intent, false).into_iter();
    let encrypted = values.filter(|(label, value)| is_marked && text::key_of(label, value).is_some());
    encrypted.map(|(label, value)| (label, value.clone())).into_map()
}

/// Returns whether every value of a Secret that should be encrypted is.
pub(super) fn is_all_encrypted(intent: &mut Map<String, Value>, all_annotations: bool) -> bool {
    intent.contains_key(ENCRYPTED_FIELD)
        && text::values(intent, all_annotations).iter().all(|(label, value)| text::key_of(label, value).is_some())
}

/// Returns the wrapped key with this `id` that is stored in a Secret.
pub(super) fn wrapped_key(id: &str, parts: &Parts) -> Option<String> {
    serde_json::from_slice(parts.client_status.get(&format!("{WRAPPED_KEY_PREFIX}{id}"))?.value.as_deref()?).ok()
}

/// Lists the ids of the keys that a Secret's values are encrypted with.
pub(super) fn in_use(intent: &mut Map<String, Value>) -> BTreeSet<KeyId> {
    let values = encrypted_values(intent);
    values.iter().filter_map(|(label, value)| text::key_of(label, value).map(str::to_owned)).collect()
}
