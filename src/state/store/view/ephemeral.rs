//! Events. They are published and broadcast immediately, and kept in memory only, for an hour and up to a fixed count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::{Mono, Wall};
use skein_object::Key;
use skein_object::time::KubeTime;
use skein_packed::Packed;

use crate::store::change::{Change, Committed, MAX_OBJECT_BYTES, Rejected};
use crate::store::document::{MAX_DEPTH, depth};
use crate::store::intake::{MergeError, Merged};
use crate::store::parts::{Form, Stamp, to_json};
use crate::store::record::{Body, Record};
use crate::store::state::{Receipt, Store, entry_of};

/// The lifetime of an Event after its last write.
pub const EVENT_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of stored Events, including deleted ones.
pub const MAX_EVENTS: usize = 5_000;

/// The ephemeral objects. The last write to a key wins, and deletions are retained as long as objects are.
#[derive(Debug, Default)]
pub struct Ephemerals {
    by_key: BTreeMap<Arc<Key>, (Ephemeral, (Mono, u64))>,
    by_age: BTreeMap<(Mono, u64), Arc<Key>>,
    serial: u64,
}

/// The last write to a key.
#[derive(Clone, Debug)]
pub struct Ephemeral {
    /// The object's uid.
    pub uid: Uid,
    /// Compact JSON without a resourceVersion; `None` if it was deleted.
    pub object: Option<Packed>,
    /// The hybrid timestamp and author of the write.
    pub stamp: Stamp,
}

impl Ephemerals {
    /// Returns the uid and value of the object at `key`.
    pub fn get(&self, key: &Key) -> Option<(Uid, Value)> {
        let found = self.last(key)?;
        let object = serde_json::from_slice(&found.object.as_ref()?.get()).expect("the store serialized this JSON");
        Some((found.uid, object))
    }

    /// Returns the last write to `key`, even if it is a deletion.
    pub fn last(&self, key: &Key) -> Option<&Ephemeral> {
        self.by_key.get(key).map(|(latest, _)| latest)
    }

    /// Returns the stored copy of `key`, for the snapshot to share.
    pub fn shared(&self, key: &Key) -> Option<&Arc<Key>> {
        self.by_key.get_key_value(key).map(|(key, _)| key)
    }

    fn put(&mut self, written: Mono, key: Key, latest: Ephemeral) {
        let key = self.remove(&key).unwrap_or_else(|| Arc::new(key));
        self.serial += 1;
        self.by_age.insert((written, self.serial), Arc::clone(&key));
        self.by_key.insert(key, (latest, (written, self.serial)));
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<Key>> {
        let (_, age) = self.by_key.remove(key)?;
        self.by_age.remove(&age)
    }

    /// Removes the oldest entry if it has expired or there are too many.
    fn pop(&mut self, now: Mono) -> Option<Arc<Key>> {
        let ((written, _), key) = self.by_age.first_key_value()?;
        if now.since(*written) < EVENT_TTL && self.by_key.len() <= MAX_EVENTS {
            return None;
        }
        self.remove(&Arc::clone(key))
    }
}

/// The planned effect of a change on an ephemeral object.
enum EphemeralAction {
    Same,
    Put(Value),
    Drop,
}

impl Store {
    pub(in crate::store) fn commit_ephemeral(&mut self, fresh: Uid, change: Change) -> Result<Receipt, Rejected> {
        let (key, uid, action) = self.plan_ephemeral(fresh, change)?;
        match action {
            EphemeralAction::Same => {
                let entry = self.snapshot.get(&key).cloned();
                let entry = entry.ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
                return Ok(Receipt::Unchanged(Committed { entry, removed: false }));
            }
            EphemeralAction::Put(object) => self.write_ephemeral(&key, uid, Some(&object)),
            EphemeralAction::Drop => {
                let last = self.snapshot.get(&key).cloned();
                self.write_ephemeral(&key, uid, None);
                self.publish_or_queue(&key);
                let entry = last.ok_or(Rejected::NotFound { key })?;
                return Ok(Receipt::Published(Committed { entry, removed: true }));
            }
        }
        self.expire();
        if !self.revisions.has(2) {
            let (_, value) = self.ephemerals.get(&key).ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
            let entry = entry_of(&key, self.snapshot.revision(), value);
            return Ok(self.defer_ephemeral(&key, entry));
        }
        self.publish(&key);
        let entry = self.snapshot.get(&key).cloned().ok_or(Rejected::NotFound { key })?;
        Ok(Receipt::Published(Committed { entry, removed: false }))
    }

    fn write_ephemeral(&mut self, key: &Key, uid: Uid, object: Option<&Value>) {
        let object = object.map(|object| self.pack_ephemeral(key, object));
        let time = self.clock.time(self.now.wall);
        self.clock.advance(time);
        // Outrank the existing stamp, so that an acknowledged write is visible even if another node's clock is ahead.
        let known = self.ephemerals.last(key).map_or(0, |last| last.stamp.major);
        let major = time.max(known.saturating_add(1));
        let stamp = Stamp { major, minor: 0, author: self.record_writer.node };
        self.ephemerals.put(self.now.mono, key.clone(), Ephemeral { uid, object, stamp });
        self.news.add_event(key);
    }

    fn pack_ephemeral(&mut self, key: &Key, object: &Value) -> Packed {
        let mut json = to_json(object).into();
        self.packer.pack(key.kind, Form::Intent, &mut json);
        json
    }

    /// Merges a peer's write to an ephemeral object.
    pub(in crate::store) fn merge_ephemeral(&mut self, record: &Record) -> Result<Merged, MergeError> {
        let Body::Event { uid, key, time, object } = &record.body else { return Ok(Merged::Known) };
        let stamp = Stamp { major: *time, minor: 0, author: record.author };
        let at = Wall(i64::try_from(*time).unwrap_or(i64::MAX));
        let age = Duration::from_micros(u64::try_from(self.now.wall.0.saturating_sub(at.0)).unwrap_or(0));
        if age >= EVENT_TTL || self.ephemerals.last(key).is_some_and(|last| last.stamp >= stamp) {
            return Ok(Merged::Known);
        }
        let object = match object {
            Some(range) => {
                let object = read_object(&record.raw[range.clone()]);
                let object = object.map_err(|reason| MergeError::Event { key: key.clone(), reason })?;
                let created = serde_json::from_value(object["metadata"]["creationTimestamp"].clone());
                let created = created.map_or(at, |created| Wall::of(&created));
                Some(self.pack_ephemeral(key, &with_server_fields(key, *uid, created, object)))
            }
            None => None,
        };
        self.clock.observe(*time, self.now.wall);
        self.ephemerals.put(self.now.mono - age, key.clone(), Ephemeral { uid: *uid, object, stamp });
        self.expire();
        self.publish_or_queue(key);
        Ok(Merged::New)
    }

    pub(in crate::store) fn dry_run_ephemeral(&self, fresh: Uid, change: Change) -> Result<Committed, Rejected> {
        let (key, _, action) = self.plan_ephemeral(fresh, change)?;
        let old = self.snapshot.get(&key);
        let entry = match action {
            EphemeralAction::Put(object) => {
                let revision = old.map_or(self.snapshot.revision(), |entry| entry.revision);
                return Ok(Committed { entry: entry_of(&key, revision, object), removed: false });
            }
            EphemeralAction::Same | EphemeralAction::Drop => old.cloned().ok_or(Rejected::NotFound { key })?,
        };
        Ok(Committed { entry, removed: matches!(action, EphemeralAction::Drop) })
    }

    fn plan_ephemeral(&self, fresh: Uid, change: Change) -> Result<(Key, Uid, EphemeralAction), Rejected> {
        let not_found = |key: &Key| Rejected::NotFound { key: key.clone() };
        match change {
            Change::Create { key, object } => {
                self.namespace_for(&key)?;
                if self.ephemerals.get(&key).is_some() {
                    return Err(Rejected::AlreadyExists { key });
                }
                crate::store::change::check_name(&key)?;
                let object = with_server_fields(&key, fresh, self.now.wall, object);
                crate::store::change::check_size(&key, &object)?;
                Ok((key, fresh, EphemeralAction::Put(object)))
            }
            Change::Update { key, object, when } => {
                let (uid, old) = self.ephemerals.get(&key).ok_or_else(|| not_found(&key))?;
                self.check(&key, uid, false, &when)?;
                let mut object = with_server_fields(&key, uid, self.now.wall, object);
                object["metadata"]["creationTimestamp"] = old["metadata"]["creationTimestamp"].clone();
                crate::store::change::check_size(&key, &object)?;
                let action = if object == old { EphemeralAction::Same } else { EphemeralAction::Put(object) };
                Ok((key, uid, action))
            }
            Change::Delete { key, options } => {
                let (uid, _) = self.ephemerals.get(&key).ok_or_else(|| not_found(&key))?;
                self.check(&key, uid, false, &options.when)?;
                Ok((key, uid, EphemeralAction::Drop))
            }
            Change::Remove { key, when } => {
                let (uid, _) = self.ephemerals.get(&key).ok_or_else(|| not_found(&key))?;
                self.check(&key, uid, false, &when)?;
                Ok((key, uid, EphemeralAction::Drop))
            }
            Change::Status { key, .. } | Change::Whole { key, .. } | Change::Bind { key, .. } => {
                Err(Rejected::Forbidden { message: format!("{} have no status", key.kind), key })
            }
        }
    }

    /// Removes expired and excess ephemeral objects, and expired overrides. Call this on every tick.
    pub(in crate::store) fn expire(&mut self) {
        self.expire_overrides();
        while let Some(key) = self.ephemerals.pop(self.now.mono) {
            self.publish_or_queue(&key);
        }
    }
}

/// Parses an object received from a peer, enforcing the size and depth limits.
fn read_object(json: &[u8]) -> Result<Value, String> {
    if json.len() > MAX_OBJECT_BYTES {
        return Err(format!("{} bytes", json.len()));
    }
    let object: Value = serde_json::from_slice(json).map_err(|e| e.to_string())?;
    match &object {
        Value::Object(_) if depth(&object) <= MAX_DEPTH => Ok(object),
        Value::Object(_) => Err("nested too deep".into()),
        _ => Err("no object".into()),
    }
}

/// Sets an object's server-managed fields.
fn with_server_fields(key: &Key, uid: Uid, created: Wall, mut object: Value) -> Value {
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    if let Value::Object(meta) = &mut object["metadata"] {
        meta.remove("resourceVersion");
        meta.insert("name".into(), key.name.clone().into());
        meta.insert("namespace".into(), key.namespace.clone().into());
        meta.insert("uid".into(), uid.to_string().into());
        meta.insert("creationTimestamp".into(), created.to_string().into());
    }
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object
}
