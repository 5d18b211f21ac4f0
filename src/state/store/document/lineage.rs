//! The dependency graph of a document's changes, and the check that a peer's change fits into it.
//!
//! Each verdict depends only on the change and its ancestors, never on what else a node holds. So all nodes accept the
//! same changes, in whatever order they arrive.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use automerge::{ActorId, Change};
use imbl::OrdMap;

use super::hash::Hash;

/// The reason a change does not fit into the graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineageError {
    /// The author used the same sequence number for a different change, which has this hash.
    Equivocation(Hash),
    /// The change is invalid in itself.
    Invalid(&'static str),
}

/// The dependency graph of a document's changes. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    nodes: OrdMap<Hash, Arc<ChangeNode>>,
    by_number: OrdMap<(ActorId, u64), Hash>,
}

#[derive(Debug)]
struct ChangeNode {
    actor: ActorId,
    seq: u64,
    last_op: u64,
    parents: Vec<Hash>,
}

impl Lineage {
    /// Adds applied changes, given in any order. Changes with missing parents are skipped.
    pub fn add<'a>(&mut self, changes: impl IntoIterator<Item = &'a Change>) {
        let mut pending: Vec<&Change> = changes.into_iter().collect();
        loop {
            let before = pending.len();
            pending.retain(|change| {
                let is_ready = change.deps().iter().all(|parent| self.nodes.contains_key(&parent.0));
                if is_ready {
                    self.add_one(change);
                }
                !is_ready
            });
            if pending.is_empty() || pending.len() == before {
                return;
            }
        }
    }

    fn add_one(&mut self, change: &Change) {
        let (hash, actor) = (change.hash().0, change.actor_id().clone());
        self.by_number.insert((actor.clone(), change.seq()), hash);
        let parents = change.deps().iter().map(|parent| parent.0).collect();
        let node = ChangeNode { actor, seq: change.seq(), last_op: change.max_op(), parents };
        self.nodes.insert(hash, Arc::new(node));
    }

    /// Checks that a change whose parents are all present can be added.
    ///
    /// Skein's writers depend on everything they hold, number their changes without gaps, and number their operations
    /// from one above the highest so far. Anything else is rejected, so a peer cannot push the counters toward
    /// overflow.
    ///
    /// # Errors
    /// [`LineageError`] if the change breaks one of these rules.
    pub fn check(&self, change: &Change) -> Result<(), LineageError> {
        let parents: Vec<Hash> = change.deps().iter().map(|parent| parent.0).collect();
        if parents.iter().collect::<BTreeSet<_>>().len() != parents.len() {
            return Err(LineageError::Invalid("a parent is named twice"));
        }
        // A parent's last operation number is higher than those of all its ancestors.
        let mut last = 0;
        for parent in &parents {
            let node = self.nodes.get(parent).ok_or(LineageError::Invalid("a parent is missing"))?;
            last = last.max(node.last_op);
        }
        if change.start_op().get() != last.saturating_add(1) {
            return Err(LineageError::Invalid("its operations are not numbered from one above the highest"));
        }
        let previous_seq = change.seq().saturating_sub(1);
        if previous_seq != self.last_seq_of(change.actor_id(), parents, previous_seq) {
            return Err(LineageError::Invalid("it does not build on its author's previous change"));
        }
        match self.by_number.get(&(change.actor_id().clone(), change.seq())) {
            Some(other) if *other != change.hash().0 => Err(LineageError::Equivocation(*other)),
            _ => Ok(()),
        }
    }

    /// Returns the highest sequence number of `actor` among `from` and their ancestors, or 0 if there is none. Stops at
    /// the first number that reaches `expected`.
    fn last_seq_of(&self, actor: &ActorId, from: Vec<Hash>, expected: u64) -> u64 {
        let mut seen: BTreeSet<Hash> = from.iter().copied().collect();
        let mut queue = VecDeque::from(from);
        let mut last = 0;
        while let Some(node) = queue.pop_front().and_then(|hash| self.nodes.get(&hash)) {
            if node.actor == *actor {
                last = last.max(node.seq);
                if last >= expected && expected > 0 {
                    break;
                }
            }
            queue.extend(node.parents.iter().filter(|parent| seen.insert(**parent)));
        }
        last
    }

    /// Returns a change and all of its descendants.
    pub fn descendants(&self, hash: Hash) -> BTreeSet<Hash> {
        let mut found = BTreeSet::from([hash]);
        loop {
            let is_child = |node: &ChangeNode| node.parents.iter().any(|parent| found.contains(parent));
            let more: Vec<Hash> =
                self.nodes.iter().filter(|(h, p)| !found.contains(*h) && is_child(p)).map(|(h, _)| *h).collect();
            if more.is_empty() {
                return found;
            }
            found.extend(more);
        }
    }
}
