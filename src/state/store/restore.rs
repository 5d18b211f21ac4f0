//! Restores a backup as the initial records of a new cluster.
//!
//! The restoring node re-signs every live record, because the old cluster's nodes are not members of the new one. Uids,
//! creation timestamps, status and histories are preserved. So are stamps, actors and incarnations, which means that
//! the new cluster's terms must start above the old ones ([`Restored::term`]).
//!
//! State tied to the old machines is omitted: Nodes, observations, bindings, and pods that a controller will re-create.
//! Tombstones are omitted too, since no replica that needs them remains.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use skein_base::ids::{NodeId, Term, Uid};
use skein_base::time::Now;
use skein_object::{Key, kinds};

use super::document::{Actor, Document, flatten};
use super::epoch::{Epoch, EpochDecision, Serial, VectorClock};
use super::parts::{Object, Parts, observation, phase};
use super::record::{Draft, Record, RecordWriter};
use super::state::{Config, Store};

/// The initial state of a restored cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restored {
    /// The initial records.
    pub records: Vec<Vec<u8>>,
    /// The restored objects.
    pub objects: Vec<Key>,
    /// The omitted objects, each with the reason.
    pub omitted: Vec<(Key, &'static str)>,
    /// Errors for the backup's records that could not be used.
    pub refused: Vec<String>,
    /// The highest term of any restored decision. The new cluster's elections must use later terms.
    pub term: Term,
}

/// Builds a new cluster's initial records from the `records` of an old one. `config` describes the new cluster's first
/// node, and `names` maps the old members to their names.
pub fn restore(config: Config, records: Vec<Vec<u8>>, names: &BTreeMap<NodeId, String>, now: Now) -> Restored {
    let mut record_writer = RecordWriter::new(config.node, config.incarnation, config.key.clone());
    let (store, report) = Store::open(config, records, now);
    let mut restored =
        Restored { refused: report.refused.into_iter().map(|refusal| refusal.reason).collect(), ..Restored::default() };
    if let Some(ceiling) = store.revisions.record().and_then(|raw| Record::read(raw.clone()).ok()) {
        // Continue above the revisions that clients have already seen.
        restored.records.push(record_writer.re_sign(&ceiling, None).to_vec());
    }
    for (uid, object) in store.objects.iter().filter(|(_, object)| !object.working.gone) {
        let key = object.working.birth.key.clone();
        if let Some(reason) = omit_reason(object) {
            restored.omitted.push((key, reason));
            continue;
        }
        match &object.epoch {
            Some(epoch) => restored.records.push(fresh_epoch(&mut record_writer, &store, *uid, object, epoch)),
            None => object
                .changes
                .iter()
                .for_each(|stored| restored.push_re_signed(&mut record_writer, &stored.record.shared(), names)),
        }
        let pod = *key.kind == kinds::POD;
        for mark in &object.marks {
            restored.push_re_signed(&mut record_writer, &mark.record, names);
        }
        for (slot, register) in object.working.registers.iter().filter(|_| !pod) {
            let stamp = (register.stamp.major, register.stamp.minor);
            restored.term = restored.term.max(Term(stamp.0));
            restored.records.push(record_writer.write(Draft::Register(*uid, *slot, stamp, &register.value())).to_vec());
        }
        for (part, field) in object.working.client_status.iter().filter(|_| !pod) {
            let fields = [(part.clone(), field.value.clone())];
            restored.records.push(record_writer.write(Draft::ClientStatus(*uid, field.stamp.major, &fields)).to_vec());
        }
        restored.objects.push(key);
    }
    restored
}

impl Restored {
    fn push_re_signed(
        &mut self,
        record_writer: &mut RecordWriter,
        raw: &std::sync::Arc<[u8]>,
        names: &BTreeMap<NodeId, String>,
    ) {
        let Ok(record) = Record::read(raw.clone()) else { return };
        self.records.push(record_writer.re_sign(&record, names.get(&record.author).map(String::as_str)).to_vec());
    }
}

/// Starts a new epoch from an object's current intent. The old epoch can't be re-signed, because its clock refers to
/// other nodes' records by serial.
fn fresh_epoch(record_writer: &mut RecordWriter, store: &Store, uid: Uid, object: &Object, epoch: &Epoch) -> Vec<u8> {
    let parts = &object.working;
    let leaves = flatten(store.shape(&parts.birth.key), &Value::Object(parts.intent()));
    let number = epoch.name.number + 1;
    let this =
        Serial { author: record_writer.node, incarnation: record_writer.incarnation, seq: record_writer.peek_seq() };
    let delta = leaves.into_iter().map(|(path, leaf)| (path, Some(leaf))).collect();
    let written = Document::default().write_once(&Actor::of_epoch(uid, number, &[this]), delta);
    let mut clock = VectorClock::default();
    clock.raise(this, 0);
    let decision =
        EpochDecision { number, former: None, heads: vec![this], clock, generation: parts.spec_changes, chunk: 0..0 };
    record_writer.write(Draft::Epoch(uid, &parts.birth, &decision, &written.chunk)).to_vec()
}

/// Returns the reason an object is not restored, or `None` if it is.
fn omit_reason(object: &Object) -> Option<&'static str> {
    let parts = &object.working;
    let (key, intent) = (&parts.birth.key, parts.intent());
    if *key.kind == kinds::NODE {
        return Some("its machine is not part of the new cluster");
    }
    if *key.kind == kinds::SERVICE && (key.namespace.as_str(), key.name.as_str()) == ("default", "kubernetes") {
        return Some("the new cluster creates its own");
    }
    if *key.kind != kinds::POD {
        return None;
    }
    if is_controlled(&intent) {
        Some("its controller re-creates it")
    } else if parts.mark.is_some() {
        Some("it was being deleted")
    } else if is_finished(object, parts) {
        Some("it has finished")
    } else if parts.binding(&intent).is_some_and(|(_, decided)| decided.is_none()) {
        Some("it names a node that is not part of the new cluster")
    } else {
        None
    }
}

fn is_controlled(intent: &Map<String, Value>) -> bool {
    let owners = intent.get("metadata").and_then(|meta| meta["ownerReferences"].as_array());
    owners.is_some_and(|owners| owners.iter().any(|owner| owner["controller"] == true))
}

fn is_finished(object: &Object, parts: &Parts) -> bool {
    matches!(phase(parts, observation(object)).as_deref(), Some("Succeeded" | "Failed"))
}
