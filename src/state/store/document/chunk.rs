//! An encoded Automerge change, as stored in a record.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use automerge::{ActorId, Change};
use sha2::{Digest, Sha256};

use skein_base::ids::{NodeId, Uid};

use crate::store::epoch::{EpochName, Serial};

use super::encode::{self, encode};
use super::guard::guarded;
use super::hash::Hash;
use super::leaves::{Delta, Leaf, Leaves};
use super::leb::Reader;
use super::scan::{self, Op, Put, Scanned};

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

/// A change written by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalChange {
    /// The encoded change.
    pub chunk: Vec<u8>,
    /// The change's hash.
    pub hash: Hash,
    /// The hashes of its direct dependencies.
    pub parents: Vec<Hash>,
}

impl LocalChange {
    pub(super) fn of(chunk: &Chunk) -> Self {
        Self { chunk: chunk.bytes().to_vec(), hash: chunk.hash(), parents: chunk.parents().collect() }
    }
}

/// A change that Automerge can parse. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Chunk {
    bytes: Arc<[u8]>,
    hash: Hash,
    actor: Actor,
    seq: u64,
    parents: Vec<Hash>,
    is_canonical: bool,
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
        Self::checked(bytes, scanned)
    }

    /// Parses an uncompressed change chunk.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if the bytes are anything else, or use features that Skein never writes.
    pub fn read(bytes: &[u8]) -> Result<Self, DocumentError> {
        Self::checked(bytes, scanned(bytes)?)
    }

    fn checked(bytes: &[u8], change: Scanned<'_>) -> Result<Self, DocumentError> {
        let canonical = is_plain(&change).then(|| encode(&change)).filter(|(encoded, _)| encoded == bytes);
        if let Some((_, hash)) = canonical {
            return Ok(Self::new(bytes, hash, change, true));
        }
        let hash = parse(bytes)?.hash().0;
        // The checksum is a prefix of the hash. Automerge leaves checking it to the caller.
        if bytes[4..8] != hash[..4] {
            return Err(DocumentError::Unreadable("wrong checksum".into()));
        }
        Ok(Self::new(bytes, hash, change, false))
    }

    /// Encodes a local change. Returns `None` unless it reads back as a canonical chunk.
    pub(super) fn encode(change: &Scanned<'_>) -> Option<Self> {
        let (bytes, hash) = encode(change);
        scanned(&bytes).ok().filter(is_plain).map(|change| Self::new(&bytes, hash, change, true))
    }

    fn new(bytes: &[u8], hash: Hash, change: Scanned<'_>, is_canonical: bool) -> Self {
        let actor = Actor(ActorId::from(change.actors[0]));
        Self { bytes: bytes.into(), hash, actor, seq: change.seq, parents: change.parents, is_canonical }
    }

    /// Returns whether the change [`is_plain`] and has exactly the bytes that [`encode()`] gives it.
    pub(super) fn is_canonical(&self) -> bool {
        self.is_canonical
    }

    /// Parses the change with Automerge.
    pub(super) fn into_change(self) -> Result<Change, DocumentError> {
        parse(&self.bytes)
    }

    /// Returns the change's hash.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// Returns the change's actor.
    pub fn actor(&self) -> Actor {
        self.actor.clone()
    }

    /// Returns the change's actor id and sequence number.
    pub fn number(&self) -> (&[u8], u64) {
        (self.actor.0.to_bytes(), self.seq)
    }

    /// Returns the leaves of a document that consists of only this change, without loading it into Automerge. This is
    /// the common case, since most objects are never edited. Returns `None` if the change has parents.
    pub fn sole_leaves(&self) -> Option<Leaves> {
        if !self.parents.is_empty() {
            return None;
        }
        let delta = self.delta().ok()?;
        delta.into_iter().map(|(path, leaf)| Some((path, leaf?))).collect()
    }

    /// Returns the hashes of the change's direct dependencies.
    pub fn parents(&self) -> impl Iterator<Item = Hash> {
        self.parents.iter().copied()
    }

    /// Returns the change's puts and deletes, keeping the last operation for each leaf.
    ///
    /// # Errors
    /// [`DocumentError::Unreadable`] if the operations cannot be parsed.
    pub fn delta(&self) -> Result<Delta, DocumentError> {
        let mut delta = BTreeMap::new();
        for op in scanned(&self.bytes)?.ops {
            match op.put {
                Some(put) => delta.extend(leaf_in(put).map(|leaf| (op.key.to_owned(), Some(leaf)))),
                None => drop(delta.insert(op.key.to_owned(), None)),
            }
        }
        Ok(delta.into_iter().collect())
    }

    /// Returns the encoded change.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

fn parse(bytes: &[u8]) -> Result<Change, DocumentError> {
    let change = guarded(|| Change::try_from(bytes)).map_err(DocumentError::Unreadable)?;
    change.map_err(|e| DocumentError::Unreadable(e.to_string()))
}

/// Returns whether each operation has a key, overwrites at most one earlier operation, and writes numbers that are
/// finite and in their shortest form. `scan` allows more than this, of which Automerge rejects some.
fn is_plain(change: &Scanned<'_>) -> bool {
    let is_plain_value = |put: Put<'_>| match put.0 {
        3 | 4 => leaf_in(put).is_some_and(|leaf| put_of(&leaf).1 == put.1),
        5 => matches!(leaf_in(put), Some(Leaf::Float(number)) if number.is_finite()),
        _ => true,
    };
    change.ops.iter().all(|Op { key, put, preds }| {
        !key.is_empty()
            && put.is_none_or(is_plain_value)
            && preds.len() <= 1
            && preds.iter().all(|(number, _)| (1..change.start_op).contains(number))
    })
}

/// Encodes a leaf as its Automerge scalar type code and bytes.
pub(super) fn put_of(leaf: &Leaf) -> (u64, Cow<'_, [u8]>) {
    let mut bytes = Vec::new();
    let kind = match leaf {
        Leaf::Null => 0,
        Leaf::Bool(value) => 1 + u64::from(*value),
        Leaf::Uint(number) => {
            encode::unsigned(&mut bytes, *number);
            3
        }
        Leaf::Int(number) => {
            encode::signed(&mut bytes, *number);
            4
        }
        Leaf::Float(number) => {
            bytes.extend(number.to_le_bytes());
            5
        }
        Leaf::Text(text) => return (6, text.as_bytes().into()),
        Leaf::Json(json) => return (7, json.into()),
    };
    (kind, bytes.into())
}

/// Decodes a leaf from its Automerge scalar type code and bytes. Returns `None` for types that Skein never writes, so
/// such values from a peer are ignored.
pub(super) fn leaf_in((kind, bytes): Put<'_>) -> Option<Leaf> {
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
