//! One change of a document, as it is in a record.

use std::collections::BTreeMap;

use automerge::{ActorId, Change};
use sha2::{Digest, Sha256};

use skein_base::ids::{NodeId, Uid};

use crate::store::epoch::{Name, Serial};

use super::guard::guarded;
use super::leaves::{Delta, Leaf, Leaves};
use super::leb::Reader;
use super::scan::{self, Put, Scanned};

/// What a peer's change may cost to apply: one for each operation, and five more for each operation that it replaces.
/// That much takes some 50 ms at most; ours write no more at once (`Document::affordable`).
pub(super) const MAX_COST: usize = 12_288;
/// The hash of a change.
pub type Hash = [u8; 32];

/// Why a change cannot be taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The chunk is not an uncompressed change within bounds.
    #[error("no change: {0}")]
    Unreadable(String),
    /// The change does not go with the document.
    #[error("change does not apply: {0}")]
    Refused(String),
    /// Its author has told others something else under the same number: the change of that hash.
    #[error("its author says two things under one number")]
    Twice(Hash),
}

/// Who writes: unique to a node and one run of it, since a number used twice is refused by all for ever.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Actor(pub(super) ActorId);

impl Actor {
    /// Derives the actor of a node's run.
    pub fn new(node: NodeId, incarnation: u64) -> Self {
        let digest =
            Sha256::new_with_prefix(b"skein actor").chain_update(node.0).chain_update(incarnation.to_be_bytes());
        Self(ActorId::from(&digest.finalize()[..16]))
    }

    /// Derives the actor of the change with which an epoch begins.
    pub fn of_birth(uid: Uid, number: u64, heads: &[Serial]) -> Self {
        let mut digest = Sha256::new_with_prefix(b"skein epoch").chain_update(uid.0).chain_update(number.to_be_bytes());
        for head in heads {
            digest.update(head.author.0);
            digest.update(head.incarnation.to_be_bytes());
            digest.update(head.seq.to_be_bytes());
        }
        Self(ActorId::from(&digest.finalize()[..16]))
    }

    /// Derives the actor of a late change's image in a later epoch, by the change's record: it writes nothing else.
    pub fn of_image(uid: Uid, epoch: Name, record: &[u8]) -> Self {
        let digest =
            Sha256::new_with_prefix(b"skein image").chain_update(uid.0).chain_update(epoch.number.to_be_bytes());
        let digest = digest.chain_update(epoch.hash).chain_update(record);
        Self(ActorId::from(&digest.finalize()[..16]))
    }
}

/// A change that was read, not yet applied.
#[derive(Clone, Debug)]
pub struct Chunk {
    pub(super) change: Change,
}

impl Chunk {
    /// Reads a peer's change chunk, which must not be too dear to apply.
    ///
    /// # Errors
    /// As [`Chunk::read`].
    pub fn of_peer(bytes: &[u8]) -> Result<Self, DocumentError> {
        let scanned = scanned(bytes)?;
        let cost: usize = scanned.ops.iter().map(|op| 1 + 5 * op.preds.len()).sum();
        if cost > MAX_COST {
            return Err(DocumentError::Unreadable(format!("a change of cost {cost}, at most {MAX_COST} will do")));
        }
        Self::read(bytes)
    }

    /// Reads an uncompressed change chunk.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if it is anything else, or says what no writer of ours does.
    pub fn read(bytes: &[u8]) -> Result<Self, DocumentError> {
        let unreadable = |e: String| DocumentError::Unreadable(e);
        scanned(bytes)?;
        let change = guarded(|| Change::try_from(bytes)).map_err(unreadable)?;
        let chunk = Self { change: change.map_err(|e| unreadable(e.to_string()))? };
        // The checksum is the hash's beginning; Automerge leaves it to its callers.
        if bytes[4..8] != chunk.hash()[..4] {
            return Err(unreadable("wrong checksum".into()));
        }
        Ok(chunk)
    }

    /// Returns its hash.
    pub fn hash(&self) -> Hash {
        self.change.hash().0
    }

    /// Returns who wrote it.
    pub fn actor(&self) -> Actor {
        Actor(self.change.actor_id().clone())
    }

    /// Returns its author, and its number among that one's changes.
    pub fn number(&self) -> (&[u8], u64) {
        (self.change.actor_id().to_bytes(), self.change.seq())
    }

    /// Reads the leaves of a document that has no other change, without bringing it to life: most objects are never
    /// edited. `None` if it builds on others.
    pub fn sole_leaves(&self) -> Option<Leaves> {
        if !self.change.deps().is_empty() {
            return None;
        }
        let delta = self.delta().ok()?;
        delta.into_iter().map(|(path, leaf)| Some((path, leaf?))).collect()
    }

    /// Returns the hashes of the changes that it builds on.
    pub fn parents(&self) -> impl Iterator<Item = Hash> {
        self.change.deps().iter().map(|hash| hash.0)
    }

    /// Returns what it puts and deletes, the last of each leaf.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if its operations cannot be read.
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

    /// Returns its bytes.
    pub fn bytes(&self) -> &[u8] {
        self.change.raw_bytes()
    }
}

/// Reads a leaf by the number of its scalar's type in a change's columns. Nothing of ours writes those that are none; a
/// peer's are as if they were not there.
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
