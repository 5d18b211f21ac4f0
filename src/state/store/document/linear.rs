//! A document without concurrent changes, which needs no Automerge.
//!
//! While each change depends on the one before it, every leaf has one value, and the next change is a function of its
//! actor and its operations. [`Linear::next`] computes it as Automerge would. A peer's change is appended only if it
//! has exactly those bytes. This module never rejects a change: it declines, and `live` decides.

use std::collections::{BTreeMap, BTreeSet};

use super::chunk::{Actor, Chunk, leaf_in, put_of, scanned};
use super::hash::Hash;
use super::leaves::{Delta, Leaves, leaf_size};
use super::live::{MAX_MERGED_BYTES, MAX_MERGED_LEAVES};
use super::scan::{Op, Put, Scanned};

/// An actor id of the length that Skein derives.
type ActorId = [u8; 16];

/// A document whose changes form a single chain.
#[derive(Clone, Debug, Default)]
pub struct Linear {
    /// The changes, oldest first.
    pub(super) chunks: Vec<Chunk>,
    pub(super) leaves: Leaves,
    /// The total size of all changes, in bytes.
    pub(super) bytes: usize,
    /// The total [`leaf_size`] of the leaves.
    leaf_bytes: usize,
    /// The number and actor of the operation that wrote each leaf.
    writers: BTreeMap<String, (u64, ActorId)>,
    /// The sequence number and hash of each actor's last change.
    actors: BTreeMap<ActorId, (u64, Hash)>,
    hashes: BTreeSet<Hash>,
    last_op: u64,
}

impl Linear {
    /// Returns whether the document contains a change.
    pub fn has(&self, hash: Hash) -> bool {
        self.hashes.contains(&hash)
    }

    /// Returns the actor that wrote a leaf.
    pub fn author(&self, path: &str) -> Option<Actor> {
        self.writers.get(path).map(|(_, actor)| Actor(actor.as_slice().into()))
    }

    /// Appends a change if [`Linear::write`] could have written it. Otherwise returns `None` and changes nothing.
    pub fn append(&mut self, chunk: &Chunk) -> Option<()> {
        let given = scanned(chunk.bytes()).ok().filter(|_| chunk.is_canonical())?;
        let actor = given.actors[0].try_into().ok()?;
        if self.next(&actor, given.ops.iter().map(|op| (op.key, op.put))) != given {
            return None;
        }
        let delta: Delta = given.ops.iter().map(|op| (op.key.to_owned(), op.put.and_then(leaf_in))).collect();
        self.admits(&delta).then(|| self.push(actor, chunk.clone(), delta))
    }

    /// Writes `delta` as one change.
    ///
    /// # Errors
    /// Returns `delta` if only Automerge can write it.
    pub fn write(&mut self, actor: &Actor, delta: Delta) -> Result<Chunk, Delta> {
        let (Ok(id), Some(chunk)) = (actor.0.to_bytes().try_into(), self.draft(actor, &delta)) else {
            return Err(delta);
        };
        self.push(id, chunk.clone(), delta);
        Ok(chunk)
    }

    /// Returns the change that [`Linear::write`] would write.
    pub fn draft(&self, actor: &Actor, delta: &Delta) -> Option<Chunk> {
        let actor = actor.0.to_bytes().try_into().ok().filter(|_| self.admits(delta))?;
        let values: Vec<_> = delta.iter().map(|(path, leaf)| (path.as_str(), leaf.as_ref().map(put_of))).collect();
        let ops = values.iter().map(|(path, put)| (*path, put.as_ref().map(|(kind, bytes)| (*kind, &**bytes))));
        Chunk::encode(&self.next(&actor, ops))
    }

    /// Returns the change with which `actor` would perform these operations next.
    fn next<'a>(&'a self, actor: &'a ActorId, ops: impl Iterator<Item = (&'a str, Option<Put<'a>>)>) -> Scanned<'a> {
        let ops: Vec<_> = ops.map(|(key, put)| (key, put, self.writers.get(key))).collect();
        let others: BTreeSet<&ActorId> = ops.iter().filter_map(|op| Some(&op.2?.1)).filter(|id| *id != actor).collect();
        let actors: Vec<&[u8]> = [actor].into_iter().chain(others).map(ActorId::as_slice).collect();
        let index = |id: &ActorId| actors[1..].binary_search(&id.as_slice()).map_or(0, |at| at + 1);
        let preds = |writer: Option<&(u64, ActorId)>| Vec::from_iter(writer.map(|(number, id)| (*number, index(id))));
        let ops = ops.into_iter().map(|(key, put, writer)| Op { key, put, preds: preds(writer) }).collect();

        // Automerge lists the actor's previous change beside the head, although the head descends from it.
        let (seq, previous) = self.actors.get(actor).copied().unzip();
        let mut parents: Vec<Hash> = self.chunks.last().map(Chunk::hash).into_iter().chain(previous).collect();
        parents.sort_unstable();
        parents.dedup();
        Scanned { parents, seq: seq.unwrap_or(0) + 1, start_op: self.last_op + 1, actors, ops }
    }

    /// Returns whether every entry has an effect, since Automerge writes no other, and the result is certain to be
    /// within the limits of a merge.
    fn admits(&self, delta: &Delta) -> bool {
        let added: usize = delta.iter().filter_map(|(path, leaf)| Some(leaf_size(path, leaf.as_ref()?))).sum();
        self.leaves.len() + delta.len() <= MAX_MERGED_LEAVES
            && self.leaf_bytes + added <= MAX_MERGED_BYTES
            && delta.iter().all(|(path, leaf)| self.leaves.get(path) != leaf.as_ref())
    }

    fn push(&mut self, actor: ActorId, chunk: Chunk, delta: Delta) {
        let is_first = self.chunks.is_empty();
        self.actors.insert(actor, (chunk.number().1, chunk.hash()));
        self.hashes.insert(chunk.hash());
        self.bytes += chunk.bytes().len();
        self.chunks.push(chunk);
        let (mut leaves, mut writers) = (Vec::with_capacity(delta.len()), Vec::with_capacity(delta.len()));
        for (path, leaf) in delta {
            self.last_op += 1;
            if let Some(old) = self.leaves.remove(&path) {
                self.leaf_bytes -= leaf_size(&path, &old);
                self.writers.remove(&path);
            }
            if let Some(leaf) = leaf {
                self.leaf_bytes += leaf_size(&path, &leaf);
                writers.push((path.clone(), (self.last_op, actor)));
                leaves.push((path, leaf));
            }
        }
        if is_first {
            // Building a map from sorted entries saves the search for each.
            (self.leaves, self.writers) = (leaves.into_iter().collect(), writers.into_iter().collect());
        } else {
            self.leaves.extend(leaves);
            self.writers.extend(writers);
        }
    }
}
