//! Token controller: populates Secrets of type `kubernetes.io/service-account-token` with non-expiring tokens for
//! clients outside pods. A token is invalidated when its Secret or ServiceAccount is deleted.
//!
//! Controllers cannot sign. The plan therefore names the Secret and the account ([`Unsigned`]), and the I/O code that
//! holds the node's key signs and stores the token.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_state::store::{Change, Entry, Precondition, Snapshot, WatchEvent};

use super::{Plan, edit};

/// The Secret's type.
const TYPE: &str = "kubernetes.io/service-account-token";
/// Annotation with the account's name, set by the user. `UID` holds the account's uid.
const NAME: &str = "kubernetes.io/service-account.name";
const UID: &str = "kubernetes.io/service-account.uid";
/// Retry interval for a token that has not arrived. The signer's write can fail on disk, which produces no watch event.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A Secret that needs a token.
#[derive(Clone, Debug, PartialEq)]
pub struct Unsigned {
    /// The Secret, to which the token is bound.
    pub secret: Arc<Entry>,
    /// The ServiceAccount that the token authenticates.
    pub account: Arc<Entry>,
}

impl Unsigned {
    /// Returns the change that stores `token` and the PEM CA certificate in the Secret. It fails if the Secret has
    /// changed, so only one of two concurrent tokens is kept.
    pub fn filled(&self, token: &str, ca: &str) -> Change {
        let Self { secret: entry, account } = self;
        let mut secret = entry.value();
        edit::annotate(&mut secret, UID, &account.uid.to_string());
        if !secret["data"].is_object() {
            secret["data"] = json!({});
        }
        for (key, text) in [("token", token), ("ca.crt", ca), ("namespace", &entry.key.namespace)] {
            secret["data"][key] = STANDARD.encode(text).into();
        }
        Change::Update { key: entry.key.clone(), object: secret, when: Precondition::unchanged(entry) }
    }
}

/// Requests a token for the Secret at `key` if it needs one and its account exists.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let unsigned = view.get(key).filter(|secret| needs_token(secret)).and_then(|secret| {
        let account = view.get(&account_of(secret)?)?;
        Some(Unsigned { secret: Arc::clone(secret), account: Arc::clone(account) })
    });
    Plan { requeue: unsigned.as_ref().map(|_| RETRY_INTERVAL), unsigned, ..Plan::default() }
}

/// Returns whether `entry` is a token Secret. Avoids parsing, since `type` is the last field in the JSON and most
/// Secrets have another type.
pub fn holds_token(entry: &Entry) -> bool {
    *entry.key.kind == kinds::SECRET
        && entry.json.get().strip_suffix(b"\"}").is_some_and(|json| json.ends_with(TYPE.as_bytes()))
}

/// Returns whether `entry` is a token Secret without a token.
pub fn needs_token(entry: &Entry) -> bool {
    holds_token(entry) && !entry.terminating && entry.value()["data"]["token"].as_str().is_none_or(str::is_empty)
}

/// Returns the changed Secret if it needs a token.
pub fn changed_secret(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    event.new.iter().filter(|secret| needs_token(secret)).map(|secret| secret.key.clone()).collect()
}

/// Returns the Secrets that were waiting for a newly created ServiceAccount.
pub fn secrets_of_account(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    if event.old.is_some() {
        return Vec::new();
    }
    let account = event.key();
    let waiting = view.list(&kinds::SECRET, Some(&account.namespace)).filter(|secret| needs_token(secret));
    waiting.filter(|secret| account_of(secret).as_ref() == Some(account)).map(|secret| secret.key.clone()).collect()
}

/// Returns the key of the account that a Secret names.
fn account_of(secret: &Entry) -> Option<Key> {
    let object = secret.value();
    Some(Key::new(&kinds::SERVICE_ACCOUNT, secret.key.namespace.as_str(), edit::annotation(&object, NAME)?))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use skein_base::ids::{Revision, Uid};

    use super::*;

    fn entry(object: &Value) -> Entry {
        let mut object = object.clone();
        object["metadata"] = json!({"name": "robot", "namespace": "shop", "uid": Uid::derived(&[b"s"]).to_string()});
        Entry::of(Key::new(&kinds::SECRET, "shop", "robot"), Revision(1), &object)
    }

    #[test]
    fn only_token_secrets_without_token_are_filled() {
        assert!(needs_token(&entry(&json!({"type": TYPE}))));
        assert!(needs_token(&entry(&json!({"type": TYPE, "data": {"extra": "eA=="}, "immutable": false}))));
        assert!(!needs_token(&entry(&json!({"type": TYPE, "data": {"token": "eA=="}}))));
        assert!(!needs_token(&entry(&json!({"type": "Opaque", "data": {"type": TYPE}}))));
    }
}
