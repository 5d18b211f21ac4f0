//! Pod conditions that a client writes over the kubelet's or the scheduler's.
//!
//! Upstream has a single status, in which a client's value stands until the kubelet's next sync. Here the kubelet's
//! observation always wins and the client's value is never stored. So that the client can read back what it wrote, the
//! node that took the write publishes it for a moment.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_base::time::Mono;
use skein_object::{Key, kinds};

use crate::store::change::Change;
use crate::store::parts::{StatusLayer, observation, status::compose};
use crate::store::state::Store;

/// The time for which a client's condition hides the kubelet's.
const OVERRIDE_TTL: Duration = Duration::from_secs(3);

/// The overriding conditions, by pod.
#[derive(Debug, Default)]
pub(super) struct Overrides(BTreeMap<Uid, Override>);

#[derive(Debug)]
struct Override {
    key: Key,
    written: Mono,
    conditions: Vec<Value>,
}

impl Overrides {
    /// Replaces the conditions of the pod `uid` that are overridden.
    pub(super) fn apply(&self, uid: Uid, pod: Value) -> Value {
        with_conditions(pod, self.0.get(&uid).map(|it| it.conditions.as_slice()).unwrap_or_default())
    }
}

/// Replaces the conditions of `pod` by those of the same type in `conditions`.
pub(in crate::store) fn with_conditions(mut pod: Value, conditions: &[Value]) -> Value {
    for written in conditions {
        let own = pod.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
        if let Some(own) = own.into_iter().flatten().find(|own| own["type"] == written["type"]) {
            own.clone_from(written);
        }
    }
    pod
}

impl Store {
    /// Returns the conditions that a pod's status write changes and that its kubelet or the scheduler sets too.
    pub(in crate::store) fn hidden_conditions(&self, change: &Change) -> Vec<Value> {
        let (Change::Status { key, status, .. } | Change::Whole { key, status, .. }) = change else {
            return Vec::new();
        };
        let Some((_, pod)) = self.holder(key).filter(|_| *key.kind == kinds::POD) else { return Vec::new() };
        let above = compose(&pod.working, &pod.working.intent(), observation(pod), |layer| layer > StatusLayer::Client);
        let Some(own) = above.as_ref().and_then(|above| above.get("conditions")?.as_array()) else { return Vec::new() };
        let published = self.snapshot.get(key).map(|pod| pod.value()).unwrap_or_default();
        let changed = |own: &Value| {
            let (old, new) = (same_type(&published["status"], own)?, same_type(status, own)?);
            ["status", "reason", "message"].iter().any(|name| old[name] != new[name]).then(|| new.clone())
        };
        own.iter().filter_map(changed).collect()
    }

    /// Publishes `conditions` in place of the kubelet's, until they expire.
    pub(in crate::store) fn override_conditions(&mut self, key: &Key, uid: Uid, conditions: Vec<Value>) {
        if !conditions.is_empty() {
            self.projections.overrides.0.insert(uid, Override { key: key.clone(), written: self.now.mono, conditions });
            self.publish_or_queue(key);
        }
    }

    /// Publishes the kubelet's conditions again where an override has expired.
    pub(super) fn expire_overrides(&mut self) {
        let now = self.now.mono;
        let expired: Vec<_> =
            self.projections.overrides.0.extract_if(.., |_, it| now.since(it.written) >= OVERRIDE_TTL).collect();
        for (_, Override { key, .. }) in expired {
            self.publish_or_queue(&key);
        }
    }
}

fn same_type<'a>(status: &'a Value, condition: &Value) -> Option<&'a Value> {
    status["conditions"].as_array()?.iter().find(|other| other["type"] == condition["type"])
}
