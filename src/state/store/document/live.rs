//! A loaded Automerge document that holds an object's intent as leaves.
//!
//! Writes always use a derived actor, never a random one, and changes carry no timestamp. Only uncompressed change
//! chunks are read and written, never saved documents or sync messages. A loaded document takes about 20 KB, so the
//! store keeps only the chunks and loads a document when `linear` cannot take a change.

use std::collections::BTreeSet;

use automerge::transaction::{CommitOptions, Transactable};
use automerge::{Automerge, Change, ChangeHash, ObjId, ROOT, ReadDoc, ScalarValue};

use super::chunk::{Actor, Chunk, DocumentError, LocalChange, scanned};
use super::guard::guarded;
use super::hash::Hash;
use super::leaves::{self, Delta, Leaf, Leaves};
use super::lineage::{Lineage, LineageError};
use super::scan::Scanned;

/// Maximum number of leaves in an object written by a user. The next two constants limit the leaves and bytes of a
/// document after merging several authors' changes.
pub const MAX_LEAVES: usize = 10_000;
pub(super) const MAX_MERGED_LEAVES: usize = 3 * MAX_LEAVES;
pub(super) const MAX_MERGED_BYTES: usize = 8 << 20;
/// Documents with more bytes or changes than this skip the save-and-load check after each merge.
const MAX_RELOAD_BYTES: usize = 4 << 20;
const MAX_RELOAD_CHANGES: usize = 2_048;

/// A loaded document.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub(super) doc: Automerge,
    leaves: Leaves,
    lineage: Lineage,
    /// The total size of all changes, in bytes.
    pub(super) bytes: usize,
    changes: usize,
}

impl Default for Loaded {
    fn default() -> Self {
        Self { doc: Automerge::new(), leaves: Leaves::new(), lineage: Lineage::default(), bytes: 0, changes: 0 }
    }
}

impl Loaded {
    /// Loads a document from its changes, given in any order. Changes that do not apply or whose parents are missing
    /// are skipped; check with [`Loaded::has`].
    pub fn of(chunks: &[Chunk]) -> Self {
        let mut document = Self::default();
        if document.apply(chunks.iter().cloned()).is_ok() {
            return document;
        }
        // The batch failed. Apply the changes one at a time and skip those that fail.
        let one_more = |document: Self, chunk: &Chunk| document.merged(chunk.clone()).unwrap_or(document);
        chunks.iter().fold(Self::default(), one_more)
    }

    /// Returns a copy of the document with a peer's change applied. The copy must survive a save and load. `self` is
    /// never modified, whatever the change contains.
    ///
    /// # Errors
    /// [`DocumentError::Refused`] if the change does not apply, or [`DocumentError::Equivocation`] if another change
    /// has the same actor and sequence number.
    pub fn merged(&self, chunk: Chunk) -> Result<Self, DocumentError> {
        let refused = |reason: &str| DocumentError::Refused(reason.to_owned());
        let change = chunk.into_change()?;
        self.lineage.check(&change).map_err(|error| match error {
            LineageError::Equivocation(other) => DocumentError::Equivocation(other),
            LineageError::Invalid(reason) => refused(reason),
        })?;
        guarded(|| self.check_preds(&change)).map_err(DocumentError::Refused)??;
        let mut copy = self.clone();
        copy.apply_changes(&[change])?;
        if copy.leaves.len() > MAX_MERGED_LEAVES || leaves::size(&copy.leaves) > MAX_MERGED_BYTES {
            return Err(refused("the object would be too large"));
        }
        if copy.bytes > MAX_RELOAD_BYTES || copy.changes > MAX_RELOAD_CHANGES {
            return Ok(copy);
        }
        let reloaded = guarded(|| Automerge::load(&copy.doc.save_nocompress()).map(|doc| leaves_of(&doc)));
        match reloaded {
            Ok(Ok(leaves)) if leaves == copy.leaves => Ok(copy),
            Ok(Ok(_)) => Err(refused("the document changes when saved")),
            Ok(Err(e)) => Err(DocumentError::Refused(e.to_string())),
            Err(e) => Err(DocumentError::Refused(e)),
        }
    }

    /// Checks that a change overwrites only values that existed under the same key at its parents.
    fn check_preds(&self, change: &Change) -> Result<(), DocumentError> {
        let Scanned { actors, ops, .. } = scanned(change.raw_bytes())?;
        let (heads, doc) = (change.deps(), &self.doc);
        let at_heads = BTreeSet::from_iter(doc.get_heads()) == heads.iter().copied().collect();
        for op in ops.iter().filter(|op| !op.preds.is_empty()) {
            let values = if at_heads { doc.get_all(ROOT, op.key) } else { doc.get_all_at(ROOT, op.key, heads) };
            let values = values.map_err(|e| DocumentError::Refused(e.to_string()))?;
            let existed = |(number, actor): &(u64, usize)| {
                values
                    .iter()
                    .any(|(_, id)| matches!(id, ObjId::Id(n, a, _) if n == number && a.to_bytes() == actors[*actor]))
            };
            if !op.preds.iter().all(existed) {
                return Err(DocumentError::Refused("it overwrites a value that does not exist".into()));
            }
        }
        Ok(())
    }

    pub(in crate::store) fn apply(&mut self, chunks: impl IntoIterator<Item = Chunk>) -> Result<(), DocumentError> {
        self.apply_changes(&chunks.into_iter().map(Chunk::into_change).collect::<Result<Vec<_>, _>>()?)
    }

    fn apply_changes(&mut self, changes: &[Change]) -> Result<(), DocumentError> {
        let doc = &mut self.doc;
        let applied = guarded(|| doc.apply_changes(changes.iter().cloned()).map(|()| leaves_of(doc)));
        self.leaves = applied.map_err(DocumentError::Refused)?.map_err(|e| DocumentError::Refused(e.to_string()))?;
        self.track(changes);
        Ok(())
    }

    fn track(&mut self, changes: &[Change]) {
        self.lineage.add(changes);
        self.changes += changes.len();
        self.bytes += changes.iter().map(|change| change.raw_bytes().len()).sum::<usize>();
    }

    /// Returns a change and all of its descendants.
    pub fn descendants(&self, hash: Hash) -> BTreeSet<Hash> {
        self.lineage.descendants(hash)
    }

    /// Returns the leaves.
    pub fn leaves(&self) -> &Leaves {
        &self.leaves
    }

    /// Returns the leaves as of `heads`.
    pub fn leaves_at(&self, heads: &[Hash]) -> Leaves {
        let heads: Vec<ChangeHash> = heads.iter().map(|hash| ChangeHash(*hash)).collect();
        if heads.is_empty() { Leaves::new() } else { leaves_in(self.doc.map_range_at(ROOT, .., &heads)) }
    }

    /// Returns whether the document contains a change.
    pub fn has(&self, hash: Hash) -> bool {
        self.doc.get_change_meta_by_hash(&ChangeHash(hash)).is_some()
    }

    /// Writes `delta`, which may be empty, as one local change.
    pub fn write(&mut self, actor: &Actor, delta: Delta) -> LocalChange {
        self.doc.set_actor(actor.0.clone());
        if delta.is_empty() {
            self.doc.empty_commit(CommitOptions::default());
            return self.last_written();
        }
        let mut tx = self.doc.transaction();
        for (path, leaf) in &delta {
            match leaf {
                Some(leaf) => tx.put(ROOT, path.as_str(), scalar(leaf)).expect("the root map accepts any scalar"),
                None => tx.delete(ROOT, path.as_str()).expect("an existing leaf can be deleted"),
            }
        }
        tx.commit();
        leaves::apply(&mut self.leaves, delta);
        self.last_written()
    }

    fn last_written(&mut self) -> LocalChange {
        let change = self.doc.get_last_local_change().expect("a change was just committed");
        self.track(std::slice::from_ref(&change));
        let parents = change.deps().iter().map(|hash| hash.0).collect();
        LocalChange { chunk: change.raw_bytes().to_vec(), hash: change.hash().0, parents }
    }
}

fn scalar(leaf: &Leaf) -> ScalarValue {
    match leaf {
        Leaf::Null => ScalarValue::Null,
        Leaf::Bool(b) => ScalarValue::Boolean(*b),
        Leaf::Int(n) => ScalarValue::Int(*n),
        Leaf::Uint(n) => ScalarValue::Uint(*n),
        Leaf::Float(n) => ScalarValue::F64(*n),
        Leaf::Text(text) => ScalarValue::Str(text.as_str().into()),
        Leaf::Json(json) => ScalarValue::Bytes(json.clone()),
    }
}

fn leaves_of(doc: &Automerge) -> Leaves {
    leaves_in(doc.map_range(ROOT, ..))
}

/// Collects the leaves from a range over the document's root map.
pub(super) fn leaves_in(items: automerge::iter::MapRange<'_>) -> Leaves {
    let leaf = |item: automerge::iter::MapRangeItem<'_>| {
        Some((item.key.into_owned(), leaf_of(item.value.into_value().into_scalar().ok()?)?))
    };
    items.filter_map(leaf).collect()
}

/// Converts a scalar of a loaded document to a leaf, as `chunk::leaf_in` does for an encoded change.
pub(super) fn leaf_of(value: ScalarValue) -> Option<Leaf> {
    Some(match value {
        ScalarValue::Null => Leaf::Null,
        ScalarValue::Boolean(b) => Leaf::Bool(b),
        ScalarValue::Int(n) => Leaf::Int(n),
        ScalarValue::Uint(n) => Leaf::Uint(n),
        ScalarValue::F64(n) => Leaf::Float(n),
        ScalarValue::Str(text) => Leaf::Text(text.to_string()),
        ScalarValue::Bytes(json) => Leaf::Json(json),
        ScalarValue::Counter(_) | ScalarValue::Timestamp(_) | ScalarValue::Unknown { .. } => return None,
    })
}
