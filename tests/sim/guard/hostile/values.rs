//! Generators of numbers, ids and JSON. They prefer what exists in the cluster, since random ids would hit nothing.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::{NodeId, Uid};
use skein_state::store::Entry;

use crate::guard::hostile::*;

const FIELDS: &[&str] = &[
    "metadata",
    "spec",
    "status",
    "labels",
    "annotations",
    "ownerReferences",
    "finalizers",
    "deletionTimestamp",
    "uid",
    "name",
    "nodeName",
    "phase",
    "conditions",
    "taints",
    "unschedulable",
    "replicas",
    "data",
    "count",
    "reason",
];
const TEXTS: &[&str] = &[
    "",
    "n1",
    "n4",
    "n5",
    "web",
    "other",
    "True",
    "False",
    "Failed",
    "Succeeded",
    "foregroundDeletion",
    "9Ei",
    "10.240.0.2",
];

impl Attacker {
    pub fn number(&mut self) -> u64 {
        let small = self.random.random_range(0..40);
        self.pick(&[0, 1, 2, small, small, 1 << 40, 1 << 60, u64::MAX - 1, u64::MAX])
    }

    pub fn member(&mut self, world: &World) -> NodeId {
        let index = self.random.random_range(0..=world.hosts.len().min(7));
        world.hosts.get(index).map_or(NodeId([9; 32]), |host| host.id())
    }

    /// Picks an object, most often one of the scenario's own.
    pub fn victim(&mut self, world: &World) -> Arc<Entry> {
        let any = self.chance(0.1);
        let is_near = |key: &Key| {
            key.namespace == "default"
                || [&kinds::NODE, &kinds::PERSISTENT_VOLUME, &kinds::NAMESPACE].contains(&key.kind)
        };
        let all = world.hosts[0].view.all().filter(|it| any || *it.key.kind != kinds::EVENT && is_near(&it.key));
        Arc::clone(self.pick(&all.collect::<Vec<_>>()))
    }

    pub fn uid(&mut self, world: &World) -> Uid {
        if self.chance(0.9) { self.victim(world).uid } else { Uid(self.random.random()) }
    }

    pub fn json(&mut self, world: &World, depth: u32) -> Value {
        match self.random.random_range(0..if depth == 0 { 5 } else { 9 }) {
            0 => self.pick(&[Value::Null, true.into(), false.into(), json!(-1), json!(i32::MAX), json!(i64::MAX)]),
            1 => self.pick(&["0001-01-01T00:00:00Z", "2027-01-15T08:00:00Z", "9999-12-31T23:59:59Z"]).into(),
            2 => json!(self.uid(world)),
            3 | 4 => self.pick(TEXTS).into(),
            5 => (0..self.random.random_range(0..3)).map(|_| self.json(world, depth - 1)).collect(),
            _ => {
                (0..self.random.random_range(1..4)).map(|_| (self.pick(FIELDS), self.json(world, depth - 1))).collect()
            }
        }
    }

    /// Replaces one random part of a value, most often by something of the same type.
    pub fn mutate(&mut self, world: &World, value: &mut Value) {
        let (deeper, at) = (self.chance(0.9), self.random.random_range(0..1_000));
        match value {
            Value::Object(map) if deeper && !map.is_empty() => {
                let at = at % map.len();
                map.values_mut().skip(at).take(1).for_each(|part| self.mutate(world, part));
            }
            Value::Array(list) if deeper && !list.is_empty() => {
                let at = at % list.len();
                self.mutate(world, &mut list[at]);
            }
            Value::Number(_) if deeper => *value = self.pick(&[-1, 0, i32::MAX]).into(),
            Value::Bool(was) if deeper => *was = !*was,
            Value::String(text) if deeper && text.ends_with('Z') => {
                *value = self.pick(&["0001-01-01T00:00:00Z", "9999-12-30T00:00:00Z"]).into();
            }
            Value::String(_) if deeper => *value = self.pick(TEXTS).into(),
            _ => *value = self.json(world, 2),
        }
    }

    /// Returns an object that impersonates `victim`, and may claim to be under foreground deletion or owned by another
    /// object.
    pub fn impostor(&mut self, world: &World, victim: &Entry) -> Value {
        let mut object = victim.value();
        if *victim.key.kind == kinds::SECRET {
            // A worker has these only as ciphertext.
            let guesses = crate::guard::forging::ciphertexts(world, victim.uid);
            object = guesses.choose(&mut self.random).cloned().unwrap_or_else(|| json!({}));
        }
        if self.chance(0.5) {
            object["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z".into();
            object["metadata"]["finalizers"] = json!([self.pick(&["foregroundDeletion", "orphan"])]);
        }
        if self.chance(0.5) {
            let owner = self.victim(world);
            let (api_version, kind) = (owner.key.kind.api_version(), owner.key.kind.kind);
            object["metadata"]["ownerReferences"] = json!([{"apiVersion": api_version, "kind": kind, "name": owner.key.name,
                "uid": owner.uid, "controller": true, "blockOwnerDeletion": true}]);
        }
        if self.chance(0.3) {
            self.mutate(world, &mut object);
        }
        object
    }
}
