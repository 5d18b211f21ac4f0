//! Observations across all hosts, for invariants that no single host can check.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use skein_base::ids::{NodeId, Term, Uid};
use skein_base::time::Wall;
use skein_object::time::KubeTime;
use skein_object::{Key, hold};
use skein_state::store::record::{Body, Record};
use skein_state::store::{Entry, Slot};

use crate::host::WALL;

/// Allowed difference between a correct creation timestamp and the time of first publication, in microseconds.
/// Timestamps are whole seconds, and a second of clock skew is tolerated.
const TIMESTAMP_TOLERANCE: RangeInclusive<i64> = -3_000_000..=1_000_000;

/// The global record of a run.
#[derive(Default)]
pub struct Ledger {
    /// The leader of each term: host and incarnation.
    pub leaders: BTreeMap<Term, (usize, u64)>,
    /// The nodes to which each pod was bound in each term.
    pub bound: BTreeMap<(Uid, u64), BTreeSet<String>>,
    /// Deleted objects, and the hosts that have their tombstone on disk.
    pub tombstones: BTreeMap<Uid, BTreeSet<usize>>,
    /// The deleted objects that were displaced by an older one of the same name, with their keys.
    pub displaced: BTreeMap<Uid, Key>,
    /// Objects whose creation was acknowledged to a user.
    pub created: BTreeMap<Uid, Key>,
    /// Objects that users asked to delete, whether or not that was acknowledged.
    pub delete_requested: BTreeSet<Uid>,
    /// Time at which each pod was first published.
    pub first_seen: BTreeMap<Uid, Duration>,
    /// Pods whose creationTimestamp is wrong.
    pub misdated: BTreeSet<Uid>,
    /// Time since which each pod has been ready.
    pub ready: BTreeMap<Uid, Duration>,
    /// The nodes that independently marked each object for deletion.
    pub marked: BTreeMap<Uid, BTreeSet<NodeId>>,
    /// The slot of each pod that must never run twice.
    pub slots: BTreeMap<Uid, hold::Slot>,
    /// Pods that users asked to delete.
    pub unwanted: BTreeSet<Uid>,
}

/// The significance of a written record for the simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordEffect {
    /// This host binds a pod, with the given stamp.
    Binding(Uid, (u64, u64)),
    /// This host binds a pod as caretaker.
    CaretakerBinding,
    /// This host writes the tombstone of an object displaced by an older one of the same name.
    Displaced,
    /// The record is from another author.
    Merged,
    /// Anything else.
    Nothing,
}

impl Ledger {
    /// Inspects a record that the host `me` is about to write.
    pub fn written(&mut self, me: NodeId, raw: &[u8]) -> RecordEffect {
        let Ok(record) = Record::read(raw) else { return RecordEffect::Nothing };
        let merged = record.author != me;
        if let Body::Register { uid, slot: Slot::Binding, stamp, value } = &record.body {
            let (uid, stamp) = (*uid, *stamp);
            let value: serde_json::Value = serde_json::from_slice(&raw[value.clone()]).unwrap_or_default();
            let node = value["node"].as_str().unwrap_or_default().to_owned();
            self.bound.entry((uid, stamp.0)).or_default().insert(node);
            if !merged {
                return RecordEffect::Binding(uid, stamp);
            }
        }
        if let (Body::Mark { uid, .. } | Body::Tombstone { uid, .. }, false) = (&record.body, merged) {
            self.marked.entry(*uid).or_default().insert(me);
        }
        match record.body {
            _ if merged => RecordEffect::Merged,
            Body::Tombstone { displaced: true, .. } => RecordEffect::Displaced,
            Body::Register { slot: Slot::CaretakerBinding, .. } => RecordEffect::CaretakerBinding,
            _ => RecordEffect::Nothing,
        }
    }

    /// Records the first publication of a pod. Returns whether its creationTimestamp is far from that time.
    pub fn record_new_pod(&mut self, now: Duration, pod: &Entry) -> bool {
        self.first_seen.insert(pod.uid, now);
        let dated = pod.typed::<Pod>().and_then(|pod| pod.metadata.creation_timestamp);
        let wrong = dated.is_none_or(|at| !TIMESTAMP_TOLERANCE.contains(&(Wall::of(&at).0 - (WALL + now).0)));
        wrong && self.misdated.insert(pod.uid)
    }

    /// Records which tombstones are on a host's disk.
    pub fn durable<'a>(&mut self, host: usize, records: impl Iterator<Item = &'a Vec<u8>>) {
        for raw in records {
            if let Ok(Body::Tombstone { uid, birth, displaced }) = Record::read(raw.as_slice()).map(|r| r.body) {
                self.tombstones.entry(uid).or_default().insert(host);
                if displaced {
                    self.displaced.insert(uid, birth.key);
                }
            }
        }
    }
}
