//! Computes an epoch's base change. Nodes that hold the same changes compute the same bytes.

use std::collections::BTreeSet;

use skein_base::ids::Uid;

use crate::store::document::{Actor, Chunk, Document, Hash};
use crate::store::parts::{StoredChange, spec_changes};

use super::decision::Epoch;
use super::ids::Serial;

/// Maximum size of a base change, in bytes. A record is limited to 4 MiB and has other fields too.
const MAX_BASE_BYTES: usize = 3 << 20;

/// The starting state of an epoch.
pub(super) struct EpochBase {
    /// The change at which the previous document was compacted, identified by one of its records.
    pub heads: Vec<Serial>,
    /// The number of changes that touched the spec.
    pub generation: u64,
    /// The encoded base change.
    pub chunk: Vec<u8>,
}

/// Computes the base of an epoch that covers the `decided` changes on top of `former`.
///
/// Returns `None` if a change does not apply, the result is too large, or the history is forked. An epoch must start
/// from exactly the leaves that one author saw and validated, so that builds with different schemas get the same
/// result.
pub(in crate::store) fn compute_base(
    uid: Uid,
    number: u64,
    former: Option<&Epoch>,
    decided: &[StoredChange],
) -> Option<EpochBase> {
    let mut chunks: Vec<Chunk> = former.iter().flat_map(|former| former.chunks()).collect();
    let mut seen = BTreeSet::new();
    for stored in decided.iter().filter(|stored| seen.insert(stored.hash)) {
        chunks.push(Chunk::read(&stored.in_document()).ok()?);
    }
    let document = Document::of(&chunks);
    if document.is_forked() || !decided.iter().all(|stored| document.has(stored.hash)) {
        return None;
    }
    let tips: BTreeSet<Hash> = tips(former, decided)?.into_iter().collect();
    let at = decided.iter().filter(|stored| tips.contains(&stored.hash)).map(StoredChange::serial).min();
    let heads = match (at, former) {
        (Some(at), _) => vec![at],
        (None, Some(former)) => former.decision.heads.clone(),
        (None, None) => return None,
    };
    let generation = former.map_or(0, |former| former.decision.generation) + spec_changes(decided);
    let leaves = document.leaves().iter().map(|(path, leaf)| (path.clone(), Some(leaf.clone())));
    let chunk = Document::default().write_once(&Actor::of_epoch(uid, number, &heads), leaves.collect()).chunk;
    let is_valid = chunk.len() <= MAX_BASE_BYTES && Chunk::of_peer(&chunk).is_ok();
    is_valid.then_some(EpochBase { heads, generation, chunk })
}

/// Returns the heads among an epoch's changes, or `None` if a change cannot be parsed.
fn tips(epoch: Option<&Epoch>, changes: &[StoredChange]) -> Option<BTreeSet<Hash>> {
    let mut tips: BTreeSet<Hash> = epoch.iter().map(|epoch| epoch.mark.hash()).collect();
    tips.extend(changes.iter().map(|stored| stored.hash));
    for stored in changes {
        for parent in Chunk::read(&stored.in_document()).ok()?.parents() {
            tips.remove(&parent);
        }
    }
    Some(tips)
}

/// Returns the length of the longest prefix of `changes` that has a single head and can therefore be compacted.
pub(in crate::store) fn compactable_prefix(epoch: Option<&Epoch>, changes: &[StoredChange]) -> usize {
    let mut tips: BTreeSet<Hash> = epoch.iter().map(|epoch| epoch.mark.hash()).collect();
    let mut joined = 0;
    let mut seen = BTreeSet::new();
    for (at, stored) in changes.iter().enumerate() {
        let Ok(chunk) = Chunk::read(&stored.in_document()) else { break };
        if seen.insert(stored.hash) {
            for parent in chunk.parents() {
                tips.remove(&parent);
            }
            tips.insert(stored.hash);
        }
        if tips.len() == 1 {
            joined = at + 1;
        }
    }
    joined
}
