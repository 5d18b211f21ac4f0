//! Reads the requested part of a backup file, a backup directory or a repository.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};

use skein_agent::admin::backup::generation::SavedGeneration;
use skein_agent::admin::backup::{BackupDir, objects};
use skein_agent::admin::join_token;
use skein_backup::{Generation, Repository};
use skein_object::{Key, kinds};
use skein_recovery::restore::{Objects, Request, RestoreError, Selection, is_excluded, select, volume_of};

use crate::compose::import::{self, Archive};
use crate::progress;

pub use skein_agent::admin::backup::STATE;

/// An open backup.
pub struct Source {
    /// Identifies the backup, also for the user.
    pub name: String,
    /// The objects of the requested namespace, and those without a namespace.
    pub objects: Objects,
    pub selection: Selection,
    /// The selected claims whose data the backup has.
    pub saved: Vec<Key>,
    data: Data,
}

enum Data {
    None,
    Directory(BackupDir),
    Generation(Box<SavedGeneration>),
}

impl Source {
    /// Opens a backup file or directory.
    pub fn of_path(path: &Path, key: Option<&Path>, request: &Request) -> anyhow::Result<Self> {
        let context = || format!("failed to load the backup {}", path.display());
        let dir = BackupDir::is_location(path).then(|| BackupDir::open(path)).transpose().with_context(context)?;
        let state =
            std::fs::read(dir.as_ref().map_or(path.to_owned(), |it| it.dir.join(STATE))).with_context(context)?;
        let (header, objects) = objects::read(&state, key, &request.from).with_context(context)?;
        let name = format!("the backup of {} on {}", header.time, header.node);
        Self::new(name, objects, dir.map_or(Data::None, Data::Directory), request)
    }

    /// Opens the generation `id`, or else the newest that has the object and its data.
    pub fn of_repository(
        repository: &Repository,
        id: Option<&str>,
        data_dir: &Path,
        request: &Request,
    ) -> anyhow::Result<Self> {
        let (reader, mut incomplete) = (repository.reader()?, None);
        for generation in candidates(repository, id, Some(&join_token::identity(data_dir)?.cluster))? {
            let name = format!("generation {}", generation.id);
            let saved = Box::new(SavedGeneration { reader: reader.clone(), generation });
            let read =
                progress::during(&format!("Reading {name}"), || objects::read(&saved.state()?, None, &request.from));
            let (_, objects) = read.with_context(|| format!("failed to read {name}"))?;
            let source = match Self::new(name, objects, Data::Generation(saved), request) {
                Err(error) if id.is_none() && matches!(error.downcast_ref(), Some(RestoreError::NotFound(_))) => {
                    continue;
                }
                source => source?,
            };
            match source.missing_claim(&request.target).filter(|_| id.is_none() && !request.allows_missing_data) {
                Some(claim) => println!("{} has no data for {claim}", source.name),
                None => return Ok(source),
            }
            incomplete.get_or_insert(source);
        }
        incomplete.with_context(|| format!("no generation has {}: see `agent backup ls`", request.target))
    }

    fn new(name: String, objects: Objects, data: Data, request: &Request) -> anyhow::Result<Self> {
        let (selection, mut saved) = (select(&objects, request)?, Vec::new());
        for (claim, volume) in selection.volumes(&objects) {
            let has_data = match &data {
                Data::None => false,
                Data::Directory(dir) => dir.data(volume)?.is_some(),
                Data::Generation(generation) => generation.claim_of(volume)?.is_some(),
            };
            saved.extend(has_data.then(|| claim.clone()));
        }
        Ok(Self { name, objects, selection, saved, data })
    }

    /// Returns a claim whose data should have been saved, but was not. A requested claim also counts if it was unbound or
    /// excluded, since an older generation may have its data.
    fn missing_claim<'a>(&'a self, target: &'a Key) -> Option<&'a Key> {
        if *target.kind == kinds::PERSISTENT_VOLUME_CLAIM && volume_of(&self.objects, target).is_none() {
            return Some(target);
        }
        let mut claims = self.selection.volumes(&self.objects).map(|(claim, _)| claim);
        claims.find(|claim| !self.saved.contains(claim) && (*claim == target || !is_excluded(&self.objects, claim)))
    }

    /// Streams the data of a volume.
    pub fn archive(&self, volume: &str) -> anyhow::Result<Archive> {
        let archive = match &self.data {
            Data::None => None,
            Data::Directory(dir) => dir.data(volume)?.map(import::directory),
            Data::Generation(generation) => generation.claim_of(volume)?.map(|claim| {
                let generation = generation.clone();
                import::written_by(Box::new(move |out| generation.pack(&claim, out)))
            }),
        };
        archive.with_context(|| format!("{} has no volume {volume}", self.name))
    }
}

/// Lists the generations to choose from, the newest first. There is at least one.
pub fn candidates(repository: &Repository, id: Option<&str>, cluster: Option<&str>) -> anyhow::Result<Vec<Generation>> {
    let mut all = repository.generations()?;
    all.reverse();
    if let Some(id) = id {
        all.retain(|generation| !id.is_empty() && generation.id.starts_with(id));
        ensure!(!all.is_empty(), "the repository has no generation {id:?}: see `agent backup ls`");
        ensure!(all.len() == 1, "{} generations start with {id:?}: see `agent backup ls`", all.len());
    }
    let is_own = |generation: &Generation| cluster == Some(&generation.owner.cluster);
    if all.iter().any(is_own) {
        all.retain(is_own);
    }
    let Some(newest) = all.first() else { bail!("the repository has no generation yet") };
    ensure!(
        all.iter().all(|generation| generation.owner.cluster == newest.owner.cluster),
        "the repository holds backups of several clusters: choose one from `agent backup ls` with --generation"
    );
    Ok(all)
}
