//! Has Secrets of type `kubernetes.io/service-account-token` filled: with tokens that do not expire, for what runs outside of pods.
//! Each dies with its Secret and with its ServiceAccount.
//!
//! No controller can sign. So the plan says for which Secret a token is wanted and whose it is ([`Unsigned`]), and who has the
//! node's key signs it and writes it down.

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
/// The annotations with the account's name, which the user gives, and its uid.
const NAME: &str = "kubernetes.io/service-account.name";
const UID: &str = "kubernetes.io/service-account.uid";
/// When to ask again for a token that has not come: whoever signs may be refused by the disk, which wakes nobody.
const PATIENCE: Duration = Duration::from_secs(5);

/// A Secret that waits for its token.
#[derive(Clone, Debug, PartialEq)]
pub struct Unsigned {
    /// The Secret, to which the token is bound.
    pub secret: Arc<Entry>,
    /// The ServiceAccount that the token proves.
    pub account: Arc<Entry>,
}

impl Unsigned {
    /// Puts the token into the Secret, and the authority's certificate, in PEM. It fails if the Secret has changed meanwhile: so of two
    /// tokens that were asked for one is kept.
    pub fn filled(&self, token: &str, authority: &str) -> Change {
        let Self { secret: entry, account } = self;
        let mut secret = entry.value();
        edit::annotate(&mut secret, UID, &account.uid.to_string());
        if !secret["data"].is_object() {
            secret["data"] = json!({});
        }
        for (key, text) in [("token", token), ("ca.crt", authority), ("namespace", &entry.key.namespace)] {
            secret["data"][key] = STANDARD.encode(text).into();
        }
        Change::Update { key: entry.key.clone(), object: secret, when: Precondition::unchanged(entry) }
    }
}

/// Asks for the token of the Secret at `key` if it waits for one. Nothing while the account is not there.
pub fn reconcile(view: &Snapshot, key: &Key, _: Now) -> Plan {
    let unsigned = view.get(key).filter(|secret| waits(secret)).and_then(|secret| {
        let account = view.get(&account_of(secret)?)?;
        Some(Unsigned { secret: Arc::clone(secret), account: Arc::clone(account) })
    });
    Plan { again: unsigned.as_ref().map(|_| PATIENCE), unsigned, ..Plan::default() }
}

/// Tells whether an object is a Secret for a token. Most are of another type, which is the last that an object's JSON says.
pub fn holds_token(entry: &Entry) -> bool {
    *entry.key.kind == kinds::SECRET
        && entry.json.strip_suffix(b"\"}").is_some_and(|json| json.ends_with(TYPE.as_bytes()))
}

/// Tells whether it is one that waits for its token.
pub fn waits(entry: &Entry) -> bool {
    holds_token(entry) && !entry.terminating && entry.value()["data"]["token"].as_str().is_none_or(str::is_empty)
}

/// Names a Secret that waits, after it has changed.
pub fn itself(event: &WatchEvent, _: &Snapshot) -> Vec<Key> {
    event.new.iter().filter(|secret| waits(secret)).map(|secret| secret.key.clone()).collect()
}

/// Names the Secrets that have waited for an account that is there now.
pub fn secrets_of_account(event: &WatchEvent, view: &Snapshot) -> Vec<Key> {
    if event.old.is_some() {
        return Vec::new();
    }
    let account = event.key();
    let waiting = view.list(&kinds::SECRET, Some(&account.namespace)).filter(|secret| waits(secret));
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
    fn only_secrets_that_wait_for_a_token_are_filled() {
        assert!(waits(&entry(&json!({"type": TYPE}))));
        assert!(waits(&entry(&json!({"type": TYPE, "data": {"extra": "eA=="}, "immutable": false}))));
        assert!(!waits(&entry(&json!({"type": TYPE, "data": {"token": "eA=="}}))));
        assert!(!waits(&entry(&json!({"type": "Opaque", "data": {"type": TYPE}}))));
    }
}
