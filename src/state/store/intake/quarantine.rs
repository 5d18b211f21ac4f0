//! Quarantine for records that are validly signed but invalid. They are counted, reported, and not requested again.
//!
//! Only the id of a refused record is kept, so that anti-entropy does not fetch it again. Changes that depend on a
//! refused change are refused too. The quarantine is bounded and in memory only: after a restart, such records are
//! refused again when they arrive.

use std::collections::{BTreeMap, VecDeque};

use skein_base::ids::{NodeId, Uid};
use skein_object::Key;

use crate::store::document::Hash;
use crate::store::record::{Body, Record, RecordId, Verified};
use crate::store::state::Store;

use super::merge::MergeError;

/// Maximum number of refused records remembered per author. The oldest are dropped first.
pub const MAX_PER_AUTHOR: usize = 1_024;
/// Maximum number of refused records remembered in total.
pub const MAX_QUARANTINED: usize = 4_096;
/// Maximum number of authors with a refusal counter.
const MAX_AUTHORS: usize = 256;
/// Maximum number of refusals queued for reporting. Further ones are only counted.
const MAX_UNREPORTED: usize = 64;
/// Maximum length of a reason, in bytes.
const MAX_REASON_BYTES: usize = 256;

/// A record that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantined {
    /// The record's id.
    pub id: RecordId,
    /// The node that signed the record.
    pub author: NodeId,
    /// The object that the record belongs to.
    pub uid: Option<Uid>,
    /// That object's key, if known.
    pub key: Option<Key>,
    /// The reason the record was refused.
    pub reason: String,
}

/// The refused records.
#[derive(Debug, Default)]
pub(in crate::store) struct Quarantine {
    /// For each refused record, its object and, if the change itself is invalid, the change's hash.
    held: BTreeMap<RecordId, (Option<Uid>, Option<Hash>)>,
    /// The invalid changes, by object and hash.
    changes: BTreeMap<(Uid, Hash), RecordId>,
    /// The refused records of each author, oldest first.
    by_author: BTreeMap<NodeId, VecDeque<RecordId>>,
    /// The number of refusals per author since startup.
    counts: BTreeMap<NodeId, u64>,
    unreported: Vec<Quarantined>,
}

impl Quarantine {
    /// Quarantines a record. Returns whether it was new.
    pub fn add(&mut self, refused: Quarantined, change: Option<Hash>) -> bool {
        let Quarantined { id, author, uid, .. } = refused;
        if self.held.contains_key(&id) {
            return false;
        }
        if self.by_author.get(&author).is_some_and(|ids| ids.len() >= MAX_PER_AUTHOR) {
            self.forget_oldest_of(author);
        } else if self.held.len() >= MAX_QUARANTINED {
            // Evict from the author with the most entries.
            let largest = self.by_author.iter().max_by_key(|(_, ids)| ids.len()).map(|(author, _)| *author);
            largest.into_iter().for_each(|author| self.forget_oldest_of(author));
        }
        if let Some(change) = uid.zip(change) {
            self.changes.insert(change, id);
        }
        self.held.insert(id, (uid, change));
        self.by_author.entry(author).or_default().push_back(id);
        if self.counts.len() < MAX_AUTHORS || self.counts.contains_key(&author) {
            *self.counts.entry(author).or_default() += 1;
        }
        if self.unreported.len() < MAX_UNREPORTED {
            self.unreported.push(refused);
        }
        true
    }

    fn forget_oldest_of(&mut self, author: NodeId) {
        let Some(ids) = self.by_author.get_mut(&author) else { return };
        let oldest = ids.pop_front();
        if ids.is_empty() {
            self.by_author.remove(&author);
        }
        let about = oldest.and_then(|id| self.held.remove(&id));
        if let Some(change) = about.and_then(|(uid, change)| uid.zip(change)) {
            self.changes.remove(&change);
        }
    }

    /// Releases an object's refused records, because a record that is invalid in one epoch may be valid in the next.
    pub fn forget_object(&mut self, uid: Uid) {
        let before = self.held.len();
        self.held.retain(|_, (about, _)| *about != Some(uid));
        if self.held.len() == before {
            return;
        }
        let held = &self.held;
        self.by_author.retain(|_, ids| {
            ids.retain(|id| held.contains_key(id));
            !ids.is_empty()
        });
        self.changes.retain(|(about, _), _| *about != uid);
    }

    /// Releases all refused records but keeps the counters.
    pub fn forget(&mut self) {
        let Self { counts, unreported, .. } = std::mem::take(self);
        *self = Self { counts, unreported, ..Self::default() };
    }

    /// Returns whether a record is quarantined.
    pub fn has(&self, id: RecordId) -> bool {
        self.held.contains_key(&id)
    }

    /// Returns whether one of an object's changes is quarantined.
    pub fn has_change(&self, uid: Uid, hash: Hash) -> bool {
        self.changes.contains_key(&(uid, hash))
    }
}

impl Store {
    /// Returns whether a record was refused. Such a record is not stored and need not be requested.
    pub fn is_refused(&self, id: RecordId) -> bool {
        self.quarantine.has(id)
    }

    /// Lists the ids of the refused records, at most [`MAX_QUARANTINED`].
    pub fn refused_ids(&self) -> impl Iterator<Item = RecordId> {
        self.quarantine.held.keys().copied()
    }

    /// Returns the number of refused records per author since startup.
    pub fn refusals(&self) -> &BTreeMap<NodeId, u64> {
        &self.quarantine.counts
    }

    /// Takes the refusals since the last call, at most 64, for reporting.
    pub fn take_refused(&mut self) -> Vec<Quarantined> {
        std::mem::take(&mut self.quarantine.unreported)
    }

    /// Quarantines a validly signed record for the given reason.
    pub fn refuse(&mut self, record: &Record, reason: &str) {
        self.add_to_quarantine(record, reason, None);
    }

    /// Quarantines a record whose change is invalid regardless of its signer. The change's descendants are refused too.
    pub(super) fn refuse_change(&mut self, record: &Record, reason: &str) {
        let change = match &record.body {
            Body::Change { chunk, .. } => change_hash(&record.raw[chunk.clone()]),
            _ => None,
        };
        self.add_to_quarantine(record, reason, change);
    }

    fn add_to_quarantine(&mut self, record: &Record, reason: &str, change: Option<Hash>) {
        let uid = record.body.uid();
        let key = uid.and_then(|uid| self.objects.get(&uid)).map(|object| object.working.birth.key.clone());
        let reason = truncate_reason(reason).to_owned();
        let refused = Quarantined { id: RecordId::of(&record.raw), author: record.author, uid, key, reason };
        if self.quarantine.add(refused, change)
            && let (Some(uid), Some(_)) = (uid, change)
        {
            self.refuse_descendants(uid);
        }
    }

    /// Estimates the time to merge a record, in microseconds. This is an upper bound for a release build.
    pub fn cost(&self, record: &Verified) -> u64 {
        let record = record.record();
        let bytes = record.raw.len() as u64;
        let (uid, factor) = match &record.body {
            Body::Change { uid, base, .. } => {
                let epoch = self.objects.get(uid).and_then(|object| object.epoch.as_ref());
                // A late change first needs its image, which is computed in a separate document.
                (uid, if epoch.is_some_and(|epoch| *base != Some(epoch.name)) { 3 } else { 1 })
            }
            // An epoch decision reprocesses all of the object's changes.
            Body::Epoch { uid, .. } => (uid, 10),
            _ => return 20 + bytes / 50,
        };
        let history = self.objects.get(uid).map_or(&[][..], |object| &object.changes);
        let history_bytes: usize = history.iter().map(|stored| stored.chunk.len()).sum();
        // An operation takes 10 to 20 bytes and up to 22 us. Then the whole document is saved and loaded.
        factor * (100 + bytes + 2 * history.len() as u64 + history_bytes as u64 / 10)
    }

    pub(in crate::store) fn refused(&mut self, record: &Record, error: MergeError) -> MergeError {
        let reason = error.to_string();
        match &error {
            MergeError::Document { .. } => self.refuse_change(record, &reason),
            _ => self.refuse(record, &reason),
        }
        error
    }

    /// Refuses the waiting records that depend on a refused change.
    fn refuse_descendants(&mut self, uid: Uid) {
        for record in self.waiting.take(uid) {
            if self.builds_on_refused(uid, &record) {
                self.refuse_change(&record, "it depends on a refused change");
            } else {
                self.waiting.push(uid, record);
            }
        }
    }

    fn builds_on_refused(&self, uid: Uid, record: &Record) -> bool {
        let Body::Change { chunk, .. } = &record.body else { return false };
        let chunk = crate::store::document::Chunk::of_peer(&record.raw[chunk.clone()]);
        chunk.is_ok_and(|chunk| chunk.parents().any(|parent| self.quarantine.has_change(uid, parent)))
    }
}

/// Returns a change's hash without parsing the change.
fn change_hash(chunk: &[u8]) -> Option<Hash> {
    use sha2::{Digest, Sha256};
    Some(Sha256::digest(chunk.get(8..)?).into())
}

fn truncate_reason(text: &str) -> &str {
    let end = (0..=MAX_REASON_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(author: u8, n: u32) -> Quarantined {
        let mut id = [author; 16];
        id[..4].copy_from_slice(&n.to_be_bytes());
        Quarantined {
            id: RecordId(id),
            author: NodeId([author; 32]),
            uid: Some(Uid([1; 16])),
            key: None,
            reason: "x".into(),
        }
    }

    #[test]
    fn quarantine_is_bounded_and_fair_between_authors() {
        let mut quarantine = Quarantine::default();
        assert!(quarantine.add(refused(1, 0), Some([9; 32])));
        assert!(!quarantine.add(refused(1, 0), None), "known");
        for n in 0..10_000 {
            quarantine.add(refused(2, n), None);
        }
        assert!(quarantine.has(refused(1, 0).id) && quarantine.has_change(Uid([1; 16]), [9; 32]));
        assert_eq!(quarantine.held.len(), MAX_PER_AUTHOR + 1);
        assert_eq!(quarantine.counts[&NodeId([2; 32])], 10_000);
        for author in 3..100 {
            for n in 0..1_024 {
                quarantine.add(refused(author, n), Some([author; 32]));
            }
        }
        assert!(quarantine.held.len() <= MAX_QUARANTINED && quarantine.unreported.len() == MAX_UNREPORTED);
        assert!(quarantine.changes.len() <= quarantine.held.len());
        assert!(quarantine.has(refused(1, 0).id), "the author with the fewest entries keeps them");
    }

    #[test]
    fn reasons_are_truncated_at_char_boundaries() {
        assert_eq!(truncate_reason("short"), "short");
        assert_eq!(truncate_reason(&"é".repeat(300)).len(), MAX_REASON_BYTES);
        assert_eq!(truncate_reason(&format!("x{}", "é".repeat(300))).len(), MAX_REASON_BYTES - 1);
    }
}
