//! A document that is loaded into Automerge only once its history stops being linear.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::chunk::{Actor, Chunk, DocumentError, LocalChange, MAX_COST};
use super::hash::Hash;
use super::leaves::{Delta, Leaf, Leaves, leaf_size};
use super::linear::Linear;
use super::live::Loaded;
use super::ranked;
use super::scan::{MAX_ACTORS, MAX_PARENTS};

/// Maximum total [`leaf_size`] of a local change. It is more than any new object has, and leaves a quarter of a record
/// for the rest.
const MAX_CHANGE_BYTES: usize = 3 << 20;

/// An object's document. Both forms write the same bytes and hold the same leaves.
#[derive(Clone, Debug)]
pub enum Document {
    /// A single chain of changes.
    Linear(Linear),
    /// Any history.
    Loaded(Box<Loaded>),
}

impl Default for Document {
    fn default() -> Self {
        Self::Linear(Linear::default())
    }
}

impl Document {
    /// Builds a document from its changes, given in any order. Changes that do not apply or whose parents are missing
    /// are skipped; check with [`Document::has`].
    pub fn of(chunks: &[Chunk]) -> Self {
        let mut document = Self::default();
        if chunks.iter().all(|chunk| document.try_append(chunk)) {
            return document;
        }
        Self::Loaded(Box::new(Loaded::of(chunks)))
    }

    /// Applies a peer's change if it continues a linear history. Otherwise returns `false` and changes nothing, and
    /// [`Document::merged`] decides.
    pub fn try_append(&mut self, chunk: &Chunk) -> bool {
        match self {
            Self::Linear(linear) => linear.append(chunk).is_some(),
            Self::Loaded(_) => false,
        }
    }

    /// Returns a copy of the document into which Automerge has merged a peer's change.
    ///
    /// # Errors
    /// Same as [`Loaded::merged`].
    pub fn merged(&self, chunk: Chunk) -> Result<Self, DocumentError> {
        Ok(Self::Loaded(Box::new(self.loaded().merged(chunk)?)))
    }

    /// Returns the document as Automerge holds it. Each call loads a linear one again.
    pub fn loaded(&self) -> Cow<'_, Loaded> {
        match self {
            Self::Linear(linear) => Cow::Owned(Loaded::of(&linear.chunks)),
            Self::Loaded(loaded) => Cow::Borrowed(loaded),
        }
    }

    /// Loads the document into Automerge and keeps it there.
    pub fn load(&mut self) -> &mut Loaded {
        if let Self::Linear(linear) = self {
            *self = Self::Loaded(Box::new(Loaded::of(&linear.chunks)));
        }
        let Self::Loaded(loaded) = self else { unreachable!("it was just loaded") };
        loaded
    }

    /// Returns the leaves.
    pub fn leaves(&self) -> &Leaves {
        match self {
            Self::Linear(linear) => &linear.leaves,
            Self::Loaded(loaded) => loaded.leaves(),
        }
    }

    /// Returns the total size of all changes, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Linear(linear) => linear.bytes,
            Self::Loaded(loaded) => loaded.bytes,
        }
    }

    /// Returns whether the document contains a change.
    pub fn has(&self, hash: Hash) -> bool {
        match self {
            Self::Linear(linear) => linear.has(hash),
            Self::Loaded(loaded) => loaded.has(hash),
        }
    }

    /// Returns whether the document has concurrent changes that no later change has joined.
    pub fn is_forked(&self) -> bool {
        matches!(self, Self::Loaded(loaded) if loaded.is_forked())
    }

    /// Returns whether peers would accept the changes that lead to `target`. Splitting helps neither with too many heads
    /// nor with too many concurrent values of one leaf.
    pub fn can_write(&self, target: &Leaves) -> bool {
        let Self::Loaded(loaded) = self else { return true };
        // The actor's previous change is a parent too.
        loaded.doc.get_heads().len() < MAX_PARENTS
            && ranked::diff(loaded.leaves(), target, None)
                .iter()
                .all(|(path, _)| loaded.authors(path).len() <= MAX_ACTORS)
    }

    /// Returns how many leading entries of `delta` fit into one change, whose cost, actors and size peers limit. The
    /// result is at least one.
    pub fn affordable(&self, delta: &Delta) -> usize {
        let (mut cost, mut bytes, mut actors) = (0, 0, BTreeSet::new());
        let within = delta.iter().take_while(|(path, leaf)| {
            let overwritten = match self {
                Self::Linear(linear) => Vec::from_iter(linear.author(path)),
                Self::Loaded(loaded) => loaded.authors(path),
            };
            cost += 1 + 5 * overwritten.len();
            bytes += leaf_size(path, leaf.as_ref().unwrap_or(&Leaf::Null));
            actors.extend(overwritten);
            cost <= MAX_COST && bytes <= MAX_CHANGE_BYTES && actors.len() <= MAX_ACTORS
        });
        within.count().max(1)
    }

    /// Writes `delta` as one local change. Returns `None` if `delta` is empty.
    pub fn write(&mut self, actor: &Actor, delta: Delta) -> Option<LocalChange> {
        (!delta.is_empty()).then(|| self.commit(actor, delta))
    }

    /// Writes `delta` as one change, or as several if it is too large for one.
    pub fn write_all(&mut self, actor: &Actor, mut delta: Delta) -> Vec<LocalChange> {
        let mut changes = Vec::new();
        while changes.is_empty() || !delta.is_empty() {
            let rest = delta.split_off(self.affordable(&delta).min(delta.len()));
            changes.push(self.commit(actor, std::mem::replace(&mut delta, rest)));
        }
        changes
    }

    /// Returns the changes that [`Document::write_all`] would write.
    pub fn draft(&self, actor: &Actor, delta: Delta) -> Vec<LocalChange> {
        if let Self::Linear(linear) = self
            && self.affordable(&delta) >= delta.len()
            && let Some(chunk) = linear.draft(actor, &delta)
        {
            return vec![LocalChange::of(&chunk)];
        }
        self.clone().write_all(actor, delta)
    }

    /// Writes exactly one change for `delta`, which is empty if nothing differs.
    pub fn write_once(&mut self, actor: &Actor, mut delta: Delta) -> LocalChange {
        delta.retain(|(path, leaf)| self.leaves().get(path) != leaf.as_ref());
        self.commit(actor, delta)
    }

    /// Writes a change without operations.
    pub fn write_empty(&mut self, actor: &Actor) -> LocalChange {
        self.commit(actor, Delta::new())
    }

    fn commit(&mut self, actor: &Actor, delta: Delta) -> LocalChange {
        let written = match self {
            Self::Linear(linear) => linear.write(actor, delta),
            Self::Loaded(_) => Err(delta),
        };
        match written {
            Ok(chunk) => LocalChange::of(&chunk),
            Err(delta) => self.load().write(actor, delta),
        }
    }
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
        let loaded = Loaded::of(std::slice::from_ref(&chunk));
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
        assert!(Chunk::read(&a.loaded().doc.save()).is_err());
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
    fn a_leaf_with_too_many_concurrent_values_cannot_be_overwritten() {
        let (mut chunks, run) = (Vec::new(), |n| Actor::new(NodeId([1; 32]), n));
        let read = |written: LocalChange| Chunk::read(&written.chunk).unwrap();
        chunks.extend((0..=MAX_ACTORS as u64).map(|n| read(Document::default().write_once(&run(n), put("/x", "1")))));
        // Joining some of the heads keeps all values.
        chunks.push(read(Document::of(&chunks[..10]).write_empty(&actor(2))));
        let mut document = Document::of(&chunks);
        assert!(document.can_write(document.leaves()) && !document.can_write(&Leaves::new()));
        assert!(Chunk::of_peer(&document.write_once(&actor(2), vec![("/x".into(), None)]).chunk).is_err());
    }

    #[test]
    fn equal_writes_by_equal_actors_are_equal_bytes() {
        let write = || Document::default().write(&actor(1), put("/x", "1"));
        assert_eq!(write(), write());
    }
}
