//! Runs rustic's archiver over a source, in legs that end at checkpoints.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustic_core::repofile::{BlobType, Chunker, SnapshotFile, SnapshotSummary};
use rustic_core::{BackupOptions, ConfigOptions};

use crate::capture::{Limits, Meter};
use crate::generation::Snapshot;
use crate::lock::Lock;
use crate::repository::Session;
use crate::source::{Leg, Plan, Reach, Scope};
use crate::unfinished::Unfinished;
use crate::{Reader, Result, Source};

/// The time after which progress is recorded. rustic writes its index as often.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_mins(5);
/// Packs shrink with the limits, since a leg cannot end before those in flight are written.
const PACK_BYTES_PER_SECOND: u64 = 32 << 10;
const PACKS_PER_SHARE: u64 = 32;
const MIN_PACK_BYTES: u64 = 512 << 10;
/// rustic sets up zstd for each chunk. At the default level that takes longer than compressing a small file.
const DEFAULT_LEVEL: i32 = 3;
const SMALL_FILE_LEVEL: i32 = 1;

/// The means to write snapshots.
pub struct Archiver {
    pub session: Session,
    pub lock: Lock,
    pub checkpoint_interval: Duration,
    /// Holds the index, which lacks what was written since it was loaded.
    reader: Option<Reader>,
}

/// One pass over a source.
pub struct Job<'a> {
    /// The source's path in the snapshot.
    pub root: PathBuf,
    pub source: Arc<dyn Source>,
    pub template: SnapshotFile,
    /// The last complete snapshot.
    pub parent: Option<Snapshot>,
    pub limits: Option<Limits>,
    pub meter: &'a Arc<Meter>,
}

impl Archiver {
    pub fn new(session: Session, lock: Lock) -> Self {
        Self { session, lock, checkpoint_interval: CHECKPOINT_INTERVAL, reader: None }
    }

    /// Returns the index as it was loaded.
    pub fn reader(&mut self) -> Result<Reader> {
        let reader = self.reader.take().map_or_else(|| Reader::new(&self.session, None), Ok)?;
        Ok(self.reader.insert(reader).clone())
    }

    /// Returns the index with all that was written.
    pub fn fresh_reader(&mut self) -> Result<Reader> {
        self.reader.take_if(|reader| reader.is_stale());
        self.reader()
    }

    /// Forgets the index and the target's failure.
    pub fn reset(&mut self) -> Result<()> {
        let session = self.session.repository.session()?;
        let held = std::mem::take(&mut self.session.backend.state().held);
        session.backend.state().held = held;
        (self.session, self.reader) = (session, None);
        Ok(())
    }

    /// Returns a held snapshot of a source, without checkpoints.
    pub fn archive(&mut self, job: &Job<'_>) -> Result<SnapshotFile> {
        let (file, reach) = self.run_leg(job, Scope::All, None)?;
        reach.failure.map_or(Ok(file), Err)
    }

    /// Returns a held snapshot of a source, continuing from `unfinished`. The caller stores that after an error.
    pub fn resume(&mut self, mut job: Job<'_>, unfinished: &mut Unfinished) -> Result<SnapshotFile> {
        let mut scope = if job.source.restart().is_some() { Scope::UntilManySmall } else { Scope::All };
        loop {
            let (started, next) = (Instant::now(), job.source.restart());
            let (file, reach) = self.run_leg(&job, scope, Some(unfinished))?;
            let is_whole = reach.end.is_none() && reach.first_missing.is_none();
            unfinished.added_bytes = file.summary.as_ref().map_or(0, |summary| summary.data_added_packed);
            unfinished.advance(&file, reach.end.clone(), reach.first_missing.as_deref());
            if let Some(error) = reach.failure {
                return Err(error);
            }
            // A whole pass too, since the next commit may be hours away.
            if started.elapsed() >= self.checkpoint_interval / 5 {
                unfinished.store(&self.session, &self.lock)?;
            }
            let Some(next) = next.filter(|_| !is_whole) else { return Ok(file) };
            job.source = next;
            scope = match scope {
                Scope::UntilManySmall if reach.has_many_small => Scope::Small,
                Scope::Small if reach.end.is_none() => Scope::All,
                same => same,
            };
        }
    }

    /// Returns the index, with the settings for a leg. It is loaded again only if the leg depends on that.
    fn tuned_reader(&mut self, scope: Scope, pack_limit: u64, unfinished: Option<&Unfinished>) -> Result<Reader> {
        let (config, mut tuning) = (self.session.rustic.config().clone(), ConfigOptions::default());
        let most = config.datapack_size_limit.unwrap_or(u32::MAX);
        tuning.set_datapack_size_limit = pack_limit.min(most.into()).to_string().parse().ok();
        tuning.set_chunker = Some(if scope == Scope::Small { Chunker::FixedSize } else { config.chunker() });
        tuning.set_extra_verify = config.extra_verify;
        if config.version > 1 && config.compression.is_none() {
            tuning.set_compression = Some(if scope == Scope::Small { SMALL_FILE_LEVEL } else { DEFAULT_LEVEL });
        }
        self.reader()?.configure(&tuning)?;
        if let Some(unfinished) = unfinished {
            self.reader.take_if(|reader| {
                tuning.set_compression.is_some_and(|level| level != reader.compression().unwrap_or(DEFAULT_LEVEL))
                    || unfinished.added_bytes > 0 && reader.is_stale()
            });
        }
        self.reader()
    }

    fn run_leg(
        &mut self,
        job: &Job<'_>,
        scope: Scope,
        unfinished: Option<&mut Unfinished>,
    ) -> Result<(SnapshotFile, Reach)> {
        let (started, mut options, mut summary) =
            (Instant::now(), BackupOptions::default(), SnapshotSummary::default());
        let parents = unfinished.iter().flat_map(|it| it.parents()).chain(job.parent);
        options.parent_opts.parents.extend(parents.map(|parent| parent.id.to_hex().to_string()));
        options.parent_opts.force = options.parent_opts.parents.is_empty();
        summary.data_added_packed = unfinished.as_ref().map_or(0, |it| it.added_bytes);
        let file = SnapshotFile { summary: Some(summary), ..job.template.clone() };
        let pack_limit = job.limits.map_or(u32::MAX.into(), pack_limit);
        let reader = self.tuned_reader(scope, pack_limit, unfinished.as_deref())?;
        let (backend, config) = (&self.session.backend, self.session.rustic.config());
        let plan = Plan {
            root: job.root.clone(),
            scope,
            small_bytes: config.chunk_min_size().min(config.chunk_size()) as u64,
            pack_bytes: pack_limit.min(config.packsize(BlobType::Data).0.into()),
            limits: job.limits,
            meter: Arc::clone(job.meter),
            started,
            checkpoint: job.source.restart().map(|_| self.checkpoint_interval),
        };
        let leg = Leg::new(Arc::clone(&job.source), Arc::clone(backend), plan);
        backend.state().meter = Arc::clone(job.meter);
        let archive = || reader.index().archive(&options, &leg, file, std::slice::from_ref(&job.root));
        let finish = |leg: Leg, result| leg.finish(result).inspect_err(|_| backend.discard_unindexed());
        let Some(unfinished) = unfinished else {
            let result = archive();
            return finish(leg, result);
        };

        // No checkpoint falls inside a file, so the chunks of a large one are pinned as they reach the index.
        let mut pinned = backend.state().indexes.len();
        let mut pin = |unfinished: &mut Unfinished, end: &dyn Fn() -> PathBuf| {
            let indexes = backend.state().indexes[pinned..].to_vec();
            pinned += indexes.len();
            unfinished.pin(&self.session, &indexes, end())
        };
        let (running, ended) = mpsc::sync_channel::<()>(0);
        let result = thread::scope(|threads| {
            let (pin, unfinished, leg, this) = (&mut pin, &mut *unfinished, &leg, &*self);
            threads.spawn(move || {
                while ended.recv_timeout(this.checkpoint_interval / 5) == Err(RecvTimeoutError::Timeout) {
                    let pinned = pin(unfinished, &|| leg.last_large());
                    if let Err(error) = pinned.and_then(|()| unfinished.store(&this.session, &this.lock)) {
                        return leg.stop(error);
                    }
                }
            });
            let _running = running;
            archive()
        });
        let (file, reach) = finish(leg, result)?;
        if reach.first_missing.as_ref().is_some_and(|first| *first <= reach.last_large) {
            pin(unfinished, &|| reach.last_large.clone())?;
        }
        Ok((file, reach))
    }
}

fn pack_limit(limits: Limits) -> u64 {
    let by_time = limits.deadline.saturating_duration_since(Instant::now()).as_secs() * PACK_BYTES_PER_SECOND;
    by_time
        .min(limits.max_added_bytes.map_or(u64::MAX, |most| most / PACKS_PER_SHARE))
        .clamp(MIN_PACK_BYTES, u32::MAX.into())
}
