//! Rebases late changes. A change from an earlier epoch becomes exactly one change in the current epoch, its *image*.
//!
//! An image depends only on the signed record, the epoch's decision and base change, and the images of its uncovered
//! ancestors. It never depends on the rest of the loaded document. So every node computes the same bytes in any
//! delivery order, and only the signed original is replicated. Each image has its own actor.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use skein_base::ids::Uid;

use crate::store::document::{Actor, Chunk, Document, DocumentError, Hash};
use crate::store::parts::{Birth, Image, StoredChange};
use crate::store::record::{Body, Record};

use super::decision::{Coverage, Epoch};
use super::ids::{EpochName, Serial};

/// A parsed change record.
#[derive(Clone, Debug)]
pub struct ChangeRecord {
    /// The record's serial.
    pub serial: Serial,
    /// The object's creation metadata, if this is its first change.
    pub birth: Option<Birth>,
    /// The epoch that the change was written in.
    pub base: Option<EpochName>,
    /// The records that the change depends on, if the record lists them.
    pub parents: Option<Vec<Serial>>,
    /// Whether the change touches the spec.
    pub spec: bool,
    /// The change.
    pub chunk: Chunk,
    /// The record.
    pub record: Arc<[u8]>,
    /// The byte range of the chunk in the record.
    pub at: Range<usize>,
}

impl ChangeRecord {
    /// Parses a record that this node has already accepted. Returns `None` if it is not a change record.
    pub fn of(record: &Record) -> Option<Result<Self, DocumentError>> {
        Self::read(record, Chunk::read)
    }

    /// Parses a peer's record, enforcing the cost limit. Returns `None` if it is not a change record.
    pub fn of_peer(record: &Record) -> Option<Result<Self, DocumentError>> {
        Self::read(record, Chunk::of_peer)
    }

    fn read(
        record: &Record,
        chunk: impl FnOnce(&[u8]) -> Result<Chunk, DocumentError>,
    ) -> Option<Result<Self, DocumentError>> {
        let Body::Change { birth, spec, chunk: at, base, parents, .. } = &record.body else { return None };
        Some(chunk(&record.raw[at.clone()]).map(|chunk| Self {
            serial: Serial::of(record),
            birth: birth.clone(),
            base: *base,
            parents: parents.clone(),
            spec: *spec,
            chunk,
            record: Arc::clone(&record.raw),
            at: at.clone(),
        }))
    }

    /// Converts the change to its stored form, with `image` if it is a late change.
    pub fn to_stored(&self, image: Option<&Chunk>) -> StoredChange {
        let (record, chunk, spec) = (Arc::clone(&self.record).into(), self.at.clone(), self.spec);
        let written = self.chunk.hash();
        let Some(image) = image else { return StoredChange { hash: written, record, chunk, spec, image: None } };
        let stored = Image { of: written, chunk: image.bytes().to_vec() };
        StoredChange { hash: image.hash(), record, chunk, spec, image: Some(Arc::new(stored)) }
    }
}

/// The reason a change has no image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageError {
    /// A dependency has not arrived yet.
    Missing,
    /// The coverage of a dependency is no longer known.
    TooLate,
    /// An operation cannot be parsed.
    Unreadable,
}

/// The state needed to compute the images for one object.
#[derive(Debug)]
pub struct ImageBuilder {
    /// The object.
    pub uid: Uid,
    /// The target epoch.
    pub epoch: Arc<Epoch>,
    by_serial: BTreeMap<Serial, Hash>,
    chunks: BTreeMap<Hash, Chunk>,
    /// The document in which the last image was computed, and its changes. The next image usually builds on it.
    last: Option<(BTreeSet<Hash>, Document)>,
}

impl ImageBuilder {
    /// Starts from the images among `changes`. Changes written in the epoch itself are skipped, because no late change
    /// can depend on them.
    pub fn new(uid: Uid, epoch: Arc<Epoch>, changes: &[StoredChange]) -> Self {
        let chunks = BTreeMap::from([(epoch.name.hash, epoch.base())]);
        let mut images = Self { uid, epoch, by_serial: BTreeMap::new(), chunks, last: None };
        for stored in changes.iter().filter(|stored| stored.image.is_some()) {
            if let Ok(chunk) = Chunk::read(&stored.in_document()) {
                images.add(stored.serial(), chunk);
            }
        }
        images
    }

    /// Returns whether this builder is for the given object and epoch, and knows all the images among `changes`.
    pub fn fits(&self, uid: Uid, epoch: &Epoch, changes: &[StoredChange]) -> bool {
        let images = changes.iter().filter(|stored| stored.image.is_some()).count();
        self.uid == uid && self.epoch.record == epoch.record && self.chunks.len() == images + 1
    }

    /// Adds an image that has been applied to the document.
    pub fn add(&mut self, serial: Serial, chunk: Chunk) {
        self.by_serial.insert(serial, chunk.hash());
        self.chunks.insert(chunk.hash(), chunk);
    }

    /// Computes the image of a late change.
    ///
    /// # Errors
    /// [`ImageError`] if the change cannot be rebased.
    pub fn image(&mut self, found: &ChangeRecord) -> Result<Chunk, ImageError> {
        let delta = found.chunk.delta().map_err(|_| ImageError::Unreadable)?;
        let closure = self.closure(self.parents(found)?);
        let mut document = self.document(&closure);
        let actor = Actor::of_image(self.uid, self.epoch.name, &found.record);
        let written = document.write_once(&actor, delta);
        let chunk = Chunk::read(&written.chunk).map_err(|_| ImageError::Unreadable)?;
        let mut inside = closure;
        inside.insert(chunk.hash());
        self.last = Some((inside, document));
        Ok(chunk)
    }

    /// Returns the image's parents besides the base change: the images of the change's uncovered parents.
    fn parents(&self, found: &ChangeRecord) -> Result<Vec<Hash>, ImageError> {
        let Some(parents) = &found.parents else {
            // Older versions list only parent hashes, whose coverage cannot be determined.
            let first = found.chunk.parents().next().is_none();
            return if first { Ok(Vec::new()) } else { Err(ImageError::TooLate) };
        };
        let mut hashes = Vec::new();
        for parent in parents {
            match (self.epoch.coverage(*parent), self.by_serial.get(parent)) {
                (Coverage::Covered, _) => {}
                (_, Some(hash)) => hashes.push(*hash),
                (Coverage::Late, None) => return Err(ImageError::Missing),
                (Coverage::TooLate, None) => return Err(ImageError::TooLate),
            }
        }
        Ok(hashes)
    }

    /// Returns the hashes of `heads`, all their ancestors, and the base change.
    fn closure(&self, heads: Vec<Hash>) -> BTreeSet<Hash> {
        let mut closure = BTreeSet::from([self.epoch.name.hash]);
        let mut todo = heads;
        while let Some(hash) = todo.pop() {
            if closure.insert(hash) {
                todo.extend(self.chunks.get(&hash).into_iter().flat_map(Chunk::parents));
            }
        }
        closure
    }

    fn document(&mut self, closure: &BTreeSet<Hash>) -> Document {
        let chunks = |wanted: &mut dyn Iterator<Item = &Hash>| -> Vec<Chunk> {
            wanted.filter_map(|hash| self.chunks.get(hash).cloned()).collect()
        };
        match self.last.take() {
            Some((inside, mut document)) if inside.is_subset(closure) => {
                let more = chunks(&mut closure.difference(&inside));
                if more.is_empty() || document.load().apply(more).is_ok() {
                    return document;
                }
                Document::of(&chunks(&mut closure.iter()))
            }
            _ => Document::of(&chunks(&mut closure.iter())),
        }
    }
}
