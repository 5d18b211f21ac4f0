//! An encoded Automerge change, as stored in a record.

use std::collections::BTreeMap;

use automerge::{ActorId, Change};
use sha2::{Digest, Sha256};

use skein_base::ids::{NodeId, Uid};

use crate::store::epoch::{EpochName, Serial};

use super::guard::guarded;
use super::hash::Hash;
use super::leaves::{Delta, Leaf, Leaves};
use super::leb::Reader;
use super::scan::{self, Put, Scanned};

/// Maximum cost of applying a peer's change: one per operation, plus five per operation that it overwrites. This takes
/// at most about 50 ms. Local writes are split to stay within it (`Document::affordable`).
pub(super) const MAX_COST: usize = 12_288;

/// The reason a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The chunk is not an uncompressed change within bounds.
    #[error("invalid change: {0}")]
    Unreadable(String),
    /// The change does not apply to the document.
    #[error("change does not apply: {0}")]
    Refused(String),
    /// The author used the same sequence number for a different change, which has this hash.
    #[error("its author reused a sequence number")]
    Equivocation(Hash),
}

/// An Automerge actor id. Unique to one run of one node, because a reused sequence number is rejected permanently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Actor(pub(super) ActorId);

impl Actor {
    /// Derives the actor of a node's run.
    pub fn new(node: NodeId, incarnation: u64) -> Self {
        let digest =
            Sha256::new_with_prefix(b"skein actor").chain_update(node.0).chain_update(incarnation.to_be_bytes());
        Self(ActorId::from(&digest.finalize()[..16]))
    }

    /// Derives the actor of an epoch's base change.
    pub fn of_epoch(uid: Uid, number: u64, heads: &[Serial]) -> Self {
        let mut digest = Sha256::new_with_prefix(b"skein epoch").chain_update(uid.0).chain_update(number.to_be_bytes());
        for head in heads {
            digest.update(head.author.0);
            digest.update(head.incarnation.to_be_bytes());
            digest.update(head.seq.to_be_bytes());
        }
        Self(ActorId::from(&digest.finalize()[..16]))
    }

    /// Derives the actor for the image of a late change from the change's record. This actor writes nothing else.
    pub fn of_image(uid: Uid, epoch: EpochName, record: &[u8]) -> Self {
        let digest =
            Sha256::new_with_prefix(b"skein image").chain_update(uid.0).chain_update(epoch.number.to_be_bytes());
        let digest = digest.chain_update(epoch.hash).chain_update(record);
        Self(ActorId::from(&digest.finalize()[..16]))
    }
}

/// A parsed change that has not been applied yet.
#[derive(Clone, Debug)]
pub struct Chunk {
    pub(super) change: Change,
}

impl Chunk {
    /// Parses a peer's change chunk and checks that it is not too expensive to apply.
    ///
    /// # Errors
    /// Same as [`Chunk::read`].
    pub fn of_peer(bytes: &[u8]) -> Result<Self, DocumentError> {
        let scanned = scanned(bytes)?;
        let cost: usize = scanned.ops.iter().map(|op| 1 + 5 * op.preds.len()).sum();
        if cost > MAX_COST {
            return Err(DocumentError::Unreadable(format!("cost {cost} exceeds the limit of {MAX_COST}")));
        }
        Self::read(bytes)
    }

    /// Parses an uncompressed change chunk.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if the bytes are anything else, or use features that Skein never writes.
    pub fn read(bytes: &[u8]) -> Result<Self, DocumentError> {
        let unreadable = |e: String| DocumentError::Unreadable(e);
        scanned(bytes)?;
        let change = guarded(|| Change::try_from(bytes)).map_err(unreadable)?;
        let chunk = Self { change: change.map_err(|e| unreadable(e.to_string()))? };
        // The checksum is a prefix of the hash. Automerge leaves checking it to the caller.
        if bytes[4..8] != chunk.hash()[..4] {
            return Err(unreadable("wrong checksum".into()));
        }
        Ok(chunk)
    }

    /// Returns the change's hash.
    pub fn hash(&self) -> Hash {
        self.change.hash().0
    }

    /// Returns the change's actor.
    pub fn actor(&self) -> Actor {
        Actor(self.change.actor_id().clone())
    }

    /// Returns the change's actor id and sequence number.
    pub fn number(&self) -> (&[u8], u64) {
        (self.change.actor_id().to_bytes(), self.change.seq())
    }

    /// Returns the leaves of a document that consists of only this change, without loading it into Automerge. This is
    /// the common case, since most objects are never edited. Returns `None` if the change has parents.
    pub fn sole_leaves(&self) -> Option<Leaves> {
        if !self.change.deps().is_empty() {
            return None;
        }
        let delta = self.delta().ok()?;
        delta.into_iter().map(|(path, leaf)| Some((path, leaf?))).collect()
    }

    /// Returns the hashes of the change's direct dependencies.
    pub fn parents(&self) -> impl Iterator<Item = Hash> {
        self.change.deps().iter().map(|hash| hash.0)
    }

    /// Returns the change's puts and deletes, keeping the last operation for each leaf.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if the operations cannot be parsed.
    pub fn delta(&self) -> Result<Delta, DocumentError> {
        let mut delta = BTreeMap::new();
        for op in scanned(self.change.raw_bytes())?.ops {
            match op.put {
                Some(put) => delta.extend(leaf_in(put).map(|leaf| (op.key.to_owned(), Some(leaf)))),
                None => drop(delta.insert(op.key.to_owned(), None)),
            }
        }
        Ok(delta.into_iter().collect())
    }

    /// Returns the encoded change.
    pub fn bytes(&self) -> &[u8] {
        self.change.raw_bytes()
    }
}

/// Decodes a leaf from its Automerge scalar type code and bytes. Returns `None` for types that Skein never writes, so
/// such values from a peer are ignored.
fn leaf_in((kind, bytes): Put<'_>) -> Option<Leaf> {
    let mut input = Reader(bytes);
    Some(match kind {
        0 => Leaf::Null,
        1 => Leaf::Bool(false),
        2 => Leaf::Bool(true),
        3 => Leaf::Uint(input.unsigned().ok()?),
        4 => Leaf::Int(input.signed().ok()?),
        5 => Leaf::Float(f64::from_le_bytes(bytes.try_into().ok()?)),
        6 => Leaf::Text(std::str::from_utf8(bytes).ok()?.into()),
        7 => Leaf::Json(bytes.to_vec()),
        _ => return None,
    })
}

pub(super) fn scanned(bytes: &[u8]) -> Result<Scanned<'_>, DocumentError> {
    scan::scan(bytes).map_err(|e| DocumentError::Unreadable(e.to_string()))
}
