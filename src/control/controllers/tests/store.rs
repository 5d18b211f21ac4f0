//! The test cluster's in-memory store, which follows Kubernetes' write semantics.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_object::{Key, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Propagation, Rejected};

use super::cluster::Cluster;

impl Cluster {
    /// Applies a change as the real store would.
    #[allow(clippy::result_large_err, reason = "same error type as the real store, in a test")]
    pub fn apply(&mut self, change: Change) -> Result<(), Rejected> {
        let key = change.key().clone();
        let found = self.stored.get(&key).cloned();
        if let Change::Create { mut object, .. } = change {
            if found.is_some() {
                return Err(Rejected::AlreadyExists { key });
            }
            self.stamp(&key, &mut object);
            self.publish(&key, Some(object));
            return Ok(());
        }
        let entry = found.ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
        let when = match &change {
            Change::Delete { options, .. } => options.when,
            Change::Update { when, .. }
            | Change::Status { when, .. }
            | Change::Whole { when, .. }
            | Change::Bind { when, .. }
            | Change::Remove { when, .. } => *when,
            Change::Create { .. } => unreachable!(),
        };
        if let Some(given) = when.uid.filter(|u| *u != entry.uid) {
            return Err(Rejected::UidMismatch { key, given, found: entry.uid });
        }
        if when.revision.is_some_and(|r| r != entry.revision) {
            return Err(Rejected::Stale { key });
        }
        let mut object = entry.value();
        match change {
            Change::Update { object: mut new, .. } => {
                if new["spec"] != object["spec"] {
                    new["metadata"]["generation"] = (object["metadata"]["generation"].as_i64().unwrap() + 1).into();
                }
                new["status"] = object["status"].take();
                self.publish_or_remove(&entry, new);
            }
            Change::Status { status, .. } => {
                object["status"] = status;
                self.publish(&key, Some(object));
            }
            Change::Whole { .. } => unreachable!("controllers write spec or status, never both"),
            Change::Bind { node, .. } => {
                object["spec"]["nodeName"] = node.into();
                self.publish(&key, Some(object));
            }
            Change::Delete { options, .. } => self.mark_for_deletion(&entry, object, options),
            Change::Remove { .. } => self.publish(&key, None),
            Change::Create { .. } => unreachable!(),
        }
        Ok(())
    }

    fn stamp(&mut self, key: &Key, object: &mut Value) {
        self.uids += 1;
        object["metadata"]["uid"] = Uid::derived(&[&self.uids.to_be_bytes()]).to_string().into();
        object["metadata"]["generation"] = 1.into();
        if object["metadata"]["creationTimestamp"].is_null() {
            object["metadata"]["creationTimestamp"] = self.now.wall.to_string().into();
        }
        if key.kind == &kinds::POD && object["status"].is_null() {
            object["status"] = json!({"phase": "Pending"});
        }
    }

    fn mark_for_deletion(&mut self, entry: &Entry, mut object: Value, options: DeleteOptions) {
        let finalizer = match options.propagation {
            Some(Propagation::Foreground) => Some("foregroundDeletion"),
            Some(Propagation::Orphan) => Some("orphan"),
            _ => None,
        };
        let metadata = &mut object["metadata"];
        if metadata["finalizers"].is_null() {
            metadata["finalizers"] = json!([]);
        }
        let finalizers = metadata["finalizers"].as_array_mut().unwrap();
        if let Some(finalizer) = finalizer.filter(|f| !finalizers.iter().any(|g| g == f)) {
            finalizers.push(finalizer.into());
        }
        if metadata["deletionTimestamp"].is_null() {
            metadata["deletionTimestamp"] = self.now.wall.to_string().into();
            metadata["generation"] = (metadata["generation"].as_i64().unwrap() + 1).into();
        }
        let running = entry.key.kind == &kinds::POD && entry.node.is_some();
        let before = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(30);
        let grace = if running { options.grace_seconds.unwrap_or(30).min(before) } else { 0 };
        metadata["deletionGracePeriodSeconds"] = grace.into();
        self.publish_or_remove(entry, object);
    }

    /// Stores an object, or removes it if its grace period is over and it has no finalizers. Namespaces are removed
    /// only by their controller.
    pub(super) fn publish_or_remove(&mut self, entry: &Entry, object: Value) {
        let metadata = &object["metadata"];
        let held = metadata["finalizers"].as_array().is_some_and(|f| !f.is_empty());
        let over = metadata["deletionGracePeriodSeconds"] == 0 && entry.key.kind != &kinds::NAMESPACE;
        self.publish(&entry.key, Some(object).filter(|_| held || !over));
    }

    pub(super) fn publish(&mut self, key: &Key, object: Option<Value>) {
        self.revision += 1;
        // The low bits of a revision hold the node's tag.
        let revision = Revision(self.revision << 16);
        let entry = object.map(|mut object| {
            object["metadata"]["resourceVersion"] = revision.to_string().into();
            Arc::new(Entry::of(key.clone(), revision, &object))
        });
        if self.stored.publish(key, entry.clone(), revision).is_some() {
            self.pending.push_back((key.clone(), entry, revision));
        }
        while !self.lags && !self.pending.is_empty() {
            self.catch_up();
        }
    }
}
