//! Tombstones, and how they go: sealed in batches by the leader, dropped by all when the horizon's floor passes, as a
//! function of the register and the batches.
//!
//! ```text
//! deleted -> sealed: in a batch that the register names -> every member has acked: floor passes -> tombstone dropped,
//!        its uid stays dead -> every member has dropped: cleared passes -> the batch is forgotten
//! ```
//!
//! Why nothing comes back: who has acked h has, after the leader held the batch, finished a full exchange with somebody
//! who had acked h, so it holds the tombstones of h and no object that they ended. Who has not is too old as soon as the
//! floor passes h, and gives nothing to anybody before it has forgotten what the cluster does not hold. What is still on
//! its way (frames, batches kept to be pulled) meets the dead uids of the batch, until everybody has told that it dropped
//! the tombstones and with them whatever it kept to pass on.

use std::sync::Arc;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::Key;

use crate::store::intake::Merged;
use crate::store::record::{Draft, RecordId};
use crate::store::state::Store;

use super::batches::Due;
use super::horizon::{Horizon, HorizonProgress};
use super::kept::Tombstone;

/// The most tombstones of a batch; the rest waits for the next.
pub const MOST_SEALED: usize = 100_000;

impl Store {
    /// Returns the number of the cluster's horizon, as this node knows it; 0 at the beginning. It never goes back.
    pub fn horizon(&self) -> u64 {
        self.batches.horizon().number
    }

    /// Returns how far this node has come; what it says is durable.
    pub fn horizon_progress(&self) -> HorizonProgress {
        self.batches.durable_progress()
    }

    /// Returns how far a peer must have come to be listened to, and how far this node, to be asked.
    pub fn required_progress(&self) -> HorizonProgress {
        let Horizon { floor, cleared, .. } = *self.batches.horizon();
        HorizonProgress { acked: floor, floor, cleared }
    }

    /// Tells whether this node has slept past the horizon: what it alone holds may be long gone elsewhere.
    pub fn is_too_old(&self) -> bool {
        self.batches.is_behind()
    }

    /// Tells whether this node has had all tombstones up to a horizon.
    pub fn has_acked(&self, number: u64) -> bool {
        self.batches.has_acked(number)
    }

    /// Learns the horizon from the register. An older one is passed over. Returns whether more is dropped or forgotten
    /// than before.
    pub fn set_horizon(&mut self, now: Now, horizon: Horizon) -> bool {
        self.advance(now);
        let Some(moved) = self.batches.learn(horizon) else { return false };
        self.write_progress();
        self.collect();
        moved
    }

    /// Notes that an exchange is finished with somebody who had acked `number` when it began, or, as the leader, that
    /// `number` is in effect. All that was merged before is durable when the ack is.
    pub fn ack(&mut self, number: u64) {
        if self.batches.ack(number) {
            self.write_progress();
            self.collect();
        }
    }

    /// Takes back what was acked, as far as that is possible: tombstones may be among what the disk has lost. The next
    /// exchange brings them again.
    pub(in crate::store) fn doubt_ack(&mut self) {
        if self.batches.doubt_ack() {
            self.write_progress();
        }
    }

    /// Has it on disk how far this node has come. What is told of it is never more than is there: who drops a tombstone,
    /// says so, and then did not know it any more could be given again what that had ended.
    fn write_progress(&mut self) {
        let record = self.scribe.write(self.batches.draft());
        self.batches.writes(Arc::clone(&record), self.outbox.next());
        self.save(record);
    }

    /// Tells how many tombstones are held.
    pub fn tombstones(&self) -> usize {
        self.tombstones.count()
    }

    /// Tells whether there are so many tombstones that the next horizon would have.
    pub fn has_unsealed(&self, count: usize) -> bool {
        self.tombstones.count() >= count && self.sealable().take(count).count() == count
    }

    /// Writes the next horizon's batch. Returns its id; `None` if it would be empty. To be decided once
    /// [`Store::is_durable`] says that it is durable.
    pub fn seal(&mut self, now: Now) -> Option<RecordId> {
        self.advance(now);
        let number = self.batches.horizon().number + 1;
        let uids: Vec<Uid> = self.sealable().take(MOST_SEALED).collect();
        if uids.is_empty() {
            return None;
        }
        let record = self.scribe.write(Draft::Sealed(number, &uids));
        let id = RecordId::of(&record);
        self.batches.found(number, uids, Arc::clone(&record));
        self.tell(record);
        Some(id)
    }

    /// Tells whether a record of this node is durable.
    pub fn is_durable(&self, id: RecordId) -> bool {
        !self.outbox.may_lose(id)
    }

    /// Lists the objects whose tombstones the next batch may have.
    fn sealable(&self) -> impl Iterator<Item = Uid> {
        let sealed = self.batches.sealed();
        let lives = |uid| self.objects.contains_key(&uid);
        let may_go = move |uid: &Uid, tombstone: &Tombstone| {
            !sealed.contains(uid)
                && !self.tombstones.keeps_turn(&tombstone.birth, lives)
                && self.is_durable(RecordId::of(&tombstone.record))
        };
        self.tombstones.iter().filter(move |(uid, tombstone)| may_go(uid, tombstone)).map(|(uid, _)| uid)
    }

    /// Takes in a peer's batch.
    pub(in crate::store) fn merge_batch(&mut self, number: u64, uids: &[Uid], record: &Arc<[u8]>) -> Merged {
        if !self.batches.wants(RecordId::of(record), number) {
            return Merged::Known;
        }
        self.batches.found(number, uids.to_vec(), Arc::clone(record));
        self.save(Arc::clone(record));
        self.collect();
        Merged::New
    }

    /// Drops and forgets what is due. One that is too old drops nothing before it has taken the cluster's state.
    pub(in crate::store) fn collect(&mut self) {
        if self.is_too_old() {
            return;
        }
        let Due { dropped, over } = self.batches.take_due();
        if dropped.is_empty() && over.is_empty() {
            return;
        }
        for uid in dropped {
            self.waiting.take(uid);
            if let Some(tombstone) = self.tombstones.drop_collected(uid, |uid| self.objects.contains_key(&uid)) {
                self.held.remove(&tombstone.record);
            }
            self.end_without_tombstone(uid);
        }
        for batch in over {
            self.held.remove(&batch.record);
            batch.uids.iter().for_each(|uid| self.snapshot.forget_gone(*uid));
        }
        for uid in self.batches.collected() {
            let displaced = self.snapshot.is_displaced(uid);
            self.snapshot.set_gone(uid, displaced);
        }
        self.tombstones.iter().for_each(|(uid, tombstone)| self.snapshot.set_gone(uid, tombstone.displaced));
    }

    /// Ends an object that is collected and here all the same: its tombstone was lost to a damaged disk, or had been
    /// dropped already by those from whom this node took the cluster's state. The disk has to forget it.
    fn end_without_tombstone(&mut self, uid: Uid) {
        if self.objects.get(&uid).is_none_or(|object| object.working.gone) {
            return;
        }
        if let Some(key) = self.take_away(uid) {
            let record = self.scribe.write(Draft::Forgotten(&[uid], &[]));
            self.save(record);
            self.reveal_or_follow(&key);
        }
    }

    /// Takes an object away without showing it yet. Who waits for it is told how it was last. Returns its key.
    pub(super) fn take_away(&mut self, uid: Uid) -> Option<Key> {
        let key = self.objects.get(&uid)?.working.birth.key.clone();
        let last = self.committed(&key, uid).map(|committed| committed.entry);
        self.reallocate(uid, &key, None);
        self.documents.take(uid);
        self.forget_observation(uid);
        self.release(uid);
        self.objects.remove(&uid);
        self.take_name(&key, uid);
        self.steps.take_away(uid, last.as_ref());
        Some(key)
    }
}
