//! Generators of records of every kind, signed by the hostile worker.

use std::sync::Arc;

use skein_state::store::epoch::{EpochDecision, Serial, VectorClock};
use skein_state::store::record::{Body, Draft, RecordWriter};
use skein_state::store::{Author, Birth, Change, DeleteOptions, DeletionMark, Precondition, RecordId, Slot, Watermark};

use crate::guard::forging::{admin_binding, forge, record_writer_of, verified};
use crate::guard::hostile::*;

kinds_of!(Body as RecordKind: Change, Epoch, Register, ClientStatus, Mark, Tombstone, Ceiling, Unreadable, Sealed, Acked, Forgotten,
    Manifest, Event);

/// Returns records that every store would merge if a trusted member had signed them.
pub fn valid_changes(world: &World) -> Vec<Verified> {
    let when = Precondition::default();
    let patched = |key: Key, patch| {
        let mut object = world.hosts[0].view.get(&key).expect("object exists").value();
        json_patch::merge(&mut object, &patch);
        (Author::Client, Change::Update { key, object, when })
    };
    let changes = vec![
        admin_binding(),
        patched(Key::cluster(&kinds::NODE, "n4"), json!({"metadata": {"labels": {"kubernetes.io/hostname": "none"}}})),
        patched(Key::new(&kinds::DEPLOYMENT, "default", "web"), json!({"spec": {"replicas": 0}})),
        (Author::Client, Change::Delete { key: pod("other"), options: DeleteOptions::default() }),
        (Author::Leader, Change::Bind { key: pod("waits"), when, node: "n4".into() }),
    ];
    forge(world, WORKER, changes)
}

impl Attacker {
    /// Returns a record. Most are of the two kinds that a worker may sign, since only those reach the store.
    pub fn record(&mut self, world: &World) -> Verified {
        let mut record_writer = record_writer_of(world, WORKER, self.number());
        let raw = match self.random.random_range(0..20) {
            0..=6 => self.event(world, &mut record_writer),
            7..=11 => self.own_status(world, &mut record_writer),
            // Another member's record, unchanged.
            12 => Arc::clone(&self.held_record().raw),
            13 | 14 => {
                let index = self.random.random_range(0..self.forged.len());
                record_writer.re_sign(self.forged[index].record(), None)
            }
            _ => {
                let kind = self.pick(RecordKind::ALL);
                self.record_of(world, kind, &mut record_writer)
            }
        };
        let record = verified(raw);
        if record.record().author == record_writer.node {
            self.sent.insert(format!("record {:?}", RecordKind::of(&record.record().body)));
        }
        record
    }

    fn held_record(&mut self) -> Record {
        self.held[self.random.random_range(0..self.held.len())].clone()
    }

    fn record_of(&mut self, world: &World, kind: RecordKind, record_writer: &mut RecordWriter) -> Arc<[u8]> {
        let victim = self.victim(world);
        let (uid, number) = (victim.uid, self.number());
        let created = world.hosts[0].clock(Duration::ZERO).wall;
        let birth = Birth { key: victim.key.clone(), created, incarnation: 0, origin: None, namespace: None };
        let value = self.json(world, 3).to_string().into_bytes();
        let (change, chunk) = loop {
            let record = self.held_record();
            if let Body::Change { chunk, .. } = &record.body {
                break (Serial::of(&record), record.raw[chunk.clone()].to_vec());
            }
        };
        match kind {
            RecordKind::Change => {
                let uid = self.uid(world);
                record_writer.write(Draft::Change {
                    uid,
                    birth: Some(&birth),
                    spec: true,
                    chunk: &chunk,
                    base: None,
                    parents: None,
                })
            }
            RecordKind::Epoch => {
                let mut clock = VectorClock::default();
                clock.raise(change, 0);
                let decision =
                    EpochDecision { number: 2, former: None, heads: vec![change], clock, generation: 1, chunk: 0..0 };
                record_writer.write(Draft::Epoch(uid, &birth, &decision, &chunk))
            }
            RecordKind::Register => {
                let slots: Vec<Slot> = (0..=u8::MAX).filter_map(Slot::of).collect();
                record_writer.write(Draft::Register(uid, self.pick(&slots), (number, self.number()), &value))
            }
            RecordKind::ClientStatus => record_writer.write(Draft::ClientStatus(
                uid,
                number,
                &[("field/phase".into(), Some(b"\"Failed\"".as_slice().into()))],
            )),
            RecordKind::Mark => record_writer
                .write(Draft::Mark(uid, &DeletionMark { at: 0, grace: Some(0), finalizers: BTreeSet::new() })),
            RecordKind::Tombstone if self.chance(0.5) => record_writer.write(Draft::Tombstone(uid, &birth)),
            RecordKind::Tombstone => record_writer.write(Draft::Displaced(uid, &birth)),
            RecordKind::Ceiling => record_writer.write(Draft::Ceiling(number)),
            // An Event record with the key of another kind of object.
            RecordKind::Unreadable => record_writer.write(Draft::Event(uid, &pod("other"), number, Some(&value))),
            RecordKind::Sealed => record_writer.write(Draft::GcBatch(number, &[uid])),
            RecordKind::Acked => record_writer.write(Draft::Acked(number, &Watermark::default())),
            RecordKind::Forgotten => {
                record_writer.write(Draft::Forgotten(&[uid], &[RecordId::of(&self.held_record().raw)]))
            }
            RecordKind::Manifest => record_writer.write(Draft::Manifest(self.member(world), &[])),
            RecordKind::Event => self.event(world, record_writer),
        }
    }

    /// Writes, overwrites or deletes an Event that has the uid of another object.
    fn event(&mut self, world: &World, record_writer: &mut RecordWriter) -> Arc<[u8]> {
        let victim = self.victim(world);
        let events: Vec<_> = world.hosts[0].view.list(&kinds::EVENT, None).collect();
        let (key, mut object) = if !events.is_empty() && self.chance(0.3) {
            let event = self.pick(&events);
            (event.key.clone(), event.value())
        } else {
            let key = Key::new(&kinds::EVENT, "default", self.pick(&["web", "other", "data", "n1"]));
            (key, self.impostor(world, &victim))
        };
        if let Some(fields) = object.as_object_mut() {
            fields.insert("count".into(), self.pick(&[json!(1), json!(i32::MAX), json!(i32::MAX), json!(i64::MAX)]));
        }
        let now = world.hosts[WORKER].clock(world.now).wall.0.unsigned_abs();
        let time = if self.chance(0.95) { now } else { self.number() };
        let json = self.chance(0.7).then(|| object.to_string().into_bytes());
        record_writer.write(Draft::Event(victim.uid, &key, time, json.as_deref()))
    }

    /// Writes a status of the worker's Node or one of its pods, or occasionally of another node's.
    fn own_status(&mut self, world: &World, record_writer: &mut RecordWriter) -> Arc<[u8]> {
        let (view, name) = (&world.hosts[0].view, if self.chance(0.8) { "n4" } else { self.pick(&["n1", "n5"]) });
        let own: Vec<_> = view.on_node(name).chain(view.get(&Key::cluster(&kinds::NODE, name))).collect();
        let entry = if own.is_empty() { self.victim(world) } else { Arc::clone(self.pick(&own)) };
        let mut status = entry.value()["status"].take();
        for _ in 0..self.random.random_range(1..4) {
            self.mutate(world, &mut status);
        }
        let stamp = (self.pick(&[0, 1, 1_000]), self.next_serial());
        record_writer.write(Draft::Register(entry.uid, Slot::Observation, stamp, status.to_string().as_bytes()))
    }
}
