//! Writing a generation.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use jiff::Timestamp;
use rustic_core::BackupOptions;
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};

use crate::check::Checker;
use crate::generation::{self, Catalog, STATE_PATH, Snapshot};
use crate::lock::Lock;
use crate::repository::Session;
use crate::source::{Pass, private_directory};
use crate::storage::SNAPSHOTS;
use crate::{Claim, Entry, Error, Generation, Owner, Reader, Repository, Result, Source, Volume, Walk, repair};

/// A generation that is being written. Nothing of it is visible before [`commit`](Self::commit).
pub struct Backup {
    session: Session,
    lock: Lock,
    owner: Owner,
    id: String,
    time: Timestamp,
    /// The cluster's generations, oldest first.
    earlier: Vec<Generation>,
    volumes: Vec<Volume>,
    failed: Vec<Claim>,
    partial: bool,
    /// Holds the index, which lacks what was written since it was loaded.
    reader: Option<Reader>,
    checker: Checker,
}

impl Repository {
    /// Starts a generation. It first takes damaged packs out of the index, so that their data is stored again.
    pub fn begin(&self, owner: &Owner, time: Timestamp) -> Result<Backup> {
        let session = self.session()?;
        let mut lock = Lock::shared(self)?;
        if !repair::suspects(&session)?.is_empty() {
            drop(lock);
            repair::run(&session, &Lock::exclusive(self)?)?;
            lock = Lock::shared(self)?;
        }
        let mut earlier = Catalog::read(&session)?.generations;
        earlier.retain(|generation| generation.owner.cluster == owner.cluster);
        Ok(Backup {
            session,
            lock,
            owner: owner.clone(),
            id: format!("{}-{:04x}", time.strftime("%Y%m%d-%H%M%S"), rand::random::<u16>()),
            time,
            earlier,
            volumes: Vec::new(),
            failed: Vec::new(),
            partial: false,
            reader: None,
            checker: Checker::default(),
        })
    }
}

impl Backup {
    /// Saves a claim's volume, and replaces an earlier pass over it. A file is not opened if its size and times are
    /// those in [`previous`](Self::previous).
    ///
    /// # Errors
    /// The claim then counts as failed. After [`Error::Source`], other claims can still be saved.
    pub fn add_volume(&mut self, claim: &Claim, source: Arc<dyn Source>) -> Result<Volume> {
        if Claim::parse(&claim.to_string()).is_none() {
            return Err(Error::Invalid(format!("invalid claim name {:?}", claim.to_string())));
        }
        let mut summary = SnapshotSummary::default();
        summary.data_added_packed = self.pass(claim).map_or(0, |pass| pass.added_bytes);
        let file = SnapshotFile { summary: Some(summary), ..generation::template(&self.owner, &self.id, self.time) };
        let parent = self.parent(claim);
        self.fail_volume(claim);
        let volume = Volume::new(claim.clone(), &self.archive(&claim.path(), source, parent?, file)?);
        self.failed.retain(|failed| failed != claim);
        self.volumes.push(volume.clone());
        Ok(volume)
    }

    /// Records that a claim could not be saved, so that retention keeps its last copy. Its passes are dropped.
    pub fn fail_volume(&mut self, claim: &Claim) {
        self.volumes.retain(|volume| volume.claim != *claim);
        self.failed.push(claim.clone());
    }

    /// Records a problem other than a failed claim, such as a failed hook. Retention keeps the last generation without.
    pub fn mark_partial(&mut self) {
        self.partial = true;
    }

    /// Returns the claim's previous pass, or else its newest snapshot unless that is known to be damaged.
    pub fn previous(&mut self, claim: &Claim) -> Result<Option<Walk>> {
        self.parent(claim)?.map(|parent| self.reader()?.walk_tree(parent.tree, &claim.path())).transpose()
    }

    /// Saves the cluster state as `files`, each a relative path and its contents, and makes the generation visible.
    pub fn commit(mut self, files: Vec<(String, Vec<u8>)>) -> Result<Generation> {
        let state = StateFiles::new(files, self.time);
        let mut file = generation::template(&self.owner, &self.id, self.time);
        generation::tag_state(&mut file, self.volumes.len(), &self.failed, self.partial);
        let file = self.archive(STATE_PATH, Arc::new(state), None, file)?;
        let generation = Generation::new(self.owner.clone(), self.id.clone(), &file, self.volumes.clone());
        self.check_complete(&generation)?;
        for snapshot in generation.snapshots() {
            if snapshot.id == generation.state.id {
                self.lock.check()?;
            }
            let data = self.session.backend.state().held[&snapshot.id].to_vec();
            self.session.repository.storage.add(SNAPSHOTS, data)?;
        }
        Ok(generation)
    }

    fn check_complete(&mut self, generation: &Generation) -> Result<()> {
        self.lock.check()?;
        self.reader = None;
        let (reader, repository) = (self.reader()?, &self.session.repository);
        // Damage may have been found since the start, by this process or another.
        let damaged = repair::marked(repository)?;
        if !damaged.is_empty() {
            self.checker = Checker::avoiding(damaged);
        }
        for snapshot in generation.snapshots() {
            if let Some(fault) = self.checker.faults(&reader, snapshot.tree)?.first() {
                let name = &repository.storage.name;
                return Err(Error::Damaged(format!("in {name}, {fault}; the next backup stores that data again")));
            }
        }
        Ok(())
    }

    fn pass(&self, claim: &Claim) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.claim == *claim)
    }

    fn parent(&mut self, claim: &Claim) -> Result<Option<Snapshot>> {
        if let Some(pass) = self.pass(claim).map(|pass| pass.stored) {
            self.reader.take_if(|reader| reader.index().get_index_entry(&pass.tree).is_err());
            return Ok(Some(pass));
        }
        let newest = self.earlier.iter().rev().find_map(|generation| generation.volume(claim));
        let Some(parent) = newest.map(|volume| volume.stored) else { return Ok(None) };
        // rustic reuses a parent's unchanged directory even if the repository has lost it.
        let reader = self.reader()?;
        Ok(self.checker.faults(&reader, parent.tree)?.is_empty().then_some(parent))
    }

    fn reader(&mut self) -> Result<Reader> {
        let reader = self.reader.take().map_or_else(|| Reader::new(&self.session, None), Ok)?;
        Ok(self.reader.insert(reader).clone())
    }

    fn archive(
        &mut self,
        root: &str,
        source: Arc<dyn Source>,
        parent: Option<Snapshot>,
        file: SnapshotFile,
    ) -> Result<SnapshotFile> {
        let mut options = BackupOptions::default();
        options.parent_opts.force = parent.is_none();
        options.parent_opts.parents.extend(parent.map(|parent| parent.id.to_hex().to_string()));
        let pass = Pass::new(source, root.into(), Arc::clone(&self.session.backend));
        let result = self.reader()?.index().archive(&options, &pass, file, &[PathBuf::from(root)]);
        pass.finish(result).inspect_err(|_| self.session.backend.discard_unindexed())
    }
}

struct StateFiles {
    /// In order of path. A directory has no contents.
    files: Vec<(PathBuf, Option<Bytes>)>,
    time: Timestamp,
    next: AtomicUsize,
}

impl StateFiles {
    fn new(files: Vec<(String, Vec<u8>)>, time: Timestamp) -> Self {
        let mut tree = BTreeMap::new();
        tree.insert(PathBuf::new(), None);
        for (path, data) in files {
            for directory in Path::new(&path).ancestors().skip(1) {
                tree.entry(directory.to_owned()).or_default();
            }
            tree.insert(path.into(), Some(data.into()));
        }
        Self { files: tree.into_iter().collect(), time, next: 0.into() }
    }
}

impl Source for StateFiles {
    fn next(&self) -> io::Result<Option<Entry>> {
        let Some((path, data)) = self.files.get(self.next.fetch_add(1, Ordering::Relaxed)) else { return Ok(None) };
        let file = |data: &Bytes| Entry { size: data.len() as u64, mode: 0o600, links: 1, ..Entry::default() };
        let entry = data.as_ref().map_or_else(private_directory, file);
        Ok(Some(Entry { path: path.clone(), modified: (self.time.as_second(), 0), ..entry }))
    }

    fn open(&self, entry: &Entry) -> io::Result<Box<dyn Read + Send>> {
        let at = self.files.partition_point(|(path, _)| *path < entry.path);
        Ok(Box::new(Cursor::new(self.files[at].1.clone().unwrap_or_default())))
    }
}
