//! Builds an object's document from its records, which may belong to different epochs.

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_base::ids::Uid;
use skein_packed::Packed;

use crate::store::document::{Chunk, Document, Hash, Leaves};
use crate::store::intake::{Rank, earlier_birth, evict, evicted, winning_birth};
use crate::store::parts::{Birth, StoredChange, spec_changes};

use super::decision::{Coverage, Epoch};
use super::images::{ChangeRecord, ImageBuilder, ImageError};

/// An object's history, assembled from its records.
#[derive(Debug)]
pub struct Assembled {
    /// The winning epoch.
    pub epoch: Option<Arc<Epoch>>,
    /// The object's creation metadata, if the epoch or a change carries it.
    pub birth: Option<Birth>,
    /// The document.
    pub document: Document,
    /// The leaves of a document with a single change. This is the common case, and `document` is not loaded for it.
    pub sole: Option<Leaves>,
    /// The changes in the document.
    pub changes: Vec<StoredChange>,
    /// The retained records of the previous epoch.
    pub former: Vec<Packed>,
    /// The number of changes that touched the spec.
    pub spec_changes: u64,
    /// The changes that could not be placed, by index in the input.
    pub unplaced: Vec<(usize, ImageError)>,
}

/// Builds the document from the changes in `found`, given in any order, in the highest of `epochs`.
pub fn assemble(uid: Uid, epochs: Vec<Epoch>, found: &[ChangeRecord]) -> Assembled {
    let misnamed = misnamed(uid, &epochs, found);
    let is_valid = |epoch: &Epoch| !misnamed.contains(&epoch.name.hash);
    let epochs: Vec<Arc<Epoch>> = epochs.into_iter().filter(is_valid).map(Arc::new).collect();
    let epoch = epochs.iter().reduce(|one, other| if other.wins_over(one) { other } else { one }).cloned();
    let mut out = Assembled {
        spec_changes: epoch.as_ref().map_or(0, |epoch| epoch.decision.generation),
        birth: epoch.as_ref().map(|epoch| epoch.birth.clone()),
        epoch,
        document: Document::default(),
        sole: None,
        changes: Vec::new(),
        former: Vec::new(),
        unplaced: Vec::new(),
    };
    if let (None, [found]) = (&out.epoch, found)
        && let (Some(_), None, Some(leaves)) = (&found.birth, found.base, found.chunk.sole_leaves())
    {
        out.sole = Some(leaves);
        out.keep(found, None);
        out.spec_changes = u64::from(found.spec);
        return out;
    }
    let mut seen = BTreeSet::new();
    let mut todo: Vec<usize> = (0..found.len()).filter(|at| seen.insert(&found[*at].record)).collect();
    let mut late = Vec::new();
    if let Some(epoch) = out.epoch.clone() {
        let before = epoch.decision.former.and_then(|hash| epochs.iter().find(|e| e.name.hash == hash));
        out.former.extend(before.map(|before| before.record.clone()));
        out.skip_covered(&epoch, before.map(Arc::as_ref), found, &mut todo);
        todo.retain(|at| found[*at].base == Some(epoch.name) || !misnamed.contains(&found[*at].chunk.hash()));
        late = out.rebase_late(uid, &epoch, found, &mut todo);
    }
    out.fill(&late, found, &todo, misnamed);
    out
}

/// Lists the changes and epochs (by base change hash) that give the object a different name than the winning one.
fn misnamed(uid: Uid, epochs: &[Epoch], found: &[ChangeRecord]) -> BTreeSet<Hash> {
    let births = |first: bool| {
        let of_found = found.iter().filter(move |found| found.base.is_none() == first);
        of_found.filter_map(|found| Some((found.chunk.hash(), found.birth.clone()?)))
    };
    let mut all: Vec<(Hash, Birth)> = births(true).collect();
    all.extend(epochs.iter().map(|epoch| (epoch.name.hash, epoch.birth.clone())));
    let (birth, mut misnamed) = winning_birth(uid, &all);
    let other = |(_, later): &(Hash, Birth)| birth.is_none_or(|birth| birth.key != later.key);
    misnamed.extend(births(false).filter(other).map(|(hash, _)| hash));
    misnamed
}

impl Assembled {
    /// Removes from `todo` the changes that the base change covers. Those that the previous epoch did not cover are
    /// retained in `former`.
    fn skip_covered(&mut self, epoch: &Epoch, before: Option<&Epoch>, found: &[ChangeRecord], todo: &mut Vec<usize>) {
        todo.retain(|at| {
            let change = &found[*at];
            match epoch.coverage(change.serial) {
                _ if change.base == Some(epoch.name) => true,
                Coverage::Late => true,
                Coverage::TooLate => {
                    self.unplaced.push((*at, ImageError::TooLate));
                    false
                }
                Coverage::Covered => {
                    if before.is_none_or(|before| before.coverage(change.serial) != Coverage::Covered) {
                        self.former.push(Packed::from(&change.record));
                    }
                    false
                }
            }
        });
    }

    /// Computes images for changes from other epochs, repeating until no more can be placed.
    fn rebase_late(
        &mut self,
        uid: Uid,
        epoch: &Arc<Epoch>,
        found: &[ChangeRecord],
        todo: &mut Vec<usize>,
    ) -> Vec<(usize, Chunk)> {
        let mut late: Vec<(usize, ImageError)> = Vec::new();
        todo.retain(|at| {
            let own = found[*at].base == Some(epoch.name);
            if !own {
                late.push((*at, ImageError::Missing));
            }
            own
        });
        if late.is_empty() {
            return Vec::new();
        }
        let mut images = ImageBuilder::new(uid, Arc::clone(epoch), &[]);
        let mut built_images = Vec::new();
        loop {
            let before = late.len();
            late.retain_mut(|(at, reason)| match images.image(&found[*at]) {
                Ok(image) => {
                    images.add(found[*at].serial, image.clone());
                    built_images.push((*at, image));
                    false
                }
                Err(error) => {
                    *reason = error;
                    true
                }
            });
            if late.len() == before {
                self.unplaced.extend(late);
                return built_images;
            }
        }
    }

    /// Builds the document from the images and the epoch's own changes, skipping those that cannot be placed.
    fn fill(&mut self, late: &[(usize, Chunk)], found: &[ChangeRecord], own: &[usize], misnamed: BTreeSet<Hash>) {
        let initial_chunks: Vec<Chunk> = self.epoch.iter().flat_map(|epoch| epoch.chunks()).collect();
        let fixed = initial_chunks.iter().chain(late.iter().map(|(_, image)| image)).map(|chunk| (chunk, evict::FIXED));
        let ranked = own.iter().map(|at| (&found[*at].chunk, evict::rank_of(&found[*at])));
        let all: Vec<(&Chunk, Rank)> = fixed.chain(ranked).collect();
        let evicted_hashes = evicted(&all, misnamed);
        let mut seen = evicted_hashes.clone();
        let chunks: Vec<Chunk> =
            all.iter().filter(|(chunk, _)| seen.insert(chunk.hash())).map(|(chunk, _)| (*chunk).clone()).collect();
        self.document = Document::of(&chunks);
        let decided = self.spec_changes;
        for (at, image) in late.iter().map(|(at, image)| (at, Some(image))).chain(own.iter().map(|at| (at, None))) {
            let hash = image.map_or_else(|| found[*at].chunk.hash(), Chunk::hash);
            if evicted_hashes.contains(&hash) {
                // The WAL may still contain evicted changes.
            } else if self.document.has(hash) {
                self.keep(&found[*at], image);
            } else {
                self.unplaced.push((*at, ImageError::Missing));
            }
        }
        self.spec_changes = decided + spec_changes(&self.changes);
    }

    fn keep(&mut self, found: &ChangeRecord, image: Option<&Chunk>) {
        self.changes.push(found.to_stored(image));
        if let Some(birth) = found.birth.clone() {
            self.birth = Some(match &self.birth {
                Some(known) => earlier_birth(known, birth),
                None => birth,
            });
        }
    }
}
