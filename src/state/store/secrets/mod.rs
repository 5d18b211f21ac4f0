//! Secrets are sealed in records and open in Snapshots.
//!
//! ```text
//! Change -> close -> document, records: disk, gossip, backups -> open -> Snapshot
//! ```
//!
//! Each Secret has a key of its own, which follows from the cluster's and its name; so a node can be given some and not others.
//! When the cluster's key turns, values are not sealed anew: that would be an edit, and could win against a user's. Instead
//! every Secret that lives *carries* its former key, sealed with its new one. What was deleted carries nothing, and is lost with
//! the former key of the cluster.
//!
//! Invariants:
//! - *never shown wrong*: what cannot be opened is as if it had not come yet, and the Snapshot says that it is sealed;
//! - *never written blind*: nor can it be changed.

mod keys;
mod text;

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use skein_base::ids::{Term, Uid};
use skein_base::time::Now;
use skein_object::{Key, kinds};

use super::change::{Author, Change, Precondition, Rejected, check_size};
use super::epoch::Overgrown;
use super::parts::{Object, Parts, render, to_json};
use super::state::Store;

pub use keys::Keys;
pub(super) use keys::MARK;

/// What a Secret needs before a former key of the cluster can go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// Its values stand in clear.
    Sealing,
    /// They do in its history.
    Cutting,
    /// It has values under a former key, which it does not carry under the current one.
    Carrying,
}

impl Store {
    /// Takes other keys, and shows what they open.
    pub fn set_keys(&mut self, now: Now, keys: Keys) {
        if keys != self.keys {
            self.advance(now);
            let mut affected = self.keys.named_beyond(&keys);
            affected.extend(self.snapshot.sealed());
            self.keys = keys;
            for key in affected {
                self.reveal_or_follow(&key);
            }
        }
    }

    /// Returns whether a worker's keys open the durable state of every Secret that they are for.
    pub fn opens_all_granted(&self) -> bool {
        self.keys.named_beyond(&Keys::default()).iter().all(|key| !self.snapshot.is_sealed(key))
    }

    /// Returns whether this node is a worker that has no key at all for a Secret. Then it forgets what it has shown, so that a
    /// later pod waits for the key and does not start with an old value.
    pub(super) fn is_revoked(&self, secret: &Key) -> bool {
        let name = Keys::name_of(secret);
        self.keys.is_partial && !self.keys.named.values().any(|names| names.contains_key(&name))
    }

    /// Lists all Secrets.
    pub fn secrets(&self) -> Vec<Uid> {
        let secrets = self.objects.iter().filter(|(_, object)| *object.working.birth.key.kind == kinds::SECRET);
        secrets.map(|(uid, _)| *uid).collect()
    }

    /// Tells what a Secret needs. For one that this node cannot open it can do nothing.
    pub fn want_of(&self, uid: Uid) -> Option<Want> {
        let object = self.objects.get(&uid).filter(|object| !object.working.gone)?;
        let (parts, mut intent) = (&object.working, object.working.intent());
        self.keys.current.as_ref()?;
        if !keys::is_all_encrypted(&mut intent, self.keys.pads) {
            // One that cannot be encrypted must not hold up a rotation, nor lose what is encrypted of it.
            if self.can_encrypt(uid, object) {
                return Some(Want::Sealing);
            }
        } else if intent[MARK].as_u64().is_some_and(|clean_from| epoch_of(object) < clean_from) {
            return Some(Want::Cutting);
        }
        (!self.to_carry(parts, keys::in_use(&mut intent)).is_empty()).then_some(Want::Carrying)
    }

    /// Returns whether this node can open a Secret, and whether that still fits into a record once it is encrypted.
    fn can_encrypt(&self, uid: Uid, object: &Object) -> bool {
        let (parts, mut intent) = (&object.working, object.working.intent());
        let key = &parts.birth.key;
        self.keys.open(parts, &mut intent)
            && check_size(key, &self.opened(parts, render(uid, parts, None))).is_ok()
            && self.close(key, Some(object), &mut intent).is_ok()
            && self.leaves_of(key, &Value::Object(intent)).is_ok()
    }

    /// Does the next thing that a Secret needs. Sealing is an edit: the caller sees to it that nobody is away who may have made
    /// another.
    pub fn tend_secret(&mut self, now: Now, term: Term, uid: Uid) {
        self.advance(now);
        let (Some(want), Some(object)) = (self.want_of(uid), self.objects.get(&uid)) else { return };
        let parts = object.working.clone();
        match want {
            Want::Sealing => {
                let when = Precondition { uid: Some(uid), revision: None };
                let object = self.opened(&parts, render(uid, &parts, None));
                let change = Change::Update { key: parts.birth.key.clone(), object, when };
                if let Err(rejected) = self.commit_unasked(Author::Leader, term, change) {
                    tracing::debug!(%rejected, "a Secret is not sealed yet");
                }
            }
            Want::Cutting => match Overgrown::of(uid, object) {
                Some(at) if at.changes == 0 => self.write_nothing(uid),
                Some(at) => drop(self.cut(now, at) || self.join(uid)),
                None => {}
            },
            Want::Carrying => {
                let mut plan = self.plan_for(parts.birth.key.clone(), uid, object);
                let fields = self.to_carry(&parts, keys::in_use(&mut parts.intent()));
                self.tell_parts(&mut plan, fields);
                self.perform_unasked(plan);
            }
        }
    }

    fn to_carry(
        &self,
        parts: &Parts,
        used: impl IntoIterator<Item = String>,
    ) -> BTreeMap<String, Option<std::sync::Arc<[u8]>>> {
        let carry = |id: String| {
            let current = self.keys.current.as_deref().filter(|current| *current != id)?;
            let (seal, former) = (self.keys.given(current, &parts.birth.key)?, self.keys.find(&id, parts)?);
            let text = text::close(current, &seal, &id, &hex::encode(former.0), None);
            (keys::carried(&id, parts).as_ref() != Some(&text))
                .then(|| (format!("{}{id}", keys::CARRIED), Some(to_json(&text.into()))))
        };
        used.into_iter().filter_map(carry).collect()
    }

    /// Returns an object as users see it; `None` if it is a Secret that cannot be opened.
    pub(super) fn try_open(&self, parts: &Parts, mut object: Value) -> Option<Value> {
        let secret = object.as_object_mut().filter(|_| *parts.birth.key.kind == kinds::SECRET);
        secret.is_none_or(|secret| self.keys.open(parts, secret)).then_some(object)
    }

    /// The same where something has to be said: values stay sealed then.
    pub(super) fn opened(&self, parts: &Parts, mut object: Value) -> Value {
        if let Some(secret) = object.as_object_mut().filter(|_| *parts.birth.key.kind == kinds::SECRET) {
            self.keys.open(parts, secret);
        }
        object
    }

    /// Seals what is asked of an object, if it is a Secret.
    ///
    /// # Errors
    /// [`Rejected::Unavailable`] if this node lacks a key for it.
    pub(super) fn close(
        &self,
        key: &Key,
        found: Option<&Object>,
        intent: &mut Map<String, Value>,
    ) -> Result<(), Rejected> {
        let is_known = || found.is_none_or(|object| self.keys.open(&object.working, &mut object.working.intent()));
        if *key.kind != kinds::SECRET || is_known() && self.keys.close(key, found, self.now.wall, intent) {
            return Ok(());
        }
        Err(Rejected::Unavailable { message: format!("this node has not been given the key of {key} yet: try again") })
    }
}

fn epoch_of(object: &Object) -> u64 {
    object.epoch.as_ref().map_or(1, |epoch| epoch.name.number)
}
