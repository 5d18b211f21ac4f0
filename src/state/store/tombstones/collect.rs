//! Tombstone garbage collection. The leader closes batches of tombstones, and every member drops them once the
//! watermark's `floor` passes the batch. The result depends only on the register and the batches.
//!
//! ```text
//! deleted -> in a batch that the register names -> all members ack: floor passes -> tombstone dropped,
//!         uid still blocked -> all members have dropped it: cleared passes -> batch discarded
//! ```
//!
//! No object is resurrected, for these reasons. A member acks h only after a full anti-entropy session with a member
//! that had acked h, started after the leader held the batch. So it has the tombstones of h and none of the objects
//! that they deleted. A member that has not acked h is *too old* once the floor passes h, and sends nothing until it
//! has discarded what the cluster does not hold. Records still in transit (frames, or gossip batches retained for
//! pulls) are blocked by the batch's uids. That lasts until every member has reported that it dropped the tombstones,
//! and with them anything it retained for forwarding.

use std::sync::Arc;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::Key;

use crate::store::intake::Merged;
use crate::store::record::{Draft, RecordId};
use crate::store::state::Store;

use super::batches::DueWork;
use super::table::Tombstone;
use super::watermark::{Watermark, WatermarkProgress};

/// Maximum number of tombstones in a batch. The rest wait for the next one.
pub const MAX_BATCH_TOMBSTONES: usize = 100_000;

impl Store {
    /// Returns the number of the cluster's GC watermark as known to this node. It starts at 0 and never decreases.
    pub fn watermark(&self) -> u64 {
        self.batches.watermark().number
    }

    /// Returns this node's durable garbage collection progress.
    pub fn watermark_progress(&self) -> WatermarkProgress {
        self.batches.durable_progress()
    }

    /// Returns the progress that a peer needs for this node to accept its records, and that this node needs to serve
    /// peers.
    pub fn required_progress(&self) -> WatermarkProgress {
        let Watermark { floor, cleared, .. } = *self.batches.watermark();
        WatermarkProgress { acked: floor, floor, cleared }
    }

    /// Returns whether this node has fallen behind the GC watermark. Records that only it holds may have been deleted
    /// elsewhere.
    pub fn is_too_old(&self) -> bool {
        self.batches.is_behind()
    }

    /// Returns whether this node has received all tombstones up to watermark `number`.
    pub fn has_acked(&self, number: u64) -> bool {
        self.batches.has_acked(number)
    }

    /// Applies a GC watermark from the register, ignoring older values. Returns whether `floor` or `cleared` advanced.
    pub fn set_watermark(&mut self, now: Now, watermark: Watermark) -> bool {
        self.advance(now);
        let Some(moved) = self.batches.learn(watermark) else { return false };
        self.write_progress();
        self.collect();
        moved
    }

    /// Acknowledges watermark `number`. Call this after an anti-entropy session with a peer that had acked `number` at
    /// its start, or on the leader once `number` is committed. Everything merged earlier is durable by the time the ack
    /// is.
    pub fn ack(&mut self, number: u64) {
        if self.batches.ack(number) {
            self.write_progress();
            self.collect();
        }
    }

    /// Lowers the ack as far as possible, because the disk may have lost tombstones. The next anti-entropy session
    /// restores them.
    pub(in crate::store) fn retract_ack(&mut self) {
        if self.batches.retract_ack() {
            self.write_progress();
        }
    }

    /// Persists this node's progress. Reported progress never exceeds what is on disk: a node that reported dropping a
    /// tombstone and then lost that fact could accept the deleted object again.
    fn write_progress(&mut self) {
        let record = self.record_writer.write(self.batches.draft());
        self.batches.set_progress_record(Arc::clone(&record), self.outbox.next());
        self.save(record);
    }

    /// Returns the number of tombstones.
    pub fn tombstones(&self) -> usize {
        self.tombstones.count()
    }

    /// Returns whether at least `count` tombstones are eligible for the next batch.
    pub fn has_unbatched(&self, count: usize) -> bool {
        self.tombstones.count() >= count && self.collectable().take(count).count() == count
    }

    /// Writes the batch for the next watermark and returns its id, or `None` if it would be empty. Propose it only once
    /// [`Store::is_durable`] returns `true` for it.
    pub fn close_gc_batch(&mut self, now: Now) -> Option<RecordId> {
        self.advance(now);
        let number = self.batches.watermark().number + 1;
        let uids: Vec<Uid> = self.collectable().take(MAX_BATCH_TOMBSTONES).collect();
        if uids.is_empty() {
            return None;
        }
        let record = self.record_writer.write(Draft::GcBatch(number, &uids));
        let id = RecordId::of(&record);
        self.batches.insert(number, uids, Arc::clone(&record));
        self.save_and_announce(record);
        Some(id)
    }

    /// Returns whether a record written by this node is durable.
    pub fn is_durable(&self, id: RecordId) -> bool {
        !self.outbox.may_lose(id)
    }

    /// Lists the objects whose tombstones are eligible for the next batch.
    fn collectable(&self) -> impl Iterator<Item = Uid> {
        let batched = self.batches.batched_uids();
        let lives = |uid| self.objects.contains_key(&uid);
        let is_eligible = move |uid: &Uid, tombstone: &Tombstone| {
            !batched.contains(uid)
                && !self.tombstones.pins_incarnation(&tombstone.birth, lives)
                && self.is_durable(RecordId::of(&tombstone.record))
        };
        self.tombstones.iter().filter(move |(uid, tombstone)| is_eligible(uid, tombstone)).map(|(uid, _)| uid)
    }

    /// Merges a tombstone batch from a peer.
    pub(in crate::store) fn merge_batch(&mut self, number: u64, uids: &[Uid], record: &Arc<[u8]>) -> Merged {
        if !self.batches.wants(RecordId::of(record), number) {
            return Merged::Known;
        }
        self.batches.insert(number, uids.to_vec(), Arc::clone(record));
        self.save(Arc::clone(record));
        self.collect();
        Merged::New
    }

    /// Drops the tombstones and batches that are due. A node that is too old drops nothing until it has adopted the
    /// cluster's state.
    pub(in crate::store) fn collect(&mut self) {
        if self.is_too_old() {
            return;
        }
        let DueWork { dropped, obsolete } = self.batches.take_due();
        if dropped.is_empty() && obsolete.is_empty() {
            return;
        }
        for uid in dropped {
            self.waiting.take(uid);
            if let Some(tombstone) = self.tombstones.drop_collected(uid, |uid| self.objects.contains_key(&uid)) {
                self.held.remove(&tombstone.record);
            }
            self.purge_collected(uid);
        }
        for batch in obsolete {
            self.held.remove(&batch.record);
            batch.uids.iter().for_each(|uid| self.snapshot.forget_gone(*uid));
        }
        for uid in self.batches.collected() {
            let displaced = self.snapshot.is_displaced(uid);
            self.snapshot.set_gone(uid, displaced);
        }
        self.tombstones.iter().for_each(|(uid, tombstone)| self.snapshot.set_gone(uid, tombstone.displaced));
    }

    /// Removes an object that is still present although it was collected. Its tombstone was lost to disk damage, or had
    /// already been dropped by the members whose state this node adopted. A `Forgotten` record removes it from disk.
    fn purge_collected(&mut self, uid: Uid) {
        if self.objects.get(&uid).is_none_or(|object| object.working.gone) {
            return;
        }
        if let Some(key) = self.remove_object(uid) {
            let record = self.record_writer.write(Draft::Forgotten(&[uid], &[]));
            self.save(record);
            self.publish_or_queue(&key);
        }
    }

    /// Removes an object without publishing the removal yet, and returns its key. Waiting callers get its last state.
    pub(super) fn remove_object(&mut self, uid: Uid) -> Option<Key> {
        let key = self.objects.get(&uid)?.working.birth.key.clone();
        let last = self.committed(&key, uid).map(|committed| committed.entry);
        self.reallocate(uid, &key, None);
        self.documents.take(uid);
        self.forget_observation(uid);
        self.unindex_object(uid);
        self.objects.remove(&uid);
        self.remove_name(&key, uid);
        self.publish_queue.object_removed(uid, last.as_ref());
        Some(key)
    }
}
