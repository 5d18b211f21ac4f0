//! What peers are to be told.
//!
//! Only what this node wrote itself is news; what others wrote they tell themselves, and the exchange repairs the rest.
//! Nothing found on disk at the start is news either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};
use skein_object::Key;

use crate::store::parts::{Register, Stamp};
use crate::store::record::{Body, Draft, Record, RecordId, Verified};
use crate::store::state::{News, Store};

/// News that were not taken yet.
#[derive(Debug, Default)]
pub(in crate::store) struct Untold {
    /// Records that must be durable first, with their batch, oldest first.
    durable: Vec<(PersistId, Arc<[u8]>)>,
    /// Objects of which this node's kubelet saw something new.
    seen: BTreeSet<Uid>,
    /// Those of which the disk has not got it yet.
    unwritten: BTreeSet<Uid>,
    /// Events that this node wrote or deleted.
    passed: BTreeSet<Key>,
}

impl Untold {
    /// Takes the objects of which the disk has not got what this node's kubelet saw.
    pub fn take_unwritten(&mut self) -> BTreeSet<Uid> {
        std::mem::take(&mut self.unwritten)
    }

    /// There is nothing to tell of these records any more.
    pub fn forget(&mut self, ids: &BTreeSet<RecordId>) {
        self.durable.retain(|(_, record)| !ids.contains(&RecordId::of(record)));
    }

    /// Notes that this node wrote or deleted an Event.
    pub fn passed(&mut self, key: &Key) {
        self.passed.insert(key.clone());
    }
}

impl Store {
    /// Returns what peers are to be told since the last call: this node's own records. What must be durable first names
    /// its batch: the one that the next [`Store::take_batch`] returns, or, if that was called before, the one it
    /// returned. Observations and Events come first, to be told at once: each newest value once.
    ///
    /// A node calls this and [`Store::take_batch`] at the end of each turn, this one first.
    pub fn take_news(&mut self) -> Vec<News> {
        let mut news = Vec::new();
        let mut at_once = self.fresh_observations();
        at_once.extend(self.fresh_events());
        if !at_once.is_empty() {
            news.push(News { after: None, records: at_once });
        }
        let mut batches: BTreeMap<PersistId, Vec<Verified>> = BTreeMap::new();
        for (batch, record) in std::mem::take(&mut self.news.durable) {
            batches.entry(batch).or_default().push(Verified::own(record));
        }
        news.extend(batches.into_iter().map(|(batch, records)| {
            let after = (!self.outbox.has_persisted(batch)).then_some(batch);
            News { after, records }
        }));
        news
    }

    fn fresh_observations(&mut self) -> Vec<Verified> {
        let seen = std::mem::take(&mut self.news.seen);
        seen.into_iter().filter_map(|uid| self.signed_observation(uid)).map(Verified::own).collect()
    }

    fn fresh_events(&mut self) -> Vec<Verified> {
        let passed = std::mem::take(&mut self.news.passed);
        let (node, scribe) = (self.scribe.node, &mut self.scribe);
        let ours =
            passed.iter().filter_map(|key| Some((key, self.ephemerals.last(key).filter(|e| e.stamp.author == node)?)));
        ours.map(|(key, event)| {
            let draft = Draft::Event(event.uid, key, event.stamp.major, event.object.as_deref());
            Verified::own(scribe.write(draft))
        })
        .collect()
    }

    /// Notes what this node's kubelet saw of an object: told with the next news, written with the next batch.
    pub(in crate::store) fn observe(&mut self, uid: Uid, value: Vec<u8>) {
        let author = self.scribe.node;
        let stamp = Stamp { major: self.scribe.incarnation, minor: self.scribe.next_seq(), author };
        let Some(object) = self.objects.get_mut(&uid) else { return };
        let before = object.observed.insert(author, Register::draft(stamp, value));
        self.held.remove_all(before.iter().filter_map(|register| register.record.as_ref()));
        self.news.unwritten.insert(uid);
        self.news.seen.insert(uid);
    }

    /// Signs what this node's kubelet saw of an object, unless it is signed already: disk and peers get the same bytes.
    pub(in crate::store) fn signed_observation(&mut self, uid: Uid) -> Option<Arc<[u8]>> {
        let register = self.objects.get(&uid)?.observed.get(&self.scribe.node)?;
        if let Some(record) = &register.record {
            return Some(Arc::clone(record));
        }
        let record = self.observation_record(uid, register);
        let register = self.objects.get_mut(&uid)?.observed.get_mut(&self.scribe.node)?;
        if let Ok(Body::Register { value, .. }) = Record::read(Arc::clone(&record)).map(|record| record.body) {
            *register = Register::signed(register.stamp, Arc::clone(&record), value);
        }
        self.hold_record(uid, &record);
        Some(record)
    }

    /// There is nothing to write or tell of an observation any more.
    pub(in crate::store) fn forget_observation(&mut self, uid: Uid) {
        self.news.unwritten.remove(&uid);
        self.news.seen.remove(&uid);
    }

    /// Returns how many records are not durable yet that somebody waits for or that are not shown before, and how many
    /// bytes they have.
    pub fn unsaved(&self) -> (usize, usize) {
        self.outbox.unsaved()
    }

    /// Returns how many large records were written in this run.
    pub fn large_records(&self) -> u64 {
        self.outbox.large_records()
    }

    /// Hands a record of this node to the next batch, and then to peers.
    pub(in crate::store) fn tell(&mut self, record: Arc<[u8]>) {
        self.announce(Arc::clone(&record));
        self.save(record);
    }

    /// Hands a record of this node to peers once the next batch is durable.
    pub(in crate::store) fn announce(&mut self, record: Arc<[u8]>) {
        self.news.durable.push((self.outbox.next(), record));
    }

    /// Hands a record to the next batch.
    pub(in crate::store) fn save(&mut self, record: Arc<[u8]>) {
        self.outbox.save(record);
    }
}
