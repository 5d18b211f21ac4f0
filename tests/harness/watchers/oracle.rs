//! The oracle: everything that the node has published, against which clients' observations are checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_object::kinds::CONFIG_MAP;
use skein_state::store::{Entry, Snapshot};

use super::version;

/// The ConfigMaps at one revision, by `namespace/name`.
pub type Objects = BTreeMap<String, Value>;

/// A description of a violated guarantee.
pub type Violation = String;

/// Everything that the node has published, across restarts.
#[derive(Default)]
pub struct Oracle {
    /// The object at each resource version.
    versions: BTreeMap<u64, Value>,
    /// The newest version of each UID that any client has seen.
    observed: BTreeMap<String, u64>,
    /// The contents of each snapshot of the current process.
    snapshots: BTreeMap<u64, Arc<Objects>>,
    /// The entries of the newest snapshot.
    entries: Vec<Arc<Entry>>,
    /// The newest version published.
    pub newest: u64,
}

impl Oracle {
    /// Records the first snapshot of a restarted process.
    pub fn restarted(&mut self, view: &Snapshot) -> Result<(), Violation> {
        self.snapshots.clear();
        self.published(view)
    }

    /// Records a published snapshot.
    pub fn published(&mut self, view: &Snapshot) -> Result<(), Violation> {
        let now = view.revision().0;
        if now < self.newest {
            return Err(format!("versions go back: {now} is published after {}", self.newest));
        }
        self.newest = now;
        let entries: Vec<Arc<Entry>> = view.list(&CONFIG_MAP, None).cloned().collect();
        // Most snapshots change no ConfigMap, and parsing is slow.
        let is_same = entries.len() == self.entries.len()
            && entries.iter().zip(&self.entries).all(|(new, old)| Arc::ptr_eq(new, old));
        let last = self.snapshots.values().next_back().filter(|_| is_same).cloned();
        let objects = match last {
            Some(last) => last,
            None => self.read(&entries)?.into(),
        };
        self.entries = entries;
        self.snapshots.insert(now, objects);
        Ok(())
    }

    fn read(&mut self, entries: &[Arc<Entry>]) -> Result<Objects, Violation> {
        let mut objects = Objects::new();
        for entry in entries {
            let object = entry.value();
            self.check_version(&object)?;
            objects.insert(name(&object), object);
        }
        Ok(objects)
    }

    /// Checks that a resource version always denotes the same object in the same state.
    pub fn check_version(&mut self, object: &Value) -> Result<(), Violation> {
        let known = self.versions.entry(version(object)).or_insert_with(|| object.clone());
        if known == object {
            return Ok(());
        }
        Err(format!("a version is given twice: {known} and {object}"))
    }

    /// Records that a client has seen `object` as current, and checks that its version has not gone back.
    pub fn observe(&mut self, object: &Value) -> Result<(), Violation> {
        self.check_version(object)?;
        let (uid, now) = (object["metadata"]["uid"].to_string(), version(object));
        let before = self.observed.entry(uid).or_default();
        if now < *before {
            return Err(format!("an object goes back from {before}: {object}"));
        }
        *before = now;
        Ok(())
    }

    /// Returns the objects published at exactly `revision` of the current process.
    pub fn at(&self, revision: u64) -> Option<&Objects> {
        self.snapshots.get(&revision).map(|objects| &**objects)
    }

    /// Returns all versions published or acknowledged after `version`. A watch from there must have seen them.
    pub fn after(&self, version: u64) -> impl Iterator<Item = (&u64, &Value)> {
        self.versions.range(version + 1..)
    }

    /// Returns whether `revision` belongs to the current process.
    pub fn is_of_this_process(&self, revision: u64) -> bool {
        self.snapshots.keys().next().is_some_and(|first| revision >= *first)
    }

    /// Returns the currently published objects.
    pub fn now(&self) -> &Objects {
        self.snapshots.values().next_back().expect("a process has published a snapshot")
    }
}

/// Returns `namespace/name`.
pub fn name(object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    format!("{}/{}", text("namespace"), text("name"))
}
