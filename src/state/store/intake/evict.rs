//! Resolves equivocation: two different changes with the same actor and sequence number.
//!
//! A change written under its author's own actor wins over one written under another's, as happens when a backup is
//! restored. Then the lower hash wins. The result is the same on every node, whichever change arrived first. The loser
//! and its descendants are evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_base::ids::Uid;

use crate::store::document::{Actor, Chunk, Document, DocumentError, Hash};
use crate::store::epoch::{ChangeRecord, Serial};
use crate::store::parts::{Birth, StoredChange, spec_changes};
use crate::store::record::{Body, Record};
use crate::store::state::Store;

use super::merge::earlier_birth;

/// The sort key among changes with the same actor and sequence number. The lowest wins.
pub(in crate::store) type Rank = (bool, Hash);

/// The rank of an epoch's initial changes and of images, which are never evicted.
pub(in crate::store) const FIXED: Rank = (false, [0; 32]);

/// Returns the rank of a change in the epoch that it was written in.
pub(in crate::store) fn rank_of(found: &ChangeRecord) -> Rank {
    let Serial { author, incarnation, .. } = found.serial;
    (found.chunk.actor() != Actor::new(author, incarnation), found.chunk.hash())
}

fn rank_of_stored(stored: &StoredChange) -> Option<Rank> {
    if stored.image.is_some() {
        return Some(FIXED);
    }
    Some(rank_of(&ChangeRecord::of(&Record::read(stored.record.shared()).ok()?)?.ok()?))
}

/// Lists the changes that are `misnamed` or lose to another with the same sequence number, and their descendants. A
/// merge removes these changes, but the WAL may still contain them.
pub(in crate::store) fn evicted(changes: &[(&Chunk, Rank)], misnamed: BTreeSet<Hash>) -> BTreeSet<Hash> {
    let mut evicted = misnamed;
    add_descendants(changes, &mut evicted);
    let mut numbered: BTreeMap<_, Vec<(Rank, Hash)>> = BTreeMap::new();
    for (chunk, rank) in changes.iter().filter(|(chunk, _)| !evicted.contains(&chunk.hash())) {
        numbered.entry(chunk.number()).or_default().push((*rank, chunk.hash()));
    }
    for mut candidates in numbered.into_values().filter(|candidates| candidates.len() > 1) {
        candidates.sort_unstable();
        evicted.extend(candidates.iter().map(|(_, hash)| *hash).filter(|hash| *hash != candidates[0].1));
    }
    add_descendants(changes, &mut evicted);
    evicted
}

/// Adds all descendants of the `evicted` changes to the set.
fn add_descendants(changes: &[(&Chunk, Rank)], evicted: &mut BTreeSet<Hash>) {
    while !evicted.is_empty() {
        let before = evicted.len();
        let is_child = |chunk: &Chunk| chunk.parents().any(|parent| evicted.contains(&parent));
        let more: Vec<Hash> =
            changes.iter().filter(|(chunk, _)| is_child(chunk)).map(|(chunk, _)| chunk.hash()).collect();
        evicted.extend(more);
        if evicted.len() == before {
            break;
        }
    }
}

impl Store {
    /// Merges a change, or its `image`, into the object's document. Returns the document before, unless the history
    /// stays linear, and after.
    pub(super) fn merged_document(
        &mut self,
        uid: Uid,
        found: &ChangeRecord,
        image: Option<&Chunk>,
    ) -> Result<(Option<Document>, Document), DocumentError> {
        let chunk = image.unwrap_or(&found.chunk).clone();
        let mut document = self.document(uid);
        if document.try_append(&chunk) {
            return Ok((None, document));
        }
        document.load();
        let rank = if image.is_some() { FIXED } else { rank_of(found) };
        let evicting = match document.merged(chunk.clone()) {
            Ok(merged) => return Ok((Some(document), merged)),
            Err(DocumentError::Equivocation(other)) if self.loses_to(uid, other, rank) => {
                let gone = document.load().descendants(other);
                let before = self.document_without(uid, &gone);
                before.merged(chunk).map(|merged| (gone, before, merged))
            }
            Err(error) => Err(error),
        };
        match evicting {
            Ok((gone, before, merged)) => {
                self.evict(uid, &gone, found.birth.as_ref());
                Ok((Some(before), merged))
            }
            Err(error) => {
                self.documents.put(uid, document);
                Err(error)
            }
        }
    }

    /// Returns whether the object's change `hash` loses to a change of rank `to` with the same sequence number.
    fn loses_to(&self, uid: Uid, hash: Hash, to: Rank) -> bool {
        let Some(object) = self.objects.get(&uid) else { return true };
        if object.epoch.as_ref().is_some_and(|epoch| epoch.begins_with(hash)) {
            return false;
        }
        let known = object.changes.iter().find(|stored| stored.hash == hash);
        known.and_then(rank_of_stored).is_none_or(|rank| to < rank)
    }

    fn document_without(&self, uid: Uid, gone: &BTreeSet<Hash>) -> Document {
        let Some(object) = self.objects.get(&uid) else { return Document::default() };
        let remaining = object.changes.iter().filter(|stored| !gone.contains(&stored.hash));
        let remaining = remaining.filter_map(|stored| Chunk::read(&stored.in_document()).ok());
        Document::of(&object.epoch.iter().flat_map(|epoch| epoch.chunks()).chain(remaining).collect::<Vec<_>>())
    }

    /// Removes changes from an object and recomputes its creation metadata from the remaining changes and `instead`.
    fn evict(&mut self, uid: Uid, gone: &BTreeSet<Hash>, instead: Option<&Birth>) {
        self.unindex_object(uid);
        self.epochs.forget_images();
        let Some(object) = self.objects.get_mut(&uid) else { return };
        let (evicted, stored): (Vec<StoredChange>, Vec<StoredChange>) =
            std::mem::take(&mut object.changes).into_iter().partition(|stored| gone.contains(&stored.hash));
        object.changes = stored;
        let births = object.changes.iter().filter_map(|stored| match Record::read(stored.record.shared()).ok()?.body {
            Body::Change { birth, .. } => birth,
            _ => None,
        });
        let epoch = object.epoch.as_ref();
        let decided = epoch.map_or(0, |epoch| epoch.decision.generation);
        let births = births.chain(instead.cloned()).chain(epoch.map(|epoch| epoch.birth.clone()));
        if let Some(birth) = births.reduce(|one, other| earlier_birth(&one, other)) {
            object.working.birth = Arc::new(birth);
        }
        object.working.spec_changes = decided + spec_changes(&object.changes);
        self.index_object(uid);
        for record in evicted.into_iter().filter_map(|stored| Record::read(stored.record.shared()).ok()) {
            self.refuse_change(&record, "its author, or the author of a dependency, reused a sequence number");
        }
    }
}
