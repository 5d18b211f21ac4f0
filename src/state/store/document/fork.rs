//! Inspects the concurrent branches of a document.
//!
//! A document is *forked* while it has more than one head, that is, no change depends on all the others. The next write
//! joins the branches.

use automerge::{ROOT, ReadDoc, Value};

use super::chunk::Actor;
use super::guard::guarded;
use super::hash::Hash;
use super::leaves::{Leaf, Leaves};
use super::live::{Loaded, leaf_of, leaves_in};

/// Maximum number of branches examined. Only a cluster split into more partitions than this produces more.
const MAX_BRANCHES: usize = 16;

/// One branch of a forked document.
#[derive(Clone, Debug)]
pub struct Branch {
    /// The branch's last change.
    pub head: Hash,
    /// The document's contents at `head`.
    pub leaves: Leaves,
}

/// A value that lost to a concurrent write of the same leaf.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldConflict {
    /// The leaf's path.
    pub path: String,
    /// The winning value.
    pub kept: Leaf,
    /// The losing value.
    pub lost: Leaf,
    /// The actor that wrote the losing value.
    pub loser: Actor,
}

impl Loaded {
    /// Returns whether the document has concurrent changes that no later change has joined.
    pub fn is_forked(&self) -> bool {
        self.doc.get_heads().len() > 1
    }

    /// Lists the branches, last writer (highest operation counter) first. The order is the same on every node.
    pub fn branches(&self) -> Vec<Branch> {
        let written =
            |head: &automerge::ChangeHash| self.doc.get_change_by_hash(head).map_or(0, |change| change.max_op());
        let mut heads: Vec<_> = self.doc.get_heads().into_iter().map(|head| (written(&head), head)).collect();
        heads.sort_unstable_by(|one, other| other.cmp(one));
        let branch = |(_, head): &(u64, automerge::ChangeHash)| {
            let leaves = guarded(|| leaves_in(self.doc.map_range_at(ROOT, .., &[*head]))).ok()?;
            Some(Branch { head: head.0, leaves })
        };
        heads.iter().take(MAX_BRANCHES).filter_map(branch).collect()
    }

    /// Lists the values that lost to concurrent writes.
    pub fn conflicts(&self) -> Vec<FieldConflict> {
        let contested = self.doc.map_range(ROOT, ..).filter(|item| item.conflict);
        let paths: Vec<String> = contested.map(|item| item.key.into_owned()).collect();
        let all = |path: String| {
            let kept = self.leaves().get(&path)?.clone();
            let values = self.doc.get_all(ROOT, path.as_str()).ok()?.into_iter();
            let to_conflict = move |(value, id): (Value<'_>, automerge::ObjId)| {
                let lost = leaf_of(value.into_scalar().ok()?).filter(|lost| *lost != kept)?;
                Some(FieldConflict { path: path.clone(), kept: kept.clone(), lost, loser: actor_of(&id)? })
            };
            Some(values.filter_map(to_conflict).collect::<Vec<_>>())
        };
        guarded(|| paths.into_iter().filter_map(all).flatten().collect()).unwrap_or_default()
    }

    /// Returns the actor of each concurrent value of a leaf.
    pub fn authors(&self, path: &str) -> Vec<Actor> {
        self.doc.get_all(ROOT, path).into_iter().flatten().filter_map(|(_, id)| actor_of(&id)).collect()
    }

    /// Returns the actor that wrote a leaf's current value.
    pub fn author(&self, path: &str) -> Option<Actor> {
        let (_, id) = guarded(|| self.doc.get(ROOT, path)).ok()?.ok()??;
        actor_of(&id)
    }
}

fn actor_of(id: &automerge::ObjId) -> Option<Actor> {
    match id {
        automerge::ObjId::Id(_, actor, _) => Some(Actor(actor.clone())),
        automerge::ObjId::Root => None,
    }
}

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;

    use super::super::chunk::Chunk;
    use super::*;

    fn actor(n: u8) -> Actor {
        Actor::new(NodeId([n; 32]), 1)
    }

    fn write(document: &mut Loaded, n: u8, path: &str, text: &str) -> Chunk {
        let delta = vec![(path.to_owned(), Some(Leaf::Text(text.into())))];
        Chunk::read(&document.write(&actor(n), delta).chunk).unwrap()
    }

    #[test]
    fn replicas_agree_on_conflicts_and_branches() {
        let mut a = Loaded::default();
        let first = write(&mut a, 1, "/x", "1");
        let mut b = Loaded::of(&[first]);
        let (on_a, on_b) = (write(&mut a, 1, "/x", "a"), write(&mut b, 2, "/x", "b"));
        assert!(!a.is_forked());
        let (a, mut b) = (a.merged(on_b).unwrap(), b.merged(on_a).unwrap());
        assert!(a.is_forked());
        let conflicts = a.conflicts();
        assert_eq!((conflicts.len(), &conflicts), (1, &b.conflicts()));
        let kept = if conflicts[0].loser == actor(1) { ("b", 2) } else { ("a", 1) };
        assert_eq!(conflicts[0].kept, Leaf::Text(kept.0.into()));
        assert_eq!(b.author("/x"), Some(actor(kept.1)));
        let seen: Vec<_> = a.branches().into_iter().map(|branch| branch.leaves["/x"].clone()).collect();
        assert_eq!((seen.len(), seen.contains(&conflicts[0].lost)), (2, true));
        write(&mut b, 2, "/y", "both");
        assert!(!b.is_forked(), "the next write joins the branches");
    }
}
