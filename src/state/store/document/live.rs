//! A loaded Automerge document that holds an object's intent as leaves.
//!
//! Writes always use a derived actor, never a random one, and changes carry no timestamp. Only uncompressed change
//! chunks are read and written, never saved documents or sync messages. A loaded document takes about 20 KB, so the
//! store keeps only the chunks and loads a document when it is changed or merged. `cache` then keeps it for a while.

use std::collections::BTreeSet;

use automerge::transaction::{CommitOptions, Transactable};
use automerge::{Automerge, Change, ChangeHash, ObjId, ROOT, ReadDoc, ScalarValue};

use super::chunk::{Actor, Chunk, DocumentError, MAX_COST, scanned};
use super::guard::guarded;
use super::hash::Hash;
use super::leaves::{self, Delta, Leaf, Leaves};
use super::lineage::{Lineage, LineageError};
use super::scan::Scanned;

/// Maximum number of leaves in an object written by a user. The next two constants limit the leaves and bytes of a
/// document after merging several authors' changes.
pub const MAX_LEAVES: usize = 10_000;
const MAX_MERGED_LEAVES: usize = 3 * MAX_LEAVES;
const MAX_MERGED_BYTES: usize = 8 << 20;
/// Documents with more bytes or changes than this skip the save-and-load check after each merge.
const MAX_RELOAD_BYTES: usize = 4 << 20;
const MAX_RELOAD_CHANGES: usize = 2_048;

/// A change written by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalChange {
    /// The encoded change.
    pub chunk: Vec<u8>,
    /// The change's hash.
    pub hash: Hash,
}

/// A loaded document.
#[derive(Clone, Debug)]
pub struct Document {
    pub(super) doc: Automerge,
    leaves: Leaves,
    lineage: Lineage,
    /// The total size of all changes, in bytes.
    pub(super) bytes: usize,
    changes: usize,
}

impl Default for Document {
    fn default() -> Self {
        Self { doc: Automerge::new(), leaves: Leaves::new(), lineage: Lineage::default(), bytes: 0, changes: 0 }
    }
}

impl Document {
    /// Loads a document from its changes, given in any order. Changes that do not apply or whose parents are missing
    /// are skipped; check with [`Document::has`].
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
        self.lineage.check(&chunk.change).map_err(|error| match error {
            LineageError::Equivocation(other) => DocumentError::Equivocation(other),
            LineageError::Invalid(reason) => refused(reason),
        })?;
        guarded(|| self.check_preds(&chunk.change)).map_err(DocumentError::Refused)??;
        let mut copy = self.clone();
        copy.apply([chunk])?;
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
        let Scanned { actors, ops } = scanned(change.raw_bytes())?;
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
        let changes: Vec<Change> = chunks.into_iter().map(|chunk| chunk.change).collect();
        let doc = &mut self.doc;
        let applied = guarded(|| doc.apply_changes(changes.iter().cloned()).map(|()| leaves_of(doc)));
        self.leaves = applied.map_err(DocumentError::Refused)?.map_err(|e| DocumentError::Refused(e.to_string()))?;
        self.track(&changes);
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

    /// Returns how many leading entries of `delta` fit into one change without exceeding the cost that peers accept.
    /// The result is at least one.
    pub fn affordable(&self, delta: &Delta) -> usize {
        let mut cost = 0;
        let within = |(path, _): &&(String, Option<Leaf>)| {
            let replaced = self.doc.get_all(ROOT, path.as_str()).map_or(0, |values| values.len());
            cost += 1 + 5 * replaced;
            cost <= MAX_COST
        };
        delta.iter().take_while(within).count().max(1)
    }

    /// Writes `delta` as one local change. Returns `None` if `delta` is empty.
    pub fn write(&mut self, actor: &Actor, delta: Delta) -> Option<LocalChange> {
        if delta.is_empty() {
            return None;
        }
        self.doc.set_actor(actor.0.clone());
        let mut tx = self.doc.transaction();
        for (path, leaf) in &delta {
            match leaf {
                Some(leaf) => tx.put(ROOT, path.as_str(), scalar(leaf)).expect("the root map accepts any scalar"),
                None => tx.delete(ROOT, path.as_str()).expect("an existing leaf can be deleted"),
            }
        }
        tx.commit();
        leaves::apply(&mut self.leaves, delta);
        Some(self.last_written())
    }

    /// Writes exactly one change for `delta`, which is empty if nothing differs.
    pub fn write_once(&mut self, actor: &Actor, mut delta: Delta) -> LocalChange {
        delta.retain(|(path, leaf)| self.leaves.get(path) != leaf.as_ref());
        self.write(actor, delta).unwrap_or_else(|| self.write_empty(actor))
    }

    /// Writes a change without operations.
    pub fn write_empty(&mut self, actor: &Actor) -> LocalChange {
        self.doc.set_actor(actor.0.clone());
        self.doc.empty_commit(CommitOptions::default());
        self.last_written()
    }

    fn last_written(&mut self) -> LocalChange {
        let change = self.doc.get_last_local_change().expect("a change was just committed");
        self.track(std::slice::from_ref(&change));
        LocalChange { chunk: change.raw_bytes().to_vec(), hash: change.hash().0 }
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

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;

    use super::*;

    fn actor(n: u8) -> Actor {
        Actor::new(NodeId([n; 32]), 1)
    }

    fn put(path: &str, text: &str) -> Delta {
        vec![(path.into(), Some(Leaf::Text(text.into())))]
    }

    fn text(document: &Document, path: &str) -> Option<String> {
        match document.leaves().get(path) {
            Some(Leaf::Text(text)) => Some(text.clone()),
            _ => None,
        }
    }

    #[test]
    fn changes_merge_in_any_order() {
        let mut a = Document::default();
        let first = Chunk::read(&a.write(&actor(1), put("/x", "1")).unwrap().chunk).unwrap();
        let mut b = Document::of(std::slice::from_ref(&first));
        let on_a = Chunk::read(&a.write(&actor(1), put("/y", "a")).unwrap().chunk).unwrap();
        let on_b = Chunk::read(&b.write(&actor(2), put("/z", "b")).unwrap().chunk).unwrap();
        assert_eq!(on_a.parents().collect::<Vec<_>>(), [first.hash()]);
        let a = a.merged(on_b.clone()).unwrap();
        let b = b.merged(on_a.clone()).unwrap();
        assert_eq!(a.leaves(), b.leaves());
        assert_eq!((text(&a, "/y").as_deref(), text(&a, "/z").as_deref()), (Some("a"), Some("b")));
        let again = Document::of(&[on_b, on_a, first]);
        assert_eq!(again.leaves(), a.leaves());
    }

    #[test]
    fn a_change_without_its_parent_is_left_out() {
        let mut a = Document::default();
        a.write(&actor(1), put("/x", "1"));
        let second = Chunk::read(&a.write(&actor(1), put("/x", "2")).unwrap().chunk).unwrap();
        let b = Document::of(std::slice::from_ref(&second));
        assert!(!b.has(second.hash()));
        assert!(b.leaves().is_empty());
    }

    #[test]
    fn the_leaves_of_a_sole_change_are_those_of_its_document() {
        let leaves = [
            Leaf::Null,
            Leaf::Bool(false),
            Leaf::Bool(true),
            Leaf::Int(i64::MIN),
            Leaf::Int(-1),
            Leaf::Int(i64::MAX),
            Leaf::Uint(u64::MAX),
            Leaf::Float(-0.0),
            Leaf::Float(1.5e300),
            Leaf::Text(String::new()),
            Leaf::Text("ünï".into()),
            Leaf::Json(b"[]".to_vec()),
            Leaf::Json(Vec::new()),
        ];
        let delta: Delta = leaves.into_iter().enumerate().map(|(n, leaf)| (format!("/{n:02}"), Some(leaf))).collect();
        let mut document = Document::default();
        let chunk = Chunk::read(&document.write(&actor(1), delta).unwrap().chunk).unwrap();
        let loaded = Document::of(std::slice::from_ref(&chunk));
        assert_eq!(loaded.leaves().len(), 13);
        assert_eq!(chunk.sole_leaves().as_ref(), Some(loaded.leaves()));
        let next = Chunk::read(&document.write(&actor(1), put("/x", "1")).unwrap().chunk).unwrap();
        assert_eq!(next.sole_leaves(), None, "the change has a parent");
        let nothing = Chunk::read(&Document::default().write_empty(&actor(1)).chunk).unwrap();
        assert_eq!(nothing.sole_leaves(), Some(Leaves::new()));
    }

    #[test]
    fn documents_and_damaged_chunks_are_refused() {
        let mut a = Document::default();
        let chunk = a.write(&actor(1), put("/x", &"long ".repeat(100))).unwrap().chunk;
        assert!(Chunk::read(&a.doc.save()).is_err());
        for at in 0..chunk.len() {
            let mut bad = chunk.clone();
            bad[at] ^= 0x40;
            let taken = Chunk::read(&bad).and_then(|c| Document::default().merged(c));
            assert!(taken.is_err() || !taken.unwrap().has(Chunk::read(&chunk).unwrap().hash()), "byte {at}");
        }
        let compressed = automerge::Change::try_from(&chunk[..]).unwrap().bytes().into_owned();
        assert_ne!(compressed, chunk);
        assert!(Chunk::read(&compressed).is_err());
    }

    #[test]
    fn equal_writes_by_equal_actors_are_equal_bytes() {
        let write = || Document::default().write(&actor(1), put("/x", "1"));
        assert_eq!(write(), write());
    }
}
