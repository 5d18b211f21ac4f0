//! Records waiting to be broadcast to peers.
//!
//! A node broadcasts only the records that it wrote itself. Other nodes broadcast their own, and anti-entropy repairs
//! any gaps. Records loaded from disk at startup are not broadcast.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::{PersistId, Uid};
use skein_object::Key;

use crate::store::parts::{Register, Stamp};
use crate::store::record::{Body, Draft, Record, RecordId, Verified};
use crate::store::state::{News, Store};

/// Local writes that have not been taken for broadcast yet.
#[derive(Debug, Default)]
pub(in crate::store) struct PendingNews {
    /// Records that must be durable before they are sent, with their batch, oldest first.
    durable: Vec<(PersistId, Arc<[u8]>)>,
    /// Objects with a new observation by this node's kubelet.
    observed: BTreeSet<Uid>,
    /// Objects whose latest observation has not been handed to the disk yet.
    unwritten: BTreeSet<Uid>,
    /// Events that this node wrote or deleted.
    events: BTreeSet<Key>,
}

impl PendingNews {
    /// Takes the objects whose latest observation has not been handed to the disk yet.
    pub fn take_unwritten(&mut self) -> BTreeSet<Uid> {
        std::mem::take(&mut self.unwritten)
    }

    /// Cancels the broadcast of these records.
    pub fn forget(&mut self, ids: &BTreeSet<RecordId>) {
        self.durable.retain(|(_, record)| !ids.contains(&RecordId::of(record)));
    }

    /// Records that this node wrote or deleted an Event.
    pub fn add_event(&mut self, key: &Key) {
        self.events.insert(key.clone());
    }
}

impl Store {
    /// Takes the records that this node wrote since the last call, for broadcast.
    ///
    /// Observations and Events come first and may be sent immediately; only the newest value of each is included. The
    /// other records name the batch that must be durable first. That is the batch returned by the next
    /// [`Store::take_batch`], or by the previous one if it has already taken them.
    ///
    /// A node calls this and then [`Store::take_batch`] at the end of each loop iteration.
    pub fn take_news(&mut self) -> Vec<News> {
        let mut news = Vec::new();
        let mut immediate = self.fresh_observations();
        immediate.extend(self.fresh_events());
        if !immediate.is_empty() {
            news.push(News { after: None, records: immediate });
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
        let observed = std::mem::take(&mut self.news.observed);
        observed.into_iter().filter_map(|uid| self.signed_observation(uid)).map(Verified::own).collect()
    }

    fn fresh_events(&mut self) -> Vec<Verified> {
        let events = std::mem::take(&mut self.news.events);
        let (node, record_writer) = (self.record_writer.node, &mut self.record_writer);
        let ours =
            events.iter().filter_map(|key| Some((key, self.ephemerals.last(key).filter(|e| e.stamp.author == node)?)));
        ours.map(|(key, event)| {
            let object = event.object.as_ref().map(|json| json.get());
            let draft = Draft::Event(event.uid, key, event.stamp.major, object.as_deref());
            Verified::own(record_writer.write(draft))
        })
        .collect()
    }

    /// Records an observation by this node's kubelet. It is sent with the next broadcast and written with the next
    /// batch.
    pub(in crate::store) fn observe(&mut self, uid: Uid, value: Vec<u8>) {
        let author = self.record_writer.node;
        let stamp = Stamp { major: self.record_writer.incarnation, minor: self.record_writer.next_seq(), author };
        let Some(object) = self.objects.get_mut(&uid) else { return };
        let before = object.observed.insert(author, Register::draft(stamp, value));
        before.iter().for_each(|register| self.unindex_register(register));
        self.news.unwritten.insert(uid);
        self.news.observed.insert(uid);
    }

    /// Returns the signed record of this node's observation of an object. It is signed only once, so the disk and peers
    /// get the same bytes.
    pub(in crate::store) fn signed_observation(&mut self, uid: Uid) -> Option<Arc<[u8]>> {
        let register = self.objects.get(&uid)?.observed.get(&self.record_writer.node)?;
        if let Some(record) = register.record() {
            return Some(record.shared());
        }
        let record = self.observation_record(uid, register).shared();
        let object = self.objects.get_mut(&uid)?;
        let register = object.observed.get_mut(&self.record_writer.node)?;
        if let Ok(Body::Register { value, .. }) = Record::read(Arc::clone(&record)).map(|record| record.body) {
            let packed = self.packer.pack_register(object.working.birth.key.kind, &record);
            *register = Register::signed(register.stamp, packed, value);
        }
        self.index_record(uid, &record);
        Some(record)
    }

    /// Cancels the pending write and broadcast of an observation.
    pub(in crate::store) fn forget_observation(&mut self, uid: Uid) {
        self.news.unwritten.remove(&uid);
        self.news.observed.remove(&uid);
    }

    /// Returns the number and total size in bytes of the records that are waiting to become durable. Observations are
    /// not counted.
    pub fn unsaved(&self) -> (usize, usize) {
        self.outbox.unsaved()
    }

    /// Returns the batch that makes all those records durable, if there are any.
    pub fn last_unsaved_batch(&self) -> Option<PersistId> {
        self.outbox.last_unsaved()
    }

    /// Returns the number of large records written in this run.
    pub fn large_records(&self) -> u64 {
        self.outbox.large_records()
    }

    /// Adds a local record to the next batch, and broadcasts it once that is durable.
    pub(in crate::store) fn save_and_announce(&mut self, record: Arc<[u8]>) {
        self.announce(Arc::clone(&record));
        self.save(record);
    }

    /// Broadcasts a local record once the next batch is durable.
    pub(in crate::store) fn announce(&mut self, record: Arc<[u8]>) {
        self.news.durable.push((self.outbox.next(), record));
    }

    /// Adds a record to the next batch.
    pub(in crate::store) fn save(&mut self, record: Arc<[u8]>) {
        self.outbox.save(record);
    }
}
