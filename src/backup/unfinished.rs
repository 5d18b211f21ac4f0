//! The progress of a claim that is not saved yet, as snapshots of `/unfinished/NAMESPACE/CLAIM`.
//!
//! A *prefix* has the files up to some path, each of them whole, and serves as a parent. A *pin* lists the chunks of
//! large files that may have been cut off, which only keeps them from being pruned. Neither has the tag `generation`.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustic_core::repofile::{BlobType, IndexFile, IndexId, SnapshotFile, SnapshotSummary, Tree};
use rustic_core::{DataId, Id};
use serde_json::json;

use crate::generation::Snapshot;
use crate::lock::Lock;
use crate::repository::Session;
use crate::source::private_directory;
use crate::storage::{self, INDEX, SNAPSHOTS};
use crate::{Claim, Entry, Result};

const PATH: &str = "/unfinished/";
const TAG: &str = "unfinished";
const PIN_TAG: &str = "chunks";
/// Marks a prefix that may have wrong bytes under a file's true times. Only its own attempt corrects them, so for any
/// other it is no parent, and merely keeps its chunks.
const UNCHECKED_TAG: &str = "unchecked";
/// Each prefix is a parent, whose directories are read.
const MAX_PREFIXES: usize = 4;

/// A prefix or a pin.
pub struct Part {
    file: SnapshotFile,
    /// The last path that it has looked at; `None` for a whole pass.
    end: Option<PathBuf>,
    /// Whether it is on the target, and not only held by the backend.
    is_stored: bool,
    /// Whether the running attempt has made it.
    is_current: bool,
}

impl Part {
    pub fn parse(file: SnapshotFile) -> Option<(Claim, Self)> {
        let path = file.paths.to_string();
        let claim = Claim::parse(path.strip_prefix(PATH).filter(|_| file.tags.contains(TAG))?)?;
        let end =
            file.description.as_ref().map(|text| OsString::from_vec(hex::decode(text).unwrap_or_default()).into());
        Some((claim, Self { file, end, is_stored: true, is_current: false }))
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot::of(&self.file)
    }

    /// Returns the start of the backup that made it.
    pub fn time(&self) -> Timestamp {
        self.file.time.timestamp()
    }

    pub fn written(&self) -> Option<Timestamp> {
        self.file.summary.as_ref().map(|summary| summary.backup_end.timestamp())
    }

    fn bytes(&self) -> u64 {
        self.file.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed)
    }

    fn reaches(&self, other: &Self) -> bool {
        self.end.is_none() || other.end.is_some() && self.end >= other.end
    }
}

/// Everything that the attempts at one claim have stored.
pub struct Unfinished {
    template: SnapshotFile,
    /// Oldest first. Each reaches farther than the newer ones.
    prefixes: Vec<Part>,
    pin: Option<Part>,
    /// Snapshots on the target that can go once the others are there.
    replaced: Vec<Id>,
    /// The data that this backup has added for the claim.
    pub added_bytes: u64,
    /// Whether the source of the running attempt reports the files that it misreads.
    pub is_checked: bool,
}

impl Unfinished {
    pub fn new(claim: &Claim, mut template: SnapshotFile) -> Self {
        template.paths.add(format!("{PATH}{claim}"));
        template.tags.add(TAG.into());
        Self { template, prefixes: Vec::new(), pin: None, replaced: Vec::new(), added_bytes: 0, is_checked: true }
    }

    /// Adds a part, in the place of those that it makes unnecessary.
    pub fn push(&mut self, part: Part) {
        let mut replaced = Vec::new();
        if part.file.tags.contains(PIN_TAG) {
            replaced.extend(self.pin.replace(part));
        } else {
            replaced.extend(self.prefixes.extract_if(.., |older| part.reaches(older)));
            replaced.extend((self.prefixes.len() == MAX_PREFIXES).then(|| self.prefixes.remove(1)));
            self.prefixes.push(part);
        }
        self.replace(replaced);
    }

    /// Adds a held snapshot that has the files up to `end`, but perhaps none from `first_missing` on.
    pub fn advance(&mut self, held: &SnapshotFile, end: Option<PathBuf>, first_missing: Option<&Path>) {
        let mut file =
            SnapshotFile { id: held.id, tree: held.tree, summary: held.summary.clone(), ..self.template.clone() };
        if !self.is_checked {
            file.tags.add(UNCHECKED_TAG.into());
        }
        let part = Part { file, end, is_stored: false, is_current: true };
        let is_whole = |pin: &Part| first_missing.is_none_or(|path| pin.end.as_deref().is_some_and(|end| end < path));
        let pin = self.pin.take_if(|pin| part.reaches(pin) && is_whole(pin));
        self.replace(pin);
        self.push(part);
    }

    /// Gives up the parts whose snapshots fail a test.
    pub fn retain(&mut self, mut is_kept: impl FnMut(Snapshot) -> Result<bool>) -> Result<()> {
        let mut dropped = Vec::new();
        for part in self.prefixes.iter().chain(&self.pin) {
            dropped.extend((!is_kept(part.snapshot())?).then_some(part.file.id));
        }
        let mut parts = Vec::from_iter(self.prefixes.extract_if(.., |part| dropped.contains(&part.file.id)));
        parts.extend(self.pin.take_if(|part| dropped.contains(&part.file.id)));
        self.replace(parts);
        Ok(())
    }

    pub fn end_attempt(&mut self) {
        self.prefixes.iter_mut().for_each(|part| part.is_current = false);
    }

    /// Returns the prefixes that can be trusted, the newest first.
    pub fn parents(&self) -> impl Iterator<Item = Snapshot> {
        let trusted = self.prefixes.iter().filter(|part| part.is_current || !part.file.tags.contains(UNCHECKED_TAG));
        trusted.rev().map(Part::snapshot)
    }

    pub fn snapshots(&self) -> impl Iterator<Item = Snapshot> {
        self.prefixes.iter().chain(&self.pin).map(Part::snapshot)
    }

    /// Returns the size of the files in the largest prefix, and that of the pinned chunks.
    pub fn bytes(&self) -> (u64, u64) {
        (self.prefixes.iter().map(Part::bytes).max().unwrap_or(0), self.pin.as_ref().map_or(0, Part::bytes))
    }

    /// Writes the parts that the target lacks, and then removes the replaced ones.
    pub fn store(&mut self, session: &Session, lock: &Lock) -> Result<()> {
        for part in self.prefixes.iter_mut().chain(&mut self.pin).filter(|part| !part.is_stored) {
            lock.check()?;
            let description = part.end.as_ref().map(|end| hex::encode(end.as_os_str().as_bytes()));
            let file = SnapshotFile { id: Id::default().into(), description, ..part.file.clone() };
            (part.file.id, part.is_stored) = (session.repository.add_json(SNAPSHOTS, &file)?.into(), true);
        }
        // One that stays goes with the first prune after the claim is saved.
        for id in self.replaced.drain(..) {
            session.repository.storage.remove(SNAPSHOTS, &id).ok();
        }
        Ok(())
    }

    /// Removes all parts from the target.
    pub fn remove(mut self, session: &Session) -> Result<()> {
        self.retain(|_| Ok(false))?;
        self.replaced.iter().try_for_each(|id| session.repository.storage.remove(SNAPSHOTS, id))
    }

    /// Pins the full-sized chunks in some index files, which belong to files up to `end`. The new tree contains the
    /// previous pin's, so that a file of any size costs one snapshot.
    pub fn pin(&mut self, session: &Session, indexes: &[Id], end: PathBuf) -> Result<()> {
        let (mut content, mut size, least) = (Vec::new(), 0, session.rustic.config().chunk_min_size() as u64);
        for id in indexes {
            let packs = session.rustic.get_file::<IndexFile>(&IndexId::from(*id))?.packs;
            for blob in packs.iter().flat_map(|pack| &pack.blobs).filter(|blob| blob.tpe == BlobType::Data) {
                let length = u64::from(blob.location.data_length());
                if length >= least {
                    content.push(DataId::from(*blob.id));
                    size += length;
                }
            }
        }
        if content.is_empty() {
            return Ok(());
        }
        let node = |entry: Entry, name: &str| entry.to_node(name.as_ref()).expect("it has no extended attributes");
        let mut nodes = vec![node(Entry { size, mode: 0o600, links: 1, ..Entry::default() }, "chunks")];
        nodes[0].content = Some(content);
        if let Some(pin) = &self.pin {
            nodes.push(node(private_directory(), "earlier"));
            nodes[1].subtree = Some(pin.file.tree);
        }
        let mut summary = SnapshotSummary::default();
        summary.total_bytes_processed = size + self.bytes().1;
        let tree = add_tree(session, &Tree { nodes })?.into();
        let mut file = SnapshotFile { tree, summary: Some(summary), ..self.template.clone() };
        file.tags.add(PIN_TAG.into());
        let end = Some(end).max(self.pin.as_ref().and_then(|pin| pin.end.clone()));
        self.push(Part { file, end, is_stored: false, is_current: true });
        Ok(())
    }

    fn replace(&mut self, parts: impl IntoIterator<Item = Part>) {
        self.replaced.extend(parts.into_iter().filter(|part| part.is_stored).map(|part| *part.file.id));
    }
}

/// Writes a tree with a pack and an index file of its own.
fn add_tree(session: &Session, tree: &Tree) -> Result<Id> {
    let (repository, plain) = (&session.repository, serde_json::to_vec(tree).expect("a tree is JSON"));
    let (id, encrypted) = (storage::hash(&plain), repository.cipher.encrypt(&plain));
    // rustic does not export the type of a blob's location.
    let blob = json!({ "id": id, "type": "tree", "offset": 0, "length": encrypted.len() }).to_string();
    let pack = repository.add_pack(vec![(serde_json::from_str(&blob).expect("it has all fields"), &encrypted[..])])?;
    let index = repository.add_json(INDEX, &IndexFile { packs: vec![pack], ..IndexFile::default() })?;
    session.backend.state().indexes.push(index);
    Ok(id)
}
